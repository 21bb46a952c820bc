//! The messages between the gateway and the node's watch hub.
//!
//! The node never waits for a client. It holds back events as long as the client has not taken
//! enough of the earlier ones, and reads them from its files later. So the queue of a stream needs
//! no bound of its own, as long as each [`WatchAnswer`] lives until its client has it.

use std::fmt;

use kv_node::watches::SharedReply;
use kv_proto::{Header, Watch};
use tokio::sync::mpsc::UnboundedSender;

/// What a client wants from the [`Node`](crate::Node) about one of its watches.
#[derive(Debug)]
pub enum WatchCall {
    /// Begins a watch, whose answers go to `answers`. The first one is [`SharedReply::Created`],
    /// unless the watch is refused. The last one is [`SharedReply::Ended`]. The node must refuse an
    /// id that another watch of the stream has.
    Create {
        /// The client's number for the watch.
        id: u64,
        /// The keys, and which of their changes are reported.
        watch: Watch,
        answers: WatchSender,
    },
    /// Asks for [`SharedReply::Progress`] as soon as the watch with this number has reported
    /// everything up to the current revision.
    Progress(u64),
    /// Ends the watch with this number. Has no effect if there is none.
    Cancel(u64),
    /// Ends all watches of the stream, without an answer.
    Close,
}

/// One answer to a watch.
///
/// Keep it until the client has taken it: as long as it exists, its events count as not fetched. A
/// stream with too many of them gets no more.
pub struct WatchAnswer {
    /// The client's number for the watch.
    pub id: u64,
    /// Origin of the answer, and the revision up to which the watch has reported all changes.
    pub header: Header,
    pub reply: SharedReply,
    /// Tells the node that the client has the answer.
    pub(crate) unfetched: Unfetched,
}

/// Is dropped when a client has taken an answer.
pub type Unfetched = Option<Box<dyn Send>>;

/// Takes the answers to the watches of one stream, from any thread.
#[derive(Clone, Debug)]
pub struct WatchSender(pub(crate) UnboundedSender<Box<WatchAnswer>>);

impl WatchAnswer {
    /// Creates an answer. `unfetched` is dropped with it.
    pub fn new(id: u64, header: Header, reply: SharedReply, unfetched: Unfetched) -> Self {
        Self { id, header, reply, unfetched }
    }
}

impl fmt::Debug for WatchAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, header, reply, unfetched: _ } = self;
        f.debug_struct("WatchAnswer")
            .field("id", id)
            .field("header", header)
            .field("reply", reply)
            .finish_non_exhaustive()
    }
}

impl WatchSender {
    /// Sends an answer. The client may have left.
    pub fn send(&self, answer: WatchAnswer) {
        let _ = self.0.send(Box::new(answer));
    }

    /// Returns true if the client has left.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}
