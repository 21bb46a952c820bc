//! Watches that survive reconnects and failovers.
//!
//! 1. A watch knows the revision up to which it has everything, and continues after it at another
//!    node. Of a revision that came in part, it knows the number of changes, and skips these.
//! 2. A watch that does not advance for a while asks its node for a linearizable read. A node that
//!    is cut off from the others fails it, and the watch goes to another one.
//! 3. A watch passes over nodes of an earlier release or of another cluster. It ends if all nodes
//!    are like that, for example after a backup was restored.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use kv_proto::{
    Event, EventKind, Range, Revision, Rpc, RpcError, RpcReply, RpcResponse, Watch, WatchEnd,
    WatchReply,
};
use log::debug;
use pacing::Backoff;

use crate::client::ATTEMPT_PARTS;
use crate::config::Config;
use crate::connection::{Connection, ConnectionError, Connector};
use crate::deadline::Deadline;
use crate::endpoints::{Endpoints, MEMBERS_INTERVAL};
use crate::error::Error;
use crate::kv::Kv;
use crate::pin::{Mismatch, OpenError};
use crate::version::expect_version;

/// After this time without news, the watch checks that its node is in contact with the others.
const SILENCE: Duration = Duration::from_secs(5);

/// How long to wait for the progress of a watch before asking again: a node that is behind the
/// others has reported everything too early.
const PROGRESS_WAIT: Duration = Duration::from_millis(100);

/// Pause before the second attempt to connect. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// An iterator that yields each change to the watched keys exactly once, in revision order.
///
/// [`next`](Iterator::next) blocks until the next event, and keeps retrying while no node is
/// reachable. An error ends the watch. The usual one is [`kv_proto::RpcError::Compacted`]: events
/// were discarded before they could be delivered. Read the keys again and start a new watch.
#[derive(Debug)]
pub struct Watcher {
    watch: Watch,
    endpoints: Endpoints,
    connector: Connector,
    timeout: Duration,
    place: Place,
    events: VecDeque<Event>,
    connection: Option<OpenWatch>,
    backoff: Backoff,
    /// Number of nodes in a row that have refused the watch for good.
    refusals: usize,
    has_ended: bool,
}

/// The point up to which a watch has received everything.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// The first revision that is not complete.
    next: Revision,
    /// Number of changes of that revision that have arrived.
    received: usize,
}

/// A connection on which the watch exists.
#[derive(Debug)]
struct OpenWatch {
    connection: Connection,
    id: u64,
    /// When the node last showed that it follows the others, or the check was sent. A node that is
    /// cut off still reports its status and its old progress, so these do not count.
    heard: Instant,
    members_asked: Instant,
    /// The check that waits for an answer.
    check: Option<u64>,
    /// Number of changes that arrive again, because their revision came only in part.
    repeated: usize,
}

impl Kv {
    /// Watches keys for changes, starting now or at a given revision.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use kv_client::kv_proto::{Revision, Watch};
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// # kv.put("config/colour", "green")?;
    /// # let watch = Watch::prefix(b"config/").from_revision(Revision::new(1));
    /// # stringify! {
    /// let watch = Watch::prefix(b"config/");
    /// # };
    /// for event in kv.watch(watch)? {
    ///     println!("{:?}", event?.kv);
    /// #   break;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn watch(&self, watch: Watch) -> Result<Watcher, Error> {
        Watcher::start(self, watch)
    }

    /// Yields the existing keys as put events, followed by every later change.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn follow(
        &self,
        watch: Watch,
    ) -> Result<impl Iterator<Item = Result<Event, Error>> + use<>, Error> {
        let revision = self.revision()?;
        let mut range = Range::new(watch.key.clone(), watch.range_end.clone());
        range.options.revision = Some(revision);
        let present = self.pairs(range).map(|pair| Ok(Event::new(EventKind::Put, pair?, None)));
        Ok(present.chain(self.watch(watch.from_revision(revision.next()))?))
    }

    /// Returns the events that a watch would yield up to the current revision.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn changes(&self, watch: Watch) -> Result<Changes, Error> {
        let last = self.revision()?;
        Ok(Changes { watcher: Watcher::start(self, watch)?, last })
    }
}

