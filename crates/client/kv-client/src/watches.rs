//! [`Watches`]: keeps all watches of a client on one link to a healthy node.
//!
//! A [`Link`] is a connection that calls and watches share. It cannot wait for a slow reader, so a
//! watch with too many unread events is *paused*: cancelled at the node, and created again when the
//! reader has caught up.
//!
//! The protocol has no flow control for a single watch, but the store keeps all changes, so a pause
//! loses nothing. Events that were in flight are sent again.
//!
//! The link's thread puts events into the [`Subscription`]s and wakes their readers. While there
//! are watches, one background task supervises the node, and moves them all to another one if:
//!
//! 1. the connection fails, or the node ends a watch with a temporary error;
//! 2. the node stays silent although it is asked for its status every second;
//! 3. another node serves a call of this client in a term that this one has not reported;
//! 4. no watch advances for a while, and the node fails a linearizable read. A node that is cut off
//!    from the others still reports its status and its old progress.
//!
//! Nodes of another cluster are skipped. The watches end if all nodes are like that, for example
//! after a backup was restored. An address that does not respond delays that by the client's
//! timeout.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use kv_proto::{Event, Range, Revision, Rpc, RpcError, RpcReply, RpcResponse, Watch};
use kv_proto::{WatchEnd, WatchReply};
use log::debug;
use pacing::Backoff;

use crate::attempt::{ATTEMPT_PARTS, Failure};
use crate::background::{self, locked, sleep, within};
use crate::connection::ConnectionError;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::link::{FIRST_STREAM_ID, Link, Listener, Priority, SilenceLimits};
use crate::pin::OpenError;
use crate::shared::SharedCluster;
use crate::subscription::Subscription;

/// How often the node is asked for its status. It has at least this long to respond.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// After this time without news, the node has to show that it is in contact with the others. It has
/// as long to do so.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Pause before the second attempt to connect. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Watches {
    shared: Arc<SharedCluster>,
    state: Mutex<WatchTable>,
    /// Wakes the supervisor: the watches have to leave their link, or no watch is left.
    changed: event_listener::Event,
}

#[derive(Debug, Default)]
struct WatchTable {
    /// Every watch, by a handle that stays the same when the watch moves to another node.
    all: HashMap<u64, Subscription>,
    /// The number of watches that have not ended.
    active: usize,
    /// The handles, by request ID. No ID is used twice, so late responses find nothing.
    by_request: HashMap<u64, u64>,
    /// The counter for both handles and request IDs.
    last_id: u64,
    link: Option<Arc<Link>>,
    is_supervised: bool,
    /// Why the watches have to leave the link.
    link_error: Option<RpcError>,
    /// The node has accepted a watch.
    has_accepted: bool,
    /// A watch has advanced since the last check.
    has_advanced: bool,
}

/// Why the watches leave a node.
enum Departure {
    /// The node at this address has served a call in a later term.
    NewerLeader(String),
    /// The node cannot serve this client at all.
    Rejected(Error),
    /// No node has responded at the address, for this reason.
    Unreachable(String),
    /// The node or the connection has failed, for this reason.
    Failed(String),
}

/// Whether a new connection could overcome an error that asks for a login.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Login {
    Possible,
    Impossible,
}

impl Watches {
    pub(crate) fn new(shared: Arc<SharedCluster>) -> Arc<Self> {
        Arc::new(Self { shared, state: Mutex::default(), changed: event_listener::Event::new() })
    }

    /// Starts a watch. Returns its handle, which the caller must [`remove`](Self::remove). An
    /// invalid watch is not sent, and only yields its error.
    pub(crate) fn add(self: &Arc<Self>, watch: Watch, from: Revision, error: Option<Error>) -> u64 {
        let mut state = locked(&self.state);
        state.last_id += 1;
        let handle = state.last_id;
        state.all.insert(handle, Subscription::new(watch, from));
        state.active += 1;

        if let Some(error) = error {
            state.end(handle, error);
        }
        state.create(handle);

        if !mem::replace(&mut state.is_supervised, true) {
            let watches = Arc::clone(self);
            background::spawn(async move { watches.unused().or(watches.supervise()).await });
        }
        handle
    }

    /// Returns the number of watches that have not ended.
    pub(crate) fn count(&self) -> usize {
        locked(&self.state).active
    }

