//! [`Hub`]: all watches of a node.
//!
//! A watch is always in one of three states:
//!
//! * *unplaced*: it has a position in the store's changes, and joins a scan in the next step;
//! * in a [`Scan`], which reads the changes once for all of its watches;
//! * *stalled*: its client's [`Window`] is full, or its next event waits for memory. It becomes
//!   unplaced when that ends, and the watches that stalled earlier have had their turn.
//!
//! A scan that catches up is dissolved, and its watches join a *live* scan, which follows the end
//! of the changes. Work that needs the disk or the store's index goes to another thread, and its
//! result returns as a [`Message`].
//!
//! A scan that is far behind follows a *route* ([`Route`]): the changes that it must read to catch
//! up. A *search* ([`Search`]) finds them by looking up the watched keys in the store's index. If
//! that would cost more than it saves, the route includes every change.
//!
//! A large revision is reported in several replies, but etcd's API needs it in one message. The
//! first reply therefore has an *excerpt* ([`Excerpt`]): a handle with which the gateway reads the
//! watch's events of that revision again, instead of buffering them.
//!
//! # Invariants
//!
//! [`Hub::check_invariants`] checks these between two steps:
//!
//! 1. Every watch is in exactly one state, and is listed by its client. An ended watch leaves its
//!    scan and its client's map immediately, and the queues only when its turn comes.
//! 2. A watch that owes a progress report, or the end of a revision, is queued for it.
//! 3. `stalled_at` is not ahead of any stalled watch, so the history that they need is pinned.
//! 4. A scan waits during its search, and at most [`MAX_SEARCHES`] searches are in progress.
//! 5. The number of stalled watches, and the sizes of all watches and of the event cache, equal a
//!    recount.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::iter::Peekable;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use handoff::Sender;
use kv_proto::{
    ClusterSettings, EventKind, Header, LimitKind, Principal, Revision, RpcError, Setting, Source,
    Watch, WatchEnd,
};
use kv_report::WatchReport;
use kv_report::activity::ActivityReport;
use kv_store::{
    Auth, ChangeSearch, Changes, Feed, FeedError, FeedPosition, ImportState, Lookup, Need, Pins,
    StoreError,
};

use super::event_cache::{EventCache, Found};
use super::excerpt::Excerpt;
use super::handle::{ClientId, Message, Outlet, Signal, WatchCall, WatchUpdate, Watches};
use super::history::{HistoryJobs, Job};
use super::kept_history::KeptHistory;
use super::key_index::{Keys, WatchId, keys};
use super::route::{MAX_SEARCHES, Route, Search, Searcher, is_worthwhile};
use super::scan::{Batch, Scan, ScanId, before};
use super::shared_event::{SharedEvent, SharedReply};
use super::users::{Amount, UserWatches};
use super::window::Window;
use crate::activity::Activity;
use crate::memory::{Charge, ResponseMemory, Waiting};
use crate::settings::CacheSizes;

/// The changes that a scan reads at a time. Then the others have their turn.
pub(super) const STEP_BYTES: usize = 256 << 10;

/// A watch joins a scan that is at most this many changes behind it, instead of beginning one.
const SHARED_CHANGES: u64 = 50_000;

/// A reply has no further revision beyond this size.
const REPLY_BYTES: usize = 64 << 10;

/// A reply has no further event beyond this size. For a stream, whose gateway joins the parts of a
/// revision, the size of the window counts instead.
const MAX_REVISION_BYTES: usize = 1 << 20;

/// The size of a reply without events.
const PROGRESS_BYTES: usize = 64;

/// The memory of a watch in the hub and in its protocol, without its keys.
const WATCH_BYTES: usize = 768;

/// How often a node holds the key and the range end of a watch.
const KEY_COPIES: usize = 3;

/// The watches themselves may take as much memory as responses, but at least this much.
const MIN_WATCHES_BYTES: usize = 32 << 20;

/// Beyond that budget, a reserve has another quarter. A client may have one part in this many of
/// what is left of it, so there is always some for the next one.
const RESERVE_PARTS: usize = 512;

/// The watches of a client may take this much whatever the others do: enough for two.
const OWN_WATCHES_BYTES: usize = 2 << 10;

/// The limits of a short step. They keep it below a millisecond.
const FEW_CHANGES: u64 = 32;
const FEW_EVENTS: u64 = 1024;

/// A census of more watches is a sample.
const CENSUS_WATCHES: usize = 4096;

/// The state of all watches. A thread passes messages to it, and calls
/// [`advance`](Self::advance).
pub(super) struct Hub {
    /// Excerpts refer to it weakly, so that a paused client keeps no replaced state open.
    feed: Arc<Feed>,
    kept: KeptHistory,
    /// The header of every reply, without its revision and term.
    identity: Header,
    signal: Arc<Signal>,
    clients: HashMap<ClientId, Client>,
    watches: HashMap<WatchId, ActiveWatch>,
    next_watch: WatchId,
    scans: BTreeMap<ScanId, Scan>,
    next_scan: ScanId,
    /// The scans of the watches that have reported everything: without previous pairs, and with
    /// them.
    live: [ScanId; 2],
    /// Watches that belong to no scan yet.
    unplaced: Vec<WatchId>,
    /// Watches whose clients have asked for their progress.
    asked: Vec<WatchId>,
    history: HistoryJobs,
    searcher: Searcher,
    searches: usize,
    /// The number of changes in all routes.
    routed_changes: Arc<AtomicUsize>,
    cache: EventCache,
    unfetched_bytes: Arc<AtomicUsize>,
    memory: ResponseMemory,
    /// The clients that wait for the memory of a paced reply, with the size of its first event.
    starved: VecDeque<(ClientId, usize)>,
    contention: Option<Waiting>,
    users: UserWatches,
    /// The sum of [`Client::watches_bytes`] over all clients.
    watches_bytes: usize,
    messages: Sender<Message>,