impl Watcher {
    fn start(kv: &Kv, mut watch: Watch) -> Result<Self, Error> {
        // The read makes sure that the watch begins after every change that is known to anyone, and
        // the client learns the addresses of all nodes from it.
        let current = kv.revision()?;
        watch.options.progress = true;
        let next = watch.options.from.unwrap_or(current.next());
        let (endpoints, connector) = kv.with(|it| (it.endpoints().clone(), it.connector.clone()));
        Ok(Self {
            watch,
            endpoints,
            connector,
            timeout: kv.options().timeout,
            place: Place { next, received: 0 },
            events: VecDeque::new(),
            connection: None,
            backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE),
            refusals: 0,
            has_ended: false,
        })
    }

    /// Returns the revision at which a new watch resumes once all received events are handled.
    pub fn next_revision(&self) -> Revision {
        self.events.front().map_or(self.place.next, |event| event.kv.mod_revision)
    }

    /// Returns whether the watch has ended with an error.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Waits up to `timeout` for the next event. Returns `None` on timeout.
    ///
    /// # Errors
    ///
    /// Same as the iterator. An error ends the watch.
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Event>, Error> {
        let deadline = Deadline::after(timeout);
        while self.events.is_empty() && !self.has_ended && deadline.remaining().is_some() {
            if let Err(error) = self.advance(&deadline) {
                self.has_ended = true;
                return Err(error);
            }
        }
        Ok(self.events.pop_front())
    }

    /// Asks the server how far it has reported. An error shows when the answer is received.
    fn ask_for_progress(&mut self) {
        let timeout = self.timeout;
        if self.connection.is_none() {
            self.connection = self.connect().ok();
        }
        if let Some(open) = &mut self.connection {
            let _ = open.ask_for_progress(timeout);
        }
    }

    /// Receives one answer, or makes one attempt to connect.
    fn advance(&mut self, deadline: &Deadline) -> Result<(), Error> {
        let mut open = match self.connection.take() {
            Some(open) => open,
            None => match self.connect() {
                Ok(open) => open,
                Err(error) => return self.lose(&error, deadline),
            },
        };
        if let Err(error) = open.ask_for_members_if_due(&self.connector.config, self.timeout) {
            return self.lose(&error, deadline);
        }
        let left = deadline.remaining().unwrap_or_default();
        let until_check = SILENCE.saturating_sub(open.heard.elapsed());
        let response = match open.connection.next_response(&Deadline::after(left.min(until_check)))
        {
            Ok(response) => response,
            Err(ConnectionError::TimedOut) if open.heard.elapsed() < SILENCE => {
                self.connection = Some(open);
                return Ok(());
            }
            Err(ConnectionError::TimedOut) if open.check.is_none() => {
                return match open.begin_check(self.timeout) {
                    Ok(()) => {
                        self.connection = Some(open);
                        Ok(())
                    }
                    Err(error) => self.lose(&error, deadline),
                };
            }
            Err(error) => return self.lose(&error, deadline),
        };
        self.refusals = 0;
        match &response {
            RpcResponse::Done { reply: RpcReply::Status(status), .. } => {
                self.endpoints.learn_members(status);
            }
            RpcResponse::Done { reply, .. } => self.connector.config.note_renewal(reply),
            _ => {}
        }
        match response {
            RpcResponse::Done { id, header, reply: RpcReply::Watch(reply) } if id == open.id => {
                if let Some(end) = self.receive(&mut open, header.revision, reply)? {
                    return self.lose(&ConnectionError::Lost(format!("{end:?}")), deadline);
                }
                self.backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
                self.connection = Some(open);
                Ok(())
            }
            RpcResponse::Failed { id, error } if id == open.id && !error.is_temporary() => {
                Err(error.into())
            }
            // A user may not read the key of the check. The denial took a quorum all the same.
            RpcResponse::Failed { id, error } if open.check == Some(id) && error.is_denial() => {
                (open.check, open.heard) = (None, Instant::now());
                self.connection = Some(open);
                Ok(())
            }
            RpcResponse::Failed { error, .. } | RpcResponse::Closing { error } => {
                self.lose(&error.into(), deadline)
            }
            answer => {
                if open.check.take_if(|check| answer.id() == Some(*check)).is_some() {
                    open.heard = Instant::now();
                }
                self.connection = Some(open);
                Ok(())
            }
        }
    }

    /// Takes an answer. Returns the reason if the watch must go on at another node.
    fn receive(
        &mut self,
        open: &mut OpenWatch,
        revision: Revision,
        reply: WatchReply,
    ) -> Result<Option<WatchEnd>, Error> {
        match reply {
            WatchReply::Events { events, continues } => {
                open.heard = Instant::now();
                for event in events {
                    self.take(open, event);
                }
                if !continues {
                    self.complete(revision);
                }
            }
            WatchReply::Progress if revision >= self.place.next => {
                open.heard = Instant::now();
                self.complete(revision);
            }
            WatchReply::Ended(WatchEnd::Compacted { compacted }) => {
                let asked = self.place.next;
                return Err(Error::Server(kv_proto::Error::Compacted { asked, compacted }));
            }
            // A new connection logs in again.
            WatchReply::Ended(WatchEnd::Failed(error))
                if !error.is_temporary() && !RpcError::from(error.clone()).needs_login() =>
            {
                return Err(Error::Server(error));
            }
            WatchReply::Ended(why) => return Ok(Some(why)),
            // `Created`, old progress, and what later versions add.
            _ => {}
        }
        Ok(None)
    }

    fn take(&mut self, open: &mut OpenWatch, event: Event) {
        let revision = event.kv.mod_revision;
        if revision < self.place.next {
            return;
        }
        if revision > self.place.next {
            self.place = Place { next: revision, received: 0 };
            open.repeated = 0;
        }
        if open.repeated > 0 {
            open.repeated -= 1;
            return;
        }
        self.place.received += 1;
        self.events.push_back(event);
    }

    /// Records that everything up to this revision has arrived.
    fn complete(&mut self, revision: Revision) {
        if revision >= self.place.next {
            self.place = Place { next: revision.next(), received: 0 };
        }
    }

    /// Creates the watch at the current endpoint.
    fn connect(&self) -> Result<OpenWatch, ConnectionError> {
        let deadline = Deadline::after(self.timeout).part(ATTEMPT_PARTS);
        let opened = self.connector.open_pinned(self.endpoints.current(), &deadline);
        let mut connection = opened.map_err(|error| match error {
            OpenError::Connection(error) => error,
            // It may be catching up.
            OpenError::Mismatch(why @ Mismatch::NoTimeline) => {
                ConnectionError::Lost(why.to_string())
            }
            OpenError::Mismatch(_) => {
                let reason = "the node belongs to another cluster, perhaps a restored one: read \
                              the keys again with a new client";
                RpcError::invalid(reason).into()
            }
        })?;
        let welcome = connection.welcome();
        let call = Rpc::Watch(self.watch.clone().from_revision(self.place.next));
        expect_version(&call, welcome.version)?;
        let id = connection.queue(call, &deadline)?;
        connection.flush(&deadline)?;
        Ok(OpenWatch {
            connection,
            id,
            heard: Instant::now(),
            members_asked: Instant::now(),
            check: None,
            repeated: self.place.received,
        })
    }

    /// Goes to the next node, after a pause that ends with the deadline.
    fn lose(&mut self, error: &ConnectionError, deadline: &Deadline) -> Result<(), Error> {
        match error {
            ConnectionError::Refused(error) if !error.is_temporary() => {
                self.refusals += 1;
                if self.refusals >= self.endpoints.all().len() {
                    return Err(Error::Server(error.clone()));
                }
            }
            _ => self.refusals = 0,
        }
        let address = self.endpoints.current();
        debug!("the watch at {address} failed, resuming on another node: {error}");
        self.endpoints.advance();
        let left = deadline.remaining().unwrap_or_default();
        thread::sleep(self.backoff.next_wait().min(left));
        Ok(())
    }
}

