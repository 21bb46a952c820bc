//! [`Dispatcher`]: passes requests to the node's event loop, and responses to waiting callers.
//!
//! Requests that arrive together are submitted as one batch, and responses return in batches too.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_proto::{Caller, Rpc, RpcError, RpcRequest, RpcResponse, RpcResult};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::node::Node;

/// The maximum number of requests in flight at the node. Further ones wait.
const MAX_REQUESTS: usize = 16 << 10;

/// A batch of responses from the node.
pub(crate) struct Responses {
    pub(crate) responses: Vec<RpcResponse>,
    /// The node's memory reservation, which is released when the batch has been delivered.
    pub(crate) held: Box<dyn Send>,
}

impl fmt::Debug for Responses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.responses.fmt(f)
    }
}

pub(crate) struct Dispatcher<N: Node> {
    pub(crate) node: Arc<N>,
    state: Mutex<State<N::Request>>,
    has_queued: Notify,
    permits: Semaphore,
}

struct State<R> {
    next_id: u64,
    waiting: HashMap<u64, oneshot::Sender<RpcResult>>,
    /// The next batch.
    queued: Vec<R>,
}

impl<N: Node> Dispatcher<N> {
    pub(crate) fn new(node: Arc<N>) -> Self {
        let state = Mutex::new(State { next_id: 0, waiting: HashMap::new(), queued: Vec::new() });
        Self { node, state, has_queued: Notify::new(), permits: Semaphore::new(MAX_REQUESTS) }
    }

    /// Sends one request to this node.
    pub(crate) async fn send(&self, caller: Caller, call: Rpc<'_>, timeout: Duration) -> RpcResult {
        let permit = self.permits.acquire().await.map_err(|_| RpcError::ShuttingDown)?;
        let timeout_millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let (sender, result) = oneshot::channel();
        {
            let mut state = self.state();
            let id = state.next_id;
            let request = self.node.admit(caller, RpcRequest::new(id, timeout_millis, call))?;
            // The response returns the permit: the node executes the request even if its client
            // disconnects.
            permit.forget();
            state.next_id += 1;
            state.waiting.insert(id, sender);
            state.queued.push(request);
            if state.queued.len() == 1 {
                self.has_queued.notify_one();
            }
        }
        result.await.unwrap_or(Err(RpcError::ShuttingDown))
    }

    /// Submits batches forever. The runtime polls this task after those that were ready before it,
    /// so a batch has the requests of all of them.
    pub(crate) async fn submit(&self) {
        loop {
            self.has_queued.notified().await;
            let queued = std::mem::take(&mut self.state().queued);
            self.node.submit(queued);
        }
    }

    /// Dispatches responses to waiting callers.
    pub(crate) async fn deliver(&self, mut batches: UnboundedReceiver<Responses>) {
        while let Some(Responses { responses, held }) = batches.recv().await {
            let mut state = self.state();
            for response in responses {
                if let Some(waiting) = response.id().and_then(|id| state.waiting.remove(&id)) {
                    self.permits.add_permits(1);
                    // The client may have disconnected.
                    let _ = waiting.send(response.into_result());
                }
            }
            // This task runs after those that were just woken, which count large responses again.
            tokio::spawn(async move { drop(held) });
        }
    }

    fn state(&self) -> MutexGuard<'_, State<N::Request>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