    /// Why no watch is allowed now.
    rejection: Option<RpcError>,
    /// How far the store was with an import when that was last checked.
    import: ImportState,
    /// See [`Feed::history_from`].
    history_from: Revision,
    /// The users and roles that permit all watches.
    auth: Arc<Auth>,
    settings: ClusterSettings,
    /// The sum of [`Client::stalled`] over all clients.
    stalled: usize,
    /// Every stalled watch has reported at least this revision.
    stalled_at: Option<Revision>,
    activity: Activity,
    sent_events: u64,
    scanned_changes: u64,
    pub(super) failure: Option<StoreError>,
}

struct Client {
    outlet: Outlet,
    window: Arc<Window>,
    /// By the client's numbers.
    watches: HashMap<u64, WatchId>,
    /// Watches that wait until the client has space, each with the size of its next event.
    stalled: VecDeque<(WatchId, usize)>,
    /// The memory of its watches.
    watches_bytes: usize,
    /// It is in [`Hub::starved`].
    is_starved: bool,
    /// The memory for its next paced reply, after it has waited for it.
    granted: Option<Charge>,
}

struct ActiveWatch {
    client: ClientId,
    /// The client's number.
    id: u64,
    keys: Keys,
    selection: Selection,
    /// The changes before this position were reported. The watch's scan may be further.
    at: FeedPosition,
    /// Its scan. `None` while it is unplaced or stalled.
    scan: Option<ScanId>,
    /// The route of its last scan, while it has none.
    route: Option<Arc<Route>>,
    /// The last reported revision, if some of its events may be missing.
    incomplete: Option<Revision>,
    /// It is the last watch that [`Hub::resume`] chose. Its next reply, or its removal, lets the
    /// client's other stalled watches follow.
    resumes_others: bool,
    wants_progress: bool,
    /// Whether it has reported nothing since the last regular progress.
    is_quiet: bool,
    /// The client waits for progress up to this revision.
    asked: Option<Revision>,
    principal: Principal,
    source: Source,
    /// The key and the range end, to authorize the watch again.
    span: (Vec<u8>, Vec<u8>),
}

/// Which changes of its keys a watch reports.
#[derive(Clone, Copy)]
struct Selection {
    from: Revision,
    only: Option<EventKind>,
    with_previous: bool,
    /// Events up to this revision come without their previous pair.
    previous_after: Revision,
}

impl Hub {
    pub(super) fn new(
        (feed, pins): (Feed, Pins),
        identity: Header,
        settings: ClusterSettings,
        Watches { messages, signal }: Watches,
        history: HistoryJobs,
        searcher: Searcher,
        (activity, memory): (Activity, ResponseMemory),
    ) -> Self {
        Self {
            auth: feed.auth(),
            cache: EventCache::new(CacheSizes::of(&settings).events, Arc::clone(&signal)),
            feed: Arc::new(feed),
            kept: KeptHistory::new(pins),
            identity,
            signal,
            clients: HashMap::new(),
            watches: HashMap::new(),
            next_watch: 0,
            scans: BTreeMap::new(),
            next_scan: 2,
            live: [0, 1],
            unplaced: Vec::new(),
            asked: Vec::new(),
            history,
            searcher,
            searches: 0,
            routed_changes: Arc::default(),
            unfetched_bytes: Arc::default(),
            memory,
            starved: VecDeque::new(),
            contention: None,
            users: UserWatches::default(),
            watches_bytes: 0,
            messages,
            rejection: None,
            import: ImportState::NotStarted,
            history_from: Revision::ZERO,
            settings,
            stalled: 0,
            stalled_at: None,
            activity,
            sent_events: 0,
            scanned_changes: 0,
            failure: None,
        }
    }

    pub(super) fn handle(&mut self, message: Message) {
        match message {
            Message::Call {
                client,
                id,
                call: WatchCall::Create(watch, principal, source),
                outlet,
            } => {
                self.create(client, id, watch, (principal, source), outlet);
            }
            Message::Call { client, id, call: WatchCall::Progress, .. } => self.ask(client, id),
            Message::Call { client, id, call: WatchCall::Cancel, .. } => {
                self.end(client, id, WatchEnd::Cancelled);
            }
            Message::Close(client) => self.close(client),
            Message::HasSpace(client) => {
                self.resume(client);
            }
            Message::Replaced(feed) => {
                self.feed = Arc::new(feed);
                // Results for the old scans find nothing.
                while let Some((_, scan)) = self.scans.pop_first() {
                    self.dissolve(&scan);
                }
                self.cache.clear();
            }
            Message::Searched(id, search) => {
                self.searches -= 1;
                self.search(id, search);
            }
            Message::Read(id, result) => self.take_read(id, result),
            Message::Completed(id, batch) => _ = self.complete(id, batch),
            Message::RejectAll(why) => {
                if let Some(why) = &why {
                    self.end_all(why);
                }
                self.rejection = why;
            }
            Message::Settings(settings) => {
                self.cache.resize(CacheSizes::of(&settings).events);
                self.settings = settings;
            }
            Message::Census(asker) => _ = asker.try_send(self.census()),
            // The caller advances after every message, and ends after a stop.
            Message::Applied | Message::Open | Message::Stop => {}
        }
    }

    /// Reports the next changes. Returns whether there are more.
    pub(super) fn advance(&mut self) -> bool {
        self.signal.begin();
        self.follow_jump();
        self.follow_import();
        self.follow_auth();
        self.grant_memory();
        self.place();

        let mut has_more = false;
        for id in self.scans.keys().copied().collect::<Vec<_>>() {
            has_more |= self.advance_scan(id);
        }

        // A scan may have just passed a jump, which must not be reported as progress.
        self.follow_jump();
        self.report_asked();
        self.keep_history();
        self.memory.set_waiting(&mut self.contention, !self.starved.is_empty());
        self.signal.publish(WatchReport {
            watches: self.watches.len() as u64,
            streams: self.clients.len() as u64,
            stalled: self.stalled as u64,
            events: self.sent_events,
            scanned_changes: self.scanned_changes,
            ..WatchReport::default()
        });
        has_more || !self.unplaced.is_empty()
    }

