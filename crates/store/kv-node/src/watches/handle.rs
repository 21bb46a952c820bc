//! [`Watches`]: how the other threads reach the watches.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_channel::{Receiver, SendError, Sender, bounded};
use kv_proto::{ClusterSettings, Header, Principal, RpcError, Source, Watch, WatchEnd};
use kv_report::WatchReport;
use kv_report::activity::ActivityReport;
use kv_store::{ChangeSearch, Changes, Feed, FeedError, Store};

use super::excerpt::Excerpt;
use super::scan::{Batch, ScanId};
use super::shared_event::SharedReply;
use super::window::Unfetched;

/// The owner of watches: a native connection, or a stream of etcd's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientId {
    Connection(u64),
    Stream(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchCall {
    /// Begins a watch. The first reply is [`SharedReply::Created`], unless the watch is rejected;
    /// the last one is [`SharedReply::Ended`]. It ends if the principal loses the right to it.
    Create(Watch, Principal, Source),
    Progress,
    /// Ends the watch. Has no effect if there is none.
    Cancel,
}

/// A response of a watch, on its way to the client.
#[derive(Debug)]
pub struct WatchUpdate {
    /// The client's number for the watch.
    pub id: u64,
    /// Origin of the reply, and the revision up to which the watch has reported all changes.
    pub header: Header,
    pub reply: SharedReply,
    /// For a stream: the revision that begins in this reply, if it continues in later ones or the
    /// reply is [paced](Unfetched::take_charge).
    pub excerpt: Option<Box<Excerpt>>,
    /// Must be dropped when the client has the reply.
    pub unfetched: Unfetched,
}

/// Takes the replies for one client. Must not block.
pub type Outlet = Box<dyn Fn(WatchUpdate) + Send>;

/// A handle that sends messages to the hub.
#[derive(Clone, Debug)]
pub struct Watches {
    pub(super) messages: handoff::Sender<Message>,
    pub(super) signal: Arc<Signal>,
}

/// What the hub and other threads tell each other without a message.
#[derive(Debug, Default)]
pub(super) struct Signal {
    is_watched: AtomicBool,
    /// Whether the hub has been notified of new entries, and has not read them yet.
    is_woken: AtomicBool,
    /// The term of the last applied entry.
    term: AtomicU64,
    /// The statistics of the hub after its last step.
    report: Mutex<WatchReport>,
    /// The statistics that other threads count.
    encodings: Arc<AtomicU64>,
    previous_pairs: AtomicU64,
}

pub(super) enum Message {
    Call {
        client: ClientId,
        id: u64,
        call: WatchCall,
        outlet: Outlet,
    },
    Close(ClientId),
    /// The client has fetched replies and has space for more.
    HasSpace(ClientId),
    /// The state is complete, so watches may begin.
    Open,
    Applied,
    /// The store was replaced by a snapshot.
    Replaced(Feed),
    /// A slice of the search for a scan has run. `None` if the node could not run it.
    Searched(ScanId, Option<ChangeSearch>),
    /// A history reader has read changes for a scan.
    Read(ScanId, Result<Changes, FeedError>),
    /// The history readers have loaded the previous pairs.
    Completed(ScanId, Batch),
    /// The node must not respond from its state, or with `None` may do so again.
    RejectAll(Option<RpcError>),
    Settings(ClusterSettings),
    /// Asks who watches what.
    Census(Sender<ActivityReport>),
    Stop,
}

impl Watches {
    /// Returns a handle that rejects every watch, for a store without a file.
    pub fn none() -> Self {
        Self { messages: handoff::unbounded().0, signal: Arc::default() }
    }

    /// Executes a call about the watch that has the number `id` at this client. Replies go to
    /// `outlet`, or to that of an earlier call of the same client.
    pub fn call(&self, client: ClientId, id: u64, call: WatchCall, outlet: Outlet) {
        let message = Message::Call { client, id, call, outlet };
        if let Err(SendError(message)) = self.messages.send(message) {
            reject(message, &RpcError::ShuttingDown);
        }
    }

    /// Ends all watches of a client, without a reply.
    pub fn close(&self, client: ClientId) {
        self.send(Message::Close(client));
    }

    pub fn report(&self) -> WatchReport {
        WatchReport {
            encodings: self.signal.encodings.load(Ordering::Relaxed),
            previous_pairs: self.signal.previous_pairs.load(Ordering::Relaxed),
            ..*self.signal.report.lock().unwrap_or_else(PoisonError::into_inner)
        }
    }

    /// Asks the hub for its watches, or for a sample of them if they are many.
    pub fn census(&self) -> Receiver<ActivityReport> {
        let (sender, census) = bounded(1);
        self.send(Message::Census(sender));
        census
    }

    /// Must be called when the store has become complete.
    pub(crate) fn open(&self) {
        self.send(Message::Open);
    }

    /// Must be called after entries were applied, the last of them in this term. May run a
    /// [short step](super::WatchRunner::is_step_short) of the hub.
    pub fn applied(&self, term: u64) {
        if self.signal.applied(term) {
            let _ = self.messages.send_and_run(Message::Applied);
        }
    }

    /// Must be called after the store was replaced by that of a snapshot.
    pub fn replaced(&self, store: &Store) {
        if let Some(feed) = store.feed() {
            self.send(Message::Replaced(feed));
        }
    }

    /// Follows the limits in these settings from now on. Existing watches stay.
    pub(crate) fn follow(&self, settings: ClusterSettings) {
        self.send(Message::Settings(settings));
    }

    /// Ends all watches with this error, and rejects new ones. `None` allows them again.
    pub fn reject_all(&self, why: Option<RpcError>) {
        self.send(Message::RejectAll(why));
    }

    /// Ends all watches because the server is stopping, so that their clients go to other nodes.
    pub fn end_all(&self) {
        self.send(Message::Stop);
    }

    fn send(&self, message: Message) {
        // An error means that all watches have ended.
        let _ = self.messages.send(message);
    }
}

/// Rejects a message that does not reach the hub.
pub(super) fn reject(message: Message, why: &RpcError) {
    if let Message::Call { id, call: WatchCall::Create(..), outlet, .. } = message {
        let reply = SharedReply::Ended(WatchEnd::Failed(why.clone()));
        outlet(WatchUpdate {
            id,
            header: Header::default(),
            reply,
            excerpt: None,
            unfetched: Unfetched::none(),
        });
    }
}

impl Signal {
    pub(super) fn set_watched(&self, is_watched: bool) {
        self.is_watched.store(is_watched, Ordering::Release);
    }

    /// Notes that entries up to this term were applied. Returns whether the hub must be woken.
    pub(super) fn applied(&self, term: u64) -> bool {
        self.term.fetch_max(term, Ordering::Relaxed);
        self.is_watched.load(Ordering::Acquire) && !self.is_woken.swap(true, Ordering::AcqRel)
    }

    /// Called before the hub looks for new entries: later ones wake it again.
    pub(super) fn begin(&self) {
        self.is_woken.swap(false, Ordering::AcqRel);
    }

    pub(super) fn publish(&self, report: WatchReport) {
        *self.report.lock().unwrap_or_else(PoisonError::into_inner) = report;
    }

    pub(super) fn encodings(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.encodings)
    }

    pub(super) fn count_previous_pairs(&self, count: u64) {
        self.previous_pairs.fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Call { .. } => "Call",
            Self::Close(_) => "Close",
            Self::HasSpace(_) => "HasSpace",
            Self::Open => "Open",
            Self::Applied => "Applied",
            Self::Replaced(_) => "Replaced",
            Self::Searched(..) => "Searched",
            Self::Read(..) => "Read",
            Self::Completed(..) => "Completed",
            Self::RejectAll(_) => "RejectAll",
            Self::Settings(_) => "Settings",
            Self::Census(_) => "Census",
            Self::Stop => "Stop",
        })
    }
}