    pub(crate) fn remove(&self, handle: u64) {
        let mut state = locked(&self.state);
        state.cancel(handle);
        let removed = state.all.remove(&handle);
        if removed.as_ref().is_some_and(|watch| watch.end.is_none()) {
            state.active -= 1;
        }
        let is_unused = state.active == 0;
        drop(state);

        if is_unused {
            self.changed.notify(usize::MAX);
        }
    }

    /// Takes the next event of a watch. After the last one, it returns the reason for the end.
    pub(crate) fn poll(&self, handle: u64, context: &Context<'_>) -> Poll<Result<Event, Error>> {
        let mut state = locked(&self.state);
        let Some(watch) = state.all.get_mut(&handle) else { return Poll::Pending };

        if let Some(event) = watch.pop() {
            // Taking the event may have ended a pause.
            state.create(handle);
            return Poll::Ready(Ok(event));
        }
        if let Some(error) = &watch.end {
            return Poll::Ready(Err(error.clone()));
        }

        // The old waker is dropped without the lock: it may own a task that owns a watch.
        let replaced = watch.waker.replace(context.waker().clone());
        drop(state);
        drop(replaced);
        Poll::Pending
    }

    pub(crate) fn next_revision(&self, handle: u64) -> Revision {
        locked(&self.state).all.get(&handle).map_or(Revision::ZERO, Subscription::next_revision)
    }

    /// Asks the node how far it has reported, unless there are events to read. The response wakes
    /// the reader.
    pub(crate) fn ask_for_progress(&self, handle: u64) {
        let WatchTable { all, link, .. } = &mut *locked(&self.state);
        let Some(watch) = all.get_mut(&handle).filter(|watch| !watch.has_events()) else { return };

        watch.wants_progress = true;
        if let Some((link, id)) = link.as_ref().zip(watch.request) {
            let _ = link.send(id, Rpc::WatchProgress);
        }
    }

    /// Waits until no watch is left, and releases the link.
    async fn unused(&self) {
        self.until(|state| {
            state.is_supervised = state.active > 0;
            (!state.is_supervised).then(|| state.detach())
        })
        .await;
    }

    /// Waits until `check` returns a value. It runs again whenever `changed` is notified.
    async fn until<T>(&self, check: impl Fn(&mut WatchTable) -> Option<T>) -> T {
        loop {
            let changed = self.changed.listen();
            if let Some(found) = check(&mut locked(&self.state)) {
                return found;
            }
            changed.await;
        }
    }

    /// Moves the watches from node to node, for ever.
    async fn supervise(self: &Arc<Self>) {
        let mut endpoints = self.shared.endpoints();
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        // The number of nodes in a row that cannot serve this client.
        let mut rejections = 0;
        // The first rejection since a node of the cluster was last reached.
        let mut rejected_since = None;

        loop {
            // How long the node may be silent before the watches leave it.
            let silence_limit = self.shared.connector.config.timeout / ATTEMPT_PARTS;
            let silence_limit =
                silence_limit.max(self.shared.patience()).clamp(PING_INTERVAL, CHECK_INTERVAL);
            let link = self.shared.link(endpoints.current(), silence_limit);
            let newer = async { Departure::NewerLeader(self.shared.newer_leader(&link).await) };
            let departure = self.stay_at(&link, silence_limit).or(newer).await;
            let address = link.address().to_owned();
            drop(link);

            let had_accepted = locked(&self.state).detach();
            if had_accepted {
                backoff.reset();
            }

            endpoints.learn_from(&self.shared.endpoints());
            rejections = if let Departure::Rejected(_) = departure { rejections + 1 } else { 0 };
            let is_overdue = match departure {
                Departure::Rejected(_) => {
                    let timeout = self.shared.connector.config.timeout;
                    rejected_since.get_or_insert_with(Instant::now).elapsed() >= timeout
                }
                Departure::Unreachable(_) => false,
                Departure::NewerLeader(_) | Departure::Failed(_) => {
                    rejected_since = None;
                    false
                }
            };

            let why = match departure {
                Departure::NewerLeader(address) => {
                    endpoints.redirect(&address);
                    continue;
                }
                Departure::Rejected(error) if is_overdue || rejections >= endpoints.all().len() => {
                    rejected_since = None;
                    self.end_all(&error);
                    error.to_string()
                }
                Departure::Rejected(error) => error.to_string(),
                Departure::Unreachable(why) | Departure::Failed(why) => why,
            };

            debug!("the watches at {address} failed, resuming on another node: {why}");
            endpoints.advance();
            // The call that follows an event must not wait for the same node again.
            self.shared.note_move(&address, &endpoints);
            sleep(backoff.next_wait()).await;
        }
    }