    /// Returns whether few events are due, even if every change belongs to every watch.
    pub(super) fn has_few_events(&self) -> bool {
        let end = self.feed.end().next;
        let behind = self.scans.values().map(|scan| end.saturating_sub(scan.reported.next));
        let changes = behind.max().unwrap_or(0).max(1);

        changes <= FEW_CHANGES && changes * self.watches.len() as u64 <= FEW_EVENTS
    }

    /// Resumes as many stalled watches of a client as fill its window. Any others would only stall
    /// again, so that one event for each watch would take quadratic time.
    fn resume(&mut self, client: ClientId) {
        let client = self.clients.get_mut(&client).filter(|client| client.window.has_space());
        let Some(client) = client else { return };

        let mut left_bytes = client.window.size_bytes();
        while left_bytes > 0
            && let Some((id, event_bytes)) = client.stalled.pop_front()
        {
            self.stalled -= 1;
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            self.unplaced.push(id);

            left_bytes = left_bytes.saturating_sub(event_bytes);
            // A fast client's window may never fill, and then sends no message.
            watch.resumes_others = left_bytes == 0 && !client.stalled.is_empty();
        }
    }

    /// Returns whether the hub must advance soon, because no message announces free memory.
    pub(super) fn waits_for_memory(&self) -> bool {
        !self.starved.is_empty()
    }

    /// Resumes the clients that wait for memory, in order, as far as there is some.
    fn grant_memory(&mut self) {
        while !self.starved.is_empty()
            && self.memory.has_space()
            && let Some((id, bytes)) = self.starved.pop_front()
        {
            let Some(client) = self.clients.get_mut(&id) else { continue };
            client.is_starved = false;
            // A client that does not read would keep the memory. It queues again when it has read.
            if client.window.is_empty() {
                client.granted = Some(self.memory.charge(bytes));
                self.resume(id);
            }
        }
    }

    fn census(&self) -> ActivityReport {
        let step = self.watches.len().div_ceil(CENSUS_WATCHES).max(1);
        let rows = self.watches.values().step_by(step).filter_map(|it| {
            self.activity.watches((it.principal, it.source), (&it.span.0, &it.span.1), step)
        });
        ActivityReport { millis: 0, is_estimate: step > 1, rows: rows.collect() }
    }

    /// Keeps the changes that some watch has not reported.
    fn keep_history(&mut self) {
        self.stalled_at.take_if(|_| self.stalled == 0);

        let scans = self.scans.values().filter(|scan| !scan.keys.is_empty());
        let unplaced = self.unplaced.iter().filter_map(|id| self.watches.get(id));
        let reported = scans.map(|it| it.reported).chain(unplaced.map(|it| it.at));
        let slowest = reported.map(|at| at.revision).chain(self.stalled_at).min();

        self.kept.follow(slowest);
        if let Some(revision) = slowest {
            self.cache.evict_reported(revision);
        }
    }

    /// Lets time pass for the history that is kept for slow clients. Call it every five seconds.
    pub(super) fn review_history(&mut self) {
        let stalled = self.clients.values().flat_map(|client| &client.stalled).map(|(id, _)| id);
        self.stalled_at = stalled.filter_map(|id| Some(self.watches.get(id)?.at.revision)).min();
        self.kept.tick(self.feed.compacted());

        // The watch for which memory was granted may have ended.
        self.clients.values_mut().for_each(|client| client.granted = None);
        self.cache.evict_before(self.feed.oldest_changes());

        // Not as soon as the last watch ends: a client that pauses a watch creates it again soon.
        if self.watches.is_empty() {
            self.cache.clear();
        }
    }

    /// Acts as if other clients had taken all memory for unfetched events.
    pub(super) fn exhaust_shared_memory(&self) {
        self.unfetched_bytes.fetch_add(usize::MAX / 4, Ordering::Relaxed);
    }

    /// Ends the watches that would silently miss the changes over which a standby has jumped.
    fn follow_jump(&mut self) {
        let compacted = self.feed.history_from();
        if std::mem::replace(&mut self.history_from, compacted) == compacted {
            return;
        }

        let older = self.watches.values().filter(|watch| watch.selection.from < compacted);
        let older: Vec<_> = older.map(|watch| (watch.client, watch.id)).collect();
        for (client, id) in older {
            self.end(client, id, WatchEnd::Compacted { compacted });
        }
    }

    /// Ends all watches if an import has begun. It may divide a revision among several entries, so
    /// a watch could not tell when it has reported all of one.
    fn follow_import(&mut self) {
        let before = std::mem::replace(&mut self.import, self.feed.import_state());
        if before == ImportState::NotStarted && self.import != before {
            self.end_all(&RpcError::Importing);
        }
    }

    /// Ends the watches that are no longer permitted, if users or roles have changed.
    fn follow_auth(&mut self) {
        let before = std::mem::replace(&mut self.auth, self.feed.auth());
        if Arc::ptr_eq(&before, &self.auth) {
            return;
        }

        let denied = self.watches.values().filter_map(|watch| {
            let need = Need::Read(&watch.span.0, &watch.span.1);
            let denial = self.auth.authorize(watch.principal, need).err()?;
            Some((watch.client, watch.id, denial))
        });
        for (client, id, why) in denied.collect::<Vec<_>>() {
            self.end(client, id, WatchEnd::Failed(why));
        }
    }

    fn header(&self, revision: Revision) -> Header {
        Header { revision, term: self.signal.term(), ..self.identity }
    }

