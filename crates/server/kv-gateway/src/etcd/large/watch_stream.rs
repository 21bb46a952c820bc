//! [`WatchStream`]: the watches of one client at the node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_proto::{Caller, RpcError, Watch};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::calls::Calls;
use crate::node::Node;
use crate::watches::{WatchCall, WatchSender, WatchUpdate};

/// The number of the next stream. The numbers are unique in the process, so that several gateways
/// can share a node.
static NEXT_STREAM: AtomicU64 = AtomicU64::new(0);

/// The watches of one client. All of them end when this is dropped.
#[derive(Debug)]
pub(crate) struct WatchStream<N: Node> {
    node: Arc<N>,
    caller: Caller,
    id: u64,
    sender: WatchSender,
    /// Boxed, because a channel reserves space for 32 items, and there are thousands of streams.
    responses: UnboundedReceiver<Box<WatchUpdate>>,
}

impl<N: Node> WatchStream<N> {
    pub(crate) fn new(calls: &Calls<N>) -> Self {
        let (sender, responses) = unbounded_channel();
        let id = NEXT_STREAM.fetch_add(1, Ordering::Relaxed);
        Self {
            node: Arc::clone(calls.node()),
            caller: calls.caller,
            id,
            sender: WatchSender(sender),
            responses,
        }
    }

    /// Begins a watch under a number that no other watch of this stream has.
    pub(crate) fn create(&self, id: u64, watch: Watch) -> Result<(), RpcError> {
        self.node.watch(
            self.caller,
            self.id,
            WatchCall::Create { id, watch, responses: self.sender.clone() },
        )
    }

    pub(crate) fn request_progress(&self, id: u64) {
        _ = self.node.watch(self.caller, self.id, WatchCall::Progress(id));
    }

    /// Ends a watch. Its last response says so.
    pub(crate) fn cancel(&self, id: u64) {
        _ = self.node.watch(self.caller, self.id, WatchCall::Cancel(id));
    }

    /// Waits for the next response to any of the watches. Loses none if it is cancelled.
    pub(crate) async fn next(&mut self) -> WatchUpdate {
        match self.responses.recv().await {
            Some(response) => *response,
            // The channel never closes, because the stream holds a sender itself.
            None => std::future::pending().await,
        }
    }
}

impl<N: Node> Drop for WatchStream<N> {
    fn drop(&mut self) {
        _ = self.node.watch(self.caller, self.id, WatchCall::Close);
    }
}