/// An iterator over the changes to some keys, in order, up to a revision or the first error.
#[derive(Debug)]
pub struct Changes {
    watcher: Watcher,
    last: Revision,
}

impl Iterator for Changes {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.watcher.has_ended && self.watcher.next_revision() <= self.last {
            if self.watcher.events.is_empty() {
                // The server tells when it has reported everything.
                self.watcher.ask_for_progress();
            }
            match self.watcher.next_within(PROGRESS_WAIT) {
                Ok(Some(event)) => {
                    return (event.kv.mod_revision <= self.last).then_some(Ok(event));
                }
                Ok(None) => {}
                Err(error) => return Some(Err(error)),
            }
        }
        None
    }
}

impl OpenWatch {
    fn ask_for_members_if_due(
        &mut self,
        config: &Config,
        timeout: Duration,
    ) -> Result<(), ConnectionError> {
        if self.members_asked.elapsed() < MEMBERS_INTERVAL {
            return Ok(());
        }
        self.members_asked = Instant::now();
        let deadline = Deadline::after(timeout);
        for call in [Rpc::Status].into_iter().chain(config.renewal()) {
            self.connection.queue(call, &deadline)?;
        }
        self.connection.flush(&deadline)
    }

    fn ask_for_progress(&mut self, timeout: Duration) -> Result<(), ConnectionError> {
        let deadline = Deadline::after(timeout);
        self.connection.queue_as(self.id, Rpc::WatchProgress, &deadline)?;
        self.connection.flush(&deadline)
    }

    /// Asks the node for a read that only a node in contact with the leader can answer.
    fn begin_check(&mut self, timeout: Duration) -> Result<(), ConnectionError> {
        let deadline = Deadline::after(timeout);
        let mut range = Range::key(*b"\0");
        range.options.count_only = true;
        self.check = Some(self.connection.queue(Rpc::Range(range), &deadline)?);
        self.heard = Instant::now();
        self.connection.flush(&deadline)
    }
}

impl Iterator for Watcher {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_ended {
            match self.next_within(Duration::MAX) {
                Ok(Some(event)) => return Some(Ok(event)),
                Ok(None) => {}
                Err(error) => return Some(Err(error)),
            }
        }
        None
    }
}