    fn create(
        &mut self,
        client_id: ClientId,
        id: u64,
        watch: Watch,
        (principal, source): (Principal, Source),
        outlet: Outlet,
    ) {
        self.follow_jump();
        self.follow_import();
        self.follow_auth();

        // From now on the apply thread reports every entry. So none is missed after the end of the
        // feed, which is read below.
        self.signal.set_watched(true);
        self.kept.keep_all();
        let end = self.feed.end();
        // The client may know of entries that the feed holds back behind a large deletion.
        let current = self.feed.revision();
        let header = self.header(current);

        let within_share = self.users.check_share(principal, &self.auth, self.free());
        let all_bytes = &self.unfetched_bytes;
        let messages = &self.messages;
        let client = self.clients.entry(client_id).or_insert_with(|| Client {
            outlet,
            window: Arc::new(Window::new(client_id, Arc::clone(all_bytes), messages.clone())),
            watches: HashMap::new(),
            stalled: VecDeque::new(),
            watches_bytes: 0,
            is_starved: false,
            granted: None,
        });

        let admitted = match &self.rejection {
            Some(error) => Err(error.clone()),
            None if self.import == ImportState::InProgress => Err(RpcError::Importing),
            None => may_create(client, id, self.watches.len(), &self.settings)
                .and(within_share)
                .and_then(|()| may_hold(client, &watch, self.watches_bytes, &self.memory)),
        };
        // A denial takes precedence over the other errors.
        let need = Need::Read(&watch.key, &watch.range_end);
        let admitted = self.auth.authorize(principal, need).and(admitted);
        let span = match admitted.and_then(|()| watch.span()) {
            Ok(span) => span,
            Err(error) => {
                let ended = SharedReply::Ended(WatchEnd::Failed(error));
                return client.send(id, header, ended);
            }
        };

        // As in etcd, a watch of a compacted revision is created first, and then cancelled.
        client.send(id, header, SharedReply::Created);
        let from = watch.options.from.unwrap_or(current.next());
        let at = match watch.options.from {
            Some(from) => self.feed.after(before(from)),
            None => Ok(end),
        };
        let at = match at {
            Ok(at) => at,
            Err(FeedError::Compacted(compacted)) => {
                let ended = SharedReply::Ended(WatchEnd::Compacted { compacted });
                return client.send(id, header, ended);
            }
            Err(FeedError::Failed(error)) => return self.fail(error),
        };

        let previous_after = match client_id {
            // etcd reads the previous pair at the revision before, which fails once that is
            // compacted. Kubernetes' storage tests rely on it.
            ClientId::Stream(_) => self.feed.compacted(),
            ClientId::Connection(_) => Revision::ZERO,
        };
        let selection = Selection {
            from,
            only: watch.options.only,
            with_previous: watch.options.prev,
            previous_after,
        };
        let active = ActiveWatch {
            client: client_id,
            id,
            keys: keys(span),
            selection,
            at,
            scan: None,
            route: None,
            incomplete: None,
            resumes_others: false,
            wants_progress: watch.options.progress,
            is_quiet: false,
            asked: None,
            principal,
            source,
            span: (watch.key, watch.range_end),
        };

        client.watches_bytes += active.size_bytes();
        self.watches_bytes += active.size_bytes();
        self.users.add(principal, active.size_bytes());
        client.watches.insert(id, self.next_watch);
        self.watches.insert(self.next_watch, active);
        self.unplaced.push(self.next_watch);
        self.next_watch += 1;
    }

    /// Notes that a client wants to hear of the progress of a watch.
    fn ask(&mut self, client: ClientId, id: u64) {
        let current = self.feed.revision();
        let watch = self.clients.get(&client).and_then(|client| client.watches.get(&id));
        let Some(id) = watch else { return };
        let Some(watch) = self.watches.get_mut(id) else { return };

        // A client that asks again before the reply gets one reply.
        if watch.asked.replace(current).is_none() {
            self.asked.push(*id);
        }
    }

    /// Responds to the requests for progress whose watches have reported everything.
    fn report_asked(&mut self) {
        for id in std::mem::take(&mut self.asked) {
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            let (Some(asked), Some(client)) = (watch.asked, self.clients.get(&watch.client)) else {
                continue;
            };

            let scan = watch.scan.and_then(|scan| self.scans.get(&scan));
            let reported = scan.map(|scan| watch.reported(Some(scan)));
            let Some(revision) = reported.filter(|it| *it >= asked && client.window.has_space())
            else {
                self.asked.push(id);
                continue;
            };

            watch.asked = None;
            let header = Header { revision, term: self.signal.term(), ..self.identity };
            // The reply counts against the window, so a client that only asks gets backpressure.
            client.send(watch.id, header, SharedReply::Progress);
        }
    }

    /// Reports the progress of these clients' watches that have had no event since the last call.
    pub(super) fn report_quiet(&mut self, is_chosen: fn(ClientId) -> bool) {
        let current = self.feed.revision();
        for (id, watch) in self.watches.iter_mut().filter(|(_, it)| is_chosen(it.client)) {
            let is_live = watch.scan.is_some_and(|scan| self.live.contains(&scan));
            let is_due = watch.wants_progress && watch.is_quiet && is_live && watch.asked.is_none();
            if is_due {
                watch.asked = Some(current);
                self.asked.push(*id);
            }
            watch.is_quiet = true;
        }

        // The order of the map differs from run to run, and a simulation must not.
        self.asked.sort_unstable();
    }

    fn end(&mut self, client: ClientId, id: u64, why: WatchEnd) {
        let Some(found) = self.clients.get_mut(&client) else { return };
        let Some(watch) = found.watches.remove(&id) else { return };
        let revision = self.remove(watch);
        let header = self.header(revision);
        if let Some(client) = self.clients.get(&client) {
            client.send(id, header, SharedReply::Ended(why));
        }
    }

    fn close(&mut self, client: ClientId) {
        let Some(client) = self.clients.remove(&client) else { return };
        self.stalled -= client.stalled.len();
        for watch in client.watches.into_values() {
            self.remove(watch);
        }
    }

    /// Records a failure that halts the node, and reports nothing more while the node stops.
    fn fail(&mut self, error: StoreError) {
        self.failure = Some(error);
        self.handle(Message::RejectAll(Some(RpcError::ShuttingDown)));
    }

    pub(super) fn end_all(&mut self, why: &RpcError) {
        let all: Vec<_> = self.watches.values().map(|watch| (watch.client, watch.id)).collect();
        for (client, id) in all {
            self.end(client, id, WatchEnd::Failed(why.clone()));
        }
    }

    /// Returns what is left of the node's limits for watches.
    fn free(&self) -> Amount {
        let max_count = self.settings.limit(Setting::MaxWatches);
        let (_, max_bytes) = watches_limit_bytes(&self.memory);
        Amount {
            count: max_count.saturating_sub(self.watches.len() as u64),
            bytes: max_bytes.saturating_sub(self.watches_bytes) as u64,
        }
    }