    /// Creates the watches at a node, and waits for a reason to leave it.
    async fn stay_at(self: &Arc<Self>, link: &Arc<Link>, silence_limit: Duration) -> Departure {
        // The link's own timeout may be that of a far more patient call.
        let limit_to_connect = self.shared.connect_timeout(silence_limit);
        if let Err(error) = link.ready(SilenceLimits::both(limit_to_connect)).await {
            return error.into();
        }

        let listener: Weak<Self> = Arc::downgrade(self);
        link.listen(listener);
        locked(&self.state).attach(link);

        // Each of these futures completes with a reason to leave, except for the endless pings.
        let link_error = async {
            let error = self.until(|state| state.link_error.take()).await;
            if error.needs_login() {
                // A new connection logs in again.
                link.retire();
            }
            error.to_string()
        };
        let closed = async { link.closed().await.to_string() };
        let silent = async {
            // `silence` returns false if its deadline passes first. Watches have no deadline.
            while !link
                .silence(SilenceLimits::both(silence_limit), &Deadline::after(Duration::MAX))
                .await
            {}
            ConnectionError::TimedOut.to_string()
        };
        let pings = async {
            loop {
                sleep(PING_INTERVAL).await;
                link.ping();
            }
        };

        Departure::Failed(link_error.or(closed).or(silent).or(pings).or(self.cut_off(link)).await)
    }

    /// Waits until the node fails a read that only a node in contact with the leader can serve.
    async fn cut_off(&self, link: &Link) -> String {
        loop {
            sleep(CHECK_INTERVAL).await;
            if mem::take(&mut locked(&self.state).has_advanced) {
                continue;
            }

            let mut range = Range::key(*b"\0");
            range.options.count_only = true;
            let deadline = Deadline::after(CHECK_INTERVAL);
            let read =
                async { link.request(Rpc::Range(range), &deadline, Priority::Urgent)?.await };

            match within(CHECK_INTERVAL, read).await {
                Some(Ok(_)) => {}
                // A user may not read that key. The denial took a quorum all the same.
                Some(Err(Failure::Rejected(error))) if error.is_denial() => {}
                Some(Err(failure)) => return failure.reason().to_string(),
                None => return ConnectionError::TimedOut.to_string(),
            }
        }
    }

