//! The messages between the gateway and the node's watch hub.
//!
//! The node never waits for a client. It holds back events as long as the client has not taken
//! enough of the earlier ones, and reads them from its files later. So the queue of a stream needs
//! no bound of its own, as long as each [`WatchUpdate`] lives until its client has it.

pub use kv_node::watches::WatchUpdate;
use kv_proto::Watch;
use tokio::sync::mpsc::UnboundedSender;

/// What a client wants from the [`Node`](crate::Node) about one of its watches.
#[derive(Debug)]
pub enum WatchCall {
    /// Begins a watch. Its first response is `Created`, unless the watch is rejected, and its last
    /// one is `Ended`. The node must reject an id that another watch of the stream has.
    Create {
        /// The client's number for the watch.
        id: u64,
        /// The keys, and which of their changes are reported.
        watch: Watch,
        responses: WatchSender,
    },
    /// Asks for `Progress` as soon as the watch with this number has reported
    /// everything up to the current revision.
    Progress(u64),
    /// Ends the watch with this number. Has no effect if there is none.
    Cancel(u64),
    /// Ends all watches of the stream, without a response.
    Close,
}

/// A guard that counts a response as unfetched. It is dropped when the client has the response.
pub type Unfetched = Option<Box<dyn Send>>;

/// Takes the responses to the watches of one stream, from any thread.
#[derive(Clone, Debug)]
pub struct WatchSender(pub(crate) UnboundedSender<Box<WatchUpdate>>);

impl WatchSender {
    /// Sends a response. The client may have left.
    pub fn send(&self, response: WatchUpdate) {
        let _ = self.0.send(Box::new(response));
    }

    /// Returns true if the client has left.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}