    /// Removes a watch from everything but its client. Returns the revision up to which it has
    /// reported everything.
    fn remove(&mut self, id: WatchId) -> Revision {
        let Some(watch) = self.watches.remove(&id) else { return Revision::ZERO };
        self.watches_bytes -= watch.size_bytes();
        self.users.remove(watch.principal, watch.size_bytes());
        if let Some(client) = self.clients.get_mut(&watch.client) {
            client.watches_bytes -= watch.size_bytes();
        }
        if self.watches.is_empty() {
            self.signal.set_watched(false);
        }
        if watch.resumes_others {
            let _ = self.messages.send(Message::HasSpace(watch.client));
        }

        let Some(scan) = watch.scan.and_then(|scan| self.scans.get_mut(&scan)) else {
            return watch.reported(None);
        };
        scan.keys.remove(&watch.keys, id);
        watch.reported(Some(scan))
    }

    /// Adds every unplaced watch to a scan.
    fn place(&mut self) {
        if self.unplaced.is_empty() {
            return;
        }

        // The oldest first: the others can join its scan.
        let mut unplaced: Vec<_> = std::mem::take(&mut self.unplaced)
            .into_iter()
            .filter_map(|id| Some((self.watches.get(&id)?.at.next, id)))
            .collect();
        unplaced.sort_unstable();

        for (_, id) in unplaced {
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            let at = watch.at;
            let live = usize::from(watch.selection.with_previous);
            let route = watch.route.take().filter(|route| at.next < route.until.next);
            let scan_id = self.scan_for(at, route, live);

            let Some(scan) = self.scans.get_mut(&scan_id) else { continue };
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            scan.keys.insert(&watch.keys, id);
            if watch.incomplete.is_some() {
                scan.incomplete.push(id);
            }
            watch.scan = Some(scan_id);
        }
    }

    /// Returns a scan for a watch with this position and route: the live one, if possible.
    fn scan_for(&mut self, at: FeedPosition, route: Option<Arc<Route>>, live: usize) -> ScanId {
        let is_recent = self.feed.end().next - at.next <= SHARED_CHANGES;
        // A live scan that began far back would delay every up-to-date watch that joins it.
        if is_recent && !self.scans.contains_key(&self.live[live]) {
            self.live[live] = self.begin_scan(at, route.clone());
        }

        let covers = |scan: &Scan| scan.covers(at, route.as_ref());
        if self.scans.get(&self.live[live]).is_some_and(covers) {
            return self.live[live];
        }

        let is_near = |scan: &Scan| covers(scan) && at.next - scan.matched.next <= SHARED_CHANGES;
        let mut others = self.scans.iter().filter(|(id, _)| !self.live.contains(id));
        match others.find(|(_, scan)| is_near(scan) && scan.suits(route.as_ref())) {
            Some((id, _)) => *id,
            None => self.begin_scan(at, route),
        }
    }

    fn begin_scan(&mut self, at: FeedPosition, route: Option<Arc<Route>>) -> ScanId {
        let id = self.next_scan;
        self.next_scan += 1;
        self.scans.insert(id, Scan::new(at, route));
        id
    }

    /// Lets the watches of a removed scan look for another one.
    fn dissolve(&mut self, scan: &Scan) {
        for id in scan.keys.watches() {
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            // While a watch is in a scan, only the scan's position advances, at no cost per watch.
            if watch.at.next < scan.reported.next {
                watch.at = scan.reported;
            }
            watch.scan = None;
            watch.route.clone_from(&scan.route);
            self.unplaced.push(id);
        }
    }

    /// Reports the next changes of a scan. Returns whether it can continue immediately.
    fn advance_scan(&mut self, id: ScanId) -> bool {
        let Some(scan) = self.scans.get_mut(&id).filter(|scan| !scan.is_waiting) else {
            return false;
        };
        if scan.keys.is_empty() {
            self.scans.remove(&id);
            return false;
        }

        let end = self.feed.end();
        if scan.matched.next >= end.next {
            scan.matched = end;
            scan.reported = end;
            if self.live.contains(&id) {
                return false;
            }
            // The scan has caught up, so its watches can join a live scan.
            if let Some(scan) = self.scans.remove(&id) {
                self.dissolve(&scan);
            }
            return true;
        }

        let route = scan.route.clone();
        let reads_all = match &route {
            Some(route) => !route.skips(),
            // A large cache may have so many changes that a search pays there too.
            None => self.live.contains(&id) || end.next - scan.matched.next <= SHARED_CHANGES,
        };
        if reads_all && let Some(changes) = self.feed.read_memory(scan.matched, STEP_BYTES) {
            return self.take_changes(id, &changes) && !self.is_live_at(id, end);
        }

        // The other scans continue while another thread works for this one.
        if let Some(route) = route {
            scan.is_waiting = true;
            self.history.submit(Job::Read(id, Feed::clone(&self.feed), scan.matched, route));
            return false;
        }

        // The scan needs a route. If it must wait, the end of another search wakes the hub.
        if self.searches >= MAX_SEARCHES {
            return false;
        }
        scan.is_waiting = true;
        scan.searched_until = Some(end);
        // Compacted changes cannot be found, but memory may still have them.
        let is_intact = scan.matched.revision.next() >= self.feed.oldest_changes();
        let search = || ChangeSearch::new(scan.keys.ranges(), scan.matched.next..end.next);
        let search = is_intact.then(search);
        self.search(id, search)
    }

    /// Returns whether a scan is live and has reached `end`. Later changes wake the hub anyway.
    fn is_live_at(&self, id: ScanId, end: FeedPosition) -> bool {
        self.live.contains(&id) && self.scans.get(&id).is_some_and(|scan| scan.reported == end)
    }