    fn end_all(&self, error: &Error) {
        let mut state = locked(&self.state);
        let handles: Vec<_> = state.all.keys().copied().collect();
        let wakers: Vec<_> =
            handles.iter().filter_map(|handle| state.end(*handle, error.clone())).collect();
        drop(state);

        self.changed.notify(usize::MAX);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Listener for Watches {
    fn receive(&self, response: RpcResponse) {
        let mut state = locked(&self.state);
        let Some(&handle) = response.id().and_then(|id| state.by_request.get(&id)) else { return };

        let waker = match response.into_result() {
            Ok((header, RpcReply::Watch(reply))) => state.receive(handle, header.revision, reply),
            Ok(_) => None,
            Err(_) if state.all.get(&handle).is_some_and(|watch| watch.is_cancelling) => {
                state.restart(handle)
            }
            Err(error) => {
                let has_credentials = self.shared.connector.config.credentials.is_some();
                let login = if has_credentials { Login::Possible } else { Login::Impossible };
                state.fail(handle, error, login)
            }
        };

        let needs_supervisor = state.link_error.is_some() || state.active == 0;
        drop(state);
        if needs_supervisor {
            self.changed.notify(usize::MAX);
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Methods that return a waker leave it to the caller, who wakes it without the lock.
impl WatchTable {
    fn attach(&mut self, link: &Arc<Link>) {
        self.link = Some(Arc::clone(link));
        for handle in self.all.keys().copied().collect::<Vec<_>>() {
            self.create(handle);
        }
    }

    /// Leaves the link, which calls may go on using. Returns whether its node had accepted a watch.
    fn detach(&mut self) -> bool {
        for handle in self.by_request.values().copied().collect::<Vec<_>>() {
            self.cancel(handle);
        }

        self.link = None;
        self.link_error = None;
        mem::take(&mut self.has_accepted)
    }

    /// Creates a watch at the node, unless it exists there, is paused, or has ended.
    fn create(&mut self, handle: u64) {
        let Some((link, watch)) = self.link.as_ref().zip(self.all.get_mut(&handle)) else { return };
        let Some(request) = watch.resume() else { return };

        self.last_id += 1;
        let id = FIRST_STREAM_ID + self.last_id;
        // The request cannot be too large: the watch was validated.
        let _ = link.send(id, Rpc::Watch(request));
        if watch.wants_progress {
            let _ = link.send(id, Rpc::WatchProgress);
        }

        watch.request = Some(id);
        self.by_request.insert(id, handle);
    }

    /// Cancels a watch at the node, and ignores its further responses.
    fn cancel(&mut self, handle: u64) {
        self.request_cancellation(handle);
        self.forget(handle);
    }

    fn request_cancellation(&mut self, handle: u64) {
        let Some((link, watch)) = self.link.as_ref().zip(self.all.get_mut(&handle)) else { return };
        if let Some(id) = watch.request
            && !mem::replace(&mut watch.is_cancelling, true)
        {
            let _ = link.send(id, Rpc::EndWatch);
        }
    }

    /// Ignores all further responses to the watch's current request.
    fn forget(&mut self, handle: u64) {
        let Some(watch) = self.all.get_mut(&handle) else { return };
        watch.is_cancelling = false;
        if let Some(id) = watch.request.take() {
            self.by_request.remove(&id);
        }
    }

    /// Creates a watch again whose request has ended, unless it is still paused.
    fn restart(&mut self, handle: u64) -> Option<Waker> {
        self.forget(handle);
        self.create(handle);
        None
    }

    fn receive(&mut self, handle: u64, revision: Revision, reply: WatchReply) -> Option<Waker> {
        let watch = self.all.get_mut(&handle)?;
        match reply {
            WatchReply::Events { events, continues } => {
                self.has_accepted = true;
                self.has_advanced = true;

                let waker = watch.waker.take();
                let took_all_events = watch.receive(events);
                if took_all_events && !continues {
                    watch.complete(revision);
                }

                if watch.is_paused {
                    self.request_cancellation(handle);
                }
                if !took_all_events {
                    // The full watch has dropped events, so later responses would leave a gap.
                    self.forget(handle);
                }
                waker
            }
            WatchReply::Progress => {
                self.has_advanced |= watch.complete(revision);
                // Wake only a reader that has asked for progress: there may be thousands of others.
                if mem::take(&mut watch.wants_progress) { watch.waker.take() } else { None }
            }
            // This usually confirms the cancellation. Any other cause recurs with the next request.
            WatchReply::Ended(_) if watch.is_cancelling => self.restart(handle),
            WatchReply::Ended(WatchEnd::Compacted { compacted }) => {
                let error = watch.compacted(compacted);
                self.end(handle, error)
            }
            // The user of a certificate also gets a new identity with a new connection.
            WatchReply::Ended(WatchEnd::Failed(error)) => self.fail(handle, error, Login::Possible),
            WatchReply::Ended(_) => self.fail(handle, RpcError::ShuttingDown, Login::Possible),
            // `Created`, and what later versions add.
            _ => {
                self.has_accepted = true;
                None
            }
        }
    }

    /// Ends a watch, unless another connection may serve it.
    fn fail(&mut self, handle: u64, error: RpcError, login: Login) -> Option<Waker> {
        if error.is_temporary() || (error.needs_login() && login == Login::Possible) {
            self.link_error = Some(error);
            return None;
        }
        self.end(handle, error.into())
    }

    fn end(&mut self, handle: u64, error: Error) -> Option<Waker> {
        let watch = self.all.get_mut(&handle).filter(|watch| watch.end.is_none())?;
        watch.end = Some(error);
        self.active -= 1;

        if let Some(id) = watch.request.take() {
            self.by_request.remove(&id);
        }
        watch.waker.take()
    }
}

impl From<OpenError> for Departure {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Connection(ConnectionError::Refused(error)) if !error.is_temporary() => {
                Self::Rejected(Error::Server(error))
            }
            OpenError::Connection(
                error @ (ConnectionError::Refused(_) | ConnectionError::Waiting(_)),
            ) => Self::Failed(error.to_string()),
            OpenError::Connection(error) => Self::Unreachable(error.to_string()),
            OpenError::Mismatch(why) if why.is_foreign() => Self::Rejected(why.into_permanent()),
            OpenError::Mismatch(why) => Self::Failed(why.to_string()),
        }
    }
}