    /// Submits the next slice of a search, or gives the scan its route. Returns whether it has one.
    fn search(&mut self, id: ScanId, search: Option<ChangeSearch>) -> bool {
        let Some(scan) = self.scans.get_mut(&id) else { return false };
        let Some(until) = scan.searched_until else { return false };

        let changes = until.next - scan.matched.next;
        match search.filter(|search| is_worthwhile(search, changes) && !scan.keys.is_empty()) {
            Some(search) if !search.is_complete() => {
                self.searches += 1;
                (self.searcher)(Search::new(id, search, self.messages.clone()));
                false
            }
            search => {
                scan.route = Some(Route::new(until, search, &self.routed_changes));
                scan.is_waiting = false;
                scan.searched_until = None;
                true
            }
        }
    }

    /// Takes the changes that a history reader has read.
    fn take_read(&mut self, id: ScanId, result: Result<Changes, FeedError>) {
        match result {
            Ok(changes) => _ = self.take_changes(id, &changes),
            Err(FeedError::Compacted(oldest)) => self.end_compacted(id, oldest),
            Err(FeedError::Failed(error)) => self.fail(error),
        }
    }

    /// Dissolves a scan that needs changes before `oldest`, and ends the watches that need them
    /// too. Other watches of the scan may be further, and continue.
    fn end_compacted(&mut self, scan_id: ScanId, oldest: Revision) {
        let Some(scan) = self.scans.remove(&scan_id) else { return };
        let first = self.unplaced.len();
        self.dissolve(&scan);

        for id in self.unplaced.split_off(first) {
            let Some(watch) = self.watches.get_mut(&id) else { continue };

            // A watch that began ahead of this node needs nothing before its start.
            let start = before(watch.selection.from);
            let mut oldest = oldest;
            if watch.at.revision < start {
                match self.feed.after(start) {
                    Ok(at) => watch.at = at,
                    // A later compaction waits behind a sweep.
                    Err(FeedError::Compacted(later)) => oldest = later,
                    Err(FeedError::Failed(_)) => {}
                }
            }

            if watch.at.revision.next() >= oldest {
                self.unplaced.push(id);
            } else {
                // What is only kept for other watches is of no use to a new one.
                let compacted = oldest.max(self.feed.oldest_start());
                let ended = WatchEnd::Compacted { compacted };
                let client = watch.client;
                let id = watch.id;
                self.end(client, id, ended);
            }
        }
    }

    /// Matches the next changes of a scan with its watches, and reports them. Returns whether that
    /// is done: the history readers may have to load previous pairs first.
    fn take_changes(&mut self, id: ScanId, changes: &Changes) -> bool {
        let Some(scan) = self.scans.get_mut(&id) else { return false };
        let watches = &self.watches;
        let wants_previous =
            |id| watches.get(&id).is_some_and(|watch| watch.selection.with_previous);
        let batch = scan.matches(changes, &mut self.cache, wants_previous);

        scan.matched = batch.end;
        self.scanned_changes += batch.scanned;
        self.complete(id, batch)
    }

    /// Reports a batch if its previous pairs are loaded or in memory, and returns whether they are.
    fn complete(&mut self, id: ScanId, mut batch: Batch) -> bool {
        let Some(scan) = self.scans.get_mut(&id) else { return false };
        let mut pairs = self.feed.previous_pairs(Lookup::MemoryOnly);
        match batch.add_previous(&mut pairs, &mut self.cache, &self.signal) {
            Ok(true) => {
                self.report(id, &batch);
                true
            }
            Ok(false) => {
                scan.is_waiting = true;
                self.history.complete(id, Feed::clone(&self.feed), batch, Arc::clone(&self.signal));
                false
            }
            Err(error) => {
                self.fail(error);
                false
            }
        }
    }

    fn report(&mut self, id: ScanId, batch: &Batch) {
        // After the changes were read: they may have been applied after a right was revoked, or
        // belong to a jump.
        self.follow_auth();
        self.follow_jump();

        for matches in batch.matches.chunk_by(|(left, _), (right, _)| left == right) {
            let (watch, _) = matches[0];
            let found = matches.iter().filter_map(|(_, index)| batch.found.get(*index));
            self.report_to(watch, id, found.map(Arc::as_ref), batch.end);
        }

        let Some(scan) = self.scans.get_mut(&id) else { return };
        scan.is_waiting = false;
        // The previous pairs may have shortened the batch.
        scan.matched = batch.end;
        scan.reported = batch.end;
        scan.route.take_if(|route| route.until.next <= batch.end.next);

        let incomplete = std::mem::take(&mut scan.incomplete);
        self.finish_revisions(id, incomplete, batch.end.revision);
    }

    /// Tells the watches that have reported part of a revision that it is complete, if their scan
    /// has `reported` that revision by now.
    fn finish_revisions(&mut self, id: ScanId, incomplete: Vec<WatchId>, reported: Revision) {
        let header = self.header(reported);
        for watch_id in incomplete {
            let watch = self.watches.get_mut(&watch_id).filter(|watch| watch.scan == Some(id));
            let Some(watch) = watch else { continue };
            let Some(revision) = watch.incomplete else { continue };
            if revision > reported {
                if let Some(scan) = self.scans.get_mut(&id) {
                    scan.incomplete.push(watch_id);
                }
                continue;
            }

            // The rest of that revision has no event for this watch.
            watch.incomplete = None;
            let reply = SharedReply::Events { events: Vec::new(), continues: false };
            if let Some(client) = self.clients.get(&watch.client) {
                client.send(watch.id, header, reply);
            }
        }
    }

    /// Reports changes to one watch, as far as its client has space.
    fn report_to<'a>(
        &mut self,
        id: WatchId,
        scan_id: ScanId,
        found: impl Iterator<Item = &'a Found>,
        end: FeedPosition,
    ) {
        let header = self.header(end.revision);
        // The watch may have been cancelled meanwhile.
        let watch = self.watches.get_mut(&id).filter(|watch| watch.scan == Some(scan_id));
        let Some(watch) = watch else { return };
        let Some(client) = self.clients.get_mut(&watch.client) else { return };
        let Some(scan) = self.scans.get_mut(&scan_id) else { return };

        // The scan may be behind the watch, which must not get a change twice.
        let selection = watch.selection;
        let first = watch.at.next;
        let mut found =
            found.filter(|found| found.number >= first && selection.takes(found)).peekable();
        while let Some(next) = found.peek() {
            let event_bytes = selection.event_of(next).size_bytes();
            let max_direct_bytes = client.window.max_direct_bytes(&self.memory);
            let is_paced = event_bytes > max_direct_bytes;
            if is_paced && watch.incomplete.take_if(|last| *last < next.revision()).is_some() {
                // A paced reply concerns one revision, so the end of the last one goes ahead.
                let header = Header { revision: before(next.revision()), ..header };
                let reply = SharedReply::Events { events: Vec::new(), continues: false };
                client.send(watch.id, header, reply);
            }

            let granted = client.granted.take();
            let has_space =
                if is_paced { client.window.is_empty() } else { client.window.has_space() };
            let is_next = || self.starved.is_empty() && self.memory.has_space();
            let is_starved = is_paced && has_space && granted.is_none() && !is_next();
            if is_starved && !std::mem::replace(&mut client.is_starved, true) {
                self.starved.push_back((watch.client, event_bytes));
            }

            if !has_space || is_starved {
                // Leave the scan, so that a slow client delays nobody and buffers nothing. The
                // watch resumes from the store when the client has caught up.
                watch.at = next.position();
                watch.scan = None;
                watch.route = scan.route.clone();
                scan.keys.remove(&watch.keys, id);
                self.stalled += 1;
                self.stalled_at = self.stalled_at.into_iter().chain([watch.at.revision]).min();
                client.stalled.push_back((id, event_bytes));
                return;
            }
            if std::mem::take(&mut watch.resumes_others) {
                let _ = self.messages.send(Message::HasSpace(watch.client));
            }

            let is_stream = matches!(watch.client, ClientId::Stream(_));
            let size = if is_paced {
                ReplySize::paced(event_bytes)
            } else {
                ReplySize::direct(client.window.size_bytes(), max_direct_bytes, is_stream)
            };
            let (events, bytes, last_begins) = next_events(&mut found, selection, size);
            let last = events.last().map_or(end.revision, |event| event.kv.mod_revision);

            // A client resumes after the revision in the header, so that must be a complete one.
            let (continues, revision) = match found.peek() {
                Some(next) if next.revision() == last => (true, before(last)),
                Some(_) => (false, last),
                None if last > end.revision => (true, before(last)),
                None => (false, end.revision),
            };
            let needs_excerpt = (continues || is_paced) && watch.incomplete != Some(last);
            let excerpt = (is_stream && needs_excerpt).then(|| {
                Box::new(Excerpt {
                    feed: Arc::downgrade(&self.feed),
                    at: last_begins,
                    revision: last,
                    keys: watch.keys.clone(),
                    only: selection.only,
                    with_previous: selection.wants_previous(last),
                    claim: self.kept.claim(last),
                    encodings: self.signal.encodings(),
                })
            });

            watch.incomplete = continues.then_some(last);
            watch.is_quiet = false;
            self.sent_events += events.len() as u64;
            let owner = (watch.principal, watch.source);
            let (key, range_end) = &watch.span;
            self.activity.events(self.sent_events, owner, (key, range_end), bytes);

            let reply = SharedReply::Events { events, continues };
            let header = Header { revision, ..header };
            let unfetched = if is_paced {
                client.window.add_paced(self.memory.charge(bytes))
            } else {
                client.window.add(bytes)
            };
            (client.outlet)(WatchUpdate { id: watch.id, header, reply, excerpt, unfetched });
        }

        if watch.incomplete.is_some() {
            scan.incomplete.push(id);
        }
    }

    /// Checks the invariants at the head of this file, and returns the first violated one.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        let stalled = || self.clients.values().flat_map(|it| &it.stalled).map(|(id, _)| id);

        let queued = self.unplaced.iter().chain(stalled());
        let queued = queued.filter(|id| self.watches.contains_key(*id));
        let mut places: Vec<_> = queued.map(|id| (*id, None)).collect();
        for (scan_id, scan) in &self.scans {
            places.extend(scan.keys.watches().into_iter().map(|id| (id, Some(*scan_id))));
        }
        let mut expected: Vec<_> = self.watches.iter().map(|(id, it)| (*id, it.scan)).collect();
        places.sort_unstable();
        expected.sort_unstable();
        rule(places == expected, "a watch is either unplaced, in its scan, or stalled")?;

        let listed: usize = self.clients.values().map(|client| client.watches.len()).sum();
        let are_listed = self.watches.iter().all(|(id, watch)| {
            self.clients.get(&watch.client).and_then(|it| it.watches.get(&watch.id)) == Some(id)
        });
        rule(are_listed && listed == self.watches.len(), "clients list exactly their watches")?;

        let mut asked = self.watches.iter().filter(|(_, watch)| watch.asked.is_some());
        rule(asked.all(|(id, _)| self.asked.contains(id)), "a request for progress is queued")?;

        let mut incomplete = self.watches.iter().filter(|(_, watch)| watch.incomplete.is_some());
        let are_queued = incomplete.all(|(id, watch)| {
            let scan = watch.scan.and_then(|scan| self.scans.get(&scan));
            scan.is_none_or(|scan| scan.incomplete.contains(id))
        });
        rule(are_queued, "a scan lists its watches that have reported part of a revision")?;

        let slowest = stalled().filter_map(|id| Some(self.watches.get(id)?.at.revision)).min();
        let is_pinned = slowest.is_none_or(|it| self.stalled_at.is_some_and(|at| at <= it));
        rule(is_pinned, "the history of stalled watches is pinned")?;

        // The search of a dissolved scan counts until its result arrives.
        let searching = || self.scans.values().filter(|scan| scan.searched_until.is_some());
        let possible = searching().count()..=MAX_SEARCHES;
        rule(possible.contains(&self.searches), "searches are counted and limited")?;
        rule(searching().all(|scan| scan.is_waiting), "a scan waits during its search")?;

        rule(self.stalled == stalled().count(), "the number of stalled watches equals a recount")?;
        let watches_bytes = self.watches.values().map(ActiveWatch::size_bytes).sum::<usize>();
        let of_users = self.watches.values().filter(|it| it.principal.user_id().is_some());
        rule(
            self.users.count() == of_users.count() as u64,
            "the watches of users equal a recount",
        )?;
        rule(self.watches_bytes == watches_bytes, "the size of all watches equals a recount")?;
        rule(self.cache.is_consistent(), "the size of the event cache is counted and limited")
    }
}

fn rule(holds: bool, rule: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(rule) }
}

/// Checks the limits of a new watch.
fn may_create(
    client: &Client,
    id: u64,
    all_watches: usize,
    settings: &ClusterSettings,
) -> Result<(), RpcError> {
    if client.watches.contains_key(&id) {
        return Err(RpcError::invalid(format!("this client already has a watch with ID {id}")));
    }

    for (setting, kind, count) in [
        (Setting::MaxStreams, LimitKind::Streams, client.watches.len() as u64),
        (Setting::MaxWatches, LimitKind::Watches, all_watches as u64),
    ] {
        if count >= settings.limit(setting) {
            return Err(kind.exceeded(count + 1, settings.limit(setting)));
        }
    }
    Ok(())
}

/// Returns the memory for watches, without and with the reserve for clients that have few.
fn watches_limit_bytes(memory: &ResponseMemory) -> (usize, usize) {
    let budget_bytes = memory.setting_bytes().max(MIN_WATCHES_BYTES);
    let limit_bytes = memory.heap().share_until_rejection(budget_bytes);
    (limit_bytes, limit_bytes.saturating_add(limit_bytes / 4))
}

/// Checks that there is memory for another watch. A client that leaks watches cannot take the last.
fn may_hold(
    client: &Client,
    watch: &Watch,
    all_bytes: usize,
    memory: &ResponseMemory,
) -> Result<(), RpcError> {
    let (limit_bytes, with_reserve_bytes) = watches_limit_bytes(memory);
    let left_bytes = with_reserve_bytes.saturating_sub(all_bytes);
    let own_bytes = client.watches_bytes + watch_bytes(&watch.key, &watch.range_end);
    if all_bytes < limit_bytes || own_bytes <= OWN_WATCHES_BYTES.max(left_bytes / RESERVE_PARTS) {
        return Ok(());
    }

    let remedy =
        if limit_bytes < memory.setting_bytes() { "add memory" } else { "raise max-answer-memory" };
    Err(RpcError::invalid(format!(
        "the node's watches have reached their memory limit of {limit_bytes} bytes: cancel unused \
         watches, use another node, or {remedy}"
    )))
}

fn watch_bytes(key: &[u8], range_end: &[u8]) -> usize {
    WATCH_BYTES + KEY_COPIES * (key.len() + range_end.len())
}

/// Where a reply ends.
#[derive(Clone, Copy)]
#[expect(clippy::struct_field_names, reason = "units go in names")]
struct ReplySize {
    /// No further revision begins at this size.
    revisions_bytes: usize,
    /// A revision is split at this size.
    split_bytes: usize,
    /// No further event is added that would exceed this size.
    max_bytes: usize,
}

impl ReplySize {
    fn direct(window_bytes: usize, max_bytes: usize, is_stream: bool) -> Self {
        let revisions_bytes = REPLY_BYTES.min(window_bytes);
        let split_bytes = if is_stream { revisions_bytes } else { MAX_REVISION_BYTES };
        Self { revisions_bytes, split_bytes, max_bytes }
    }

    /// A paced reply has events of only one revision, so that its excerpt covers all of them.
    fn paced(first_event_bytes: usize) -> Self {
        let max_bytes = REPLY_BYTES.max(first_event_bytes);
        Self { revisions_bytes: 1, split_bytes: max_bytes, max_bytes }
    }
}

/// Takes the events of the next reply. Returns them with their size, and the position of the first
/// one of their last revision.
fn next_events<'a>(
    found: &mut Peekable<impl Iterator<Item = &'a Found>>,
    selection: Selection,
    size: ReplySize,
) -> (Vec<SharedEvent>, usize, FeedPosition) {
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut last = Revision::ZERO;
    let mut last_begins = FeedPosition::default();

    while let Some(found) = found.next_if(|next| {
        let limit = if next.revision() == last { size.split_bytes } else { size.revisions_bytes };
        // Another thread may have added a previous pair since the first event was measured.
        let fits = bytes == 0 || bytes + selection.event_of(next).size_bytes() <= size.max_bytes;
        bytes < limit && fits
    }) {
        if found.revision() != last {
            last = found.revision();
            last_begins = found.position();
        }

        let event = selection.event_of(found);
        bytes += event.size_bytes();
        events.push(event.clone());
    }
    (events, bytes, last_begins)
}

impl ActiveWatch {
    fn size_bytes(&self) -> usize {
        watch_bytes(&self.span.0, &self.span.1)
    }

    /// Returns the revision up to which the client has everything, and knows that it has.
    fn reported(&self, scan: Option<&Scan>) -> Revision {
        // After a stall, a watch may have joined a scan that is behind it.
        let passed = scan.map_or(self.at.revision, |it| it.reported.revision.max(self.at.revision));
        // The watch may have stalled before it could say that its last revision is complete.
        self.incomplete.map_or(passed, |revision| passed.min(before(revision)))
    }
}

impl Client {
    /// Sends a reply without events.
    fn send(&self, id: u64, header: Header, reply: SharedReply) {
        let unfetched = self.window.add(PROGRESS_BYTES);
        (self.outlet)(WatchUpdate { id, header, reply, excerpt: None, unfetched });
    }
}

impl Selection {
    fn wants_previous(&self, revision: Revision) -> bool {
        self.with_previous && revision > self.previous_after
    }

    fn event_of<'a>(&self, found: &'a Found) -> &'a SharedEvent {
        let with_previous = found.with_previous().filter(|_| self.wants_previous(found.revision()));
        with_previous.unwrap_or(&found.event)
    }

    fn takes(&self, found: &Found) -> bool {
        found.revision() >= self.from && self.only.is_none_or(|only| found.event.kind == only)
    }
}
