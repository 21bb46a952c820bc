//! [`Relay`]: lets other threads of the node use the gateway's forwarding to the leader.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kv_proto::{Caller, RpcError, RpcRequest, RpcResult};
use tokio::sync::mpsc::error::SendError;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::calls::Calls;
use crate::node::Node;

/// The maximum memory of all requests in flight. Further ones are rejected as busy.
const MAX_BYTES: usize = 64 << 20;

/// The memory of a request besides its body: an estimate.
const REQUEST_BYTES: usize = 2 << 10;

/// Executes requests of the native protocol on this node, or on the leader if they need one.
#[derive(Clone, Debug)]
pub struct Relay {
    // The queue needs no bound: its requests hold permits.
    queue: UnboundedSender<Relayed>,
    memory: Arc<Semaphore>,
}

/// A request on its way to the gateway.
pub(crate) struct Relayed {
    caller: Caller,
    body: Vec<u8>,
    timeout: Duration,
    respond: Box<dyn FnOnce(RpcResult) + Send>,
    memory: OwnedSemaphorePermit,
}

impl Relay {
    pub(crate) fn new() -> (Self, UnboundedReceiver<Relayed>) {
        let (queue, requests) = unbounded_channel();
        (Self { queue, memory: Arc::new(Semaphore::new(MAX_BYTES)) }, requests)
    }

    /// Makes one attempt with the request in `body`; retries are up to the caller. `respond` gets
    /// the result and must not block. It is dropped if the gateway stops in the meantime.
    pub fn send(
        &self,
        caller: Caller,
        body: Vec<u8>,
        timeout: Duration,
        respond: impl FnOnce(RpcResult) + Send + 'static,
    ) {
        let bytes = u32::try_from(body.len() + REQUEST_BYTES).unwrap_or(u32::MAX);
        let Ok(memory) = Arc::clone(&self.memory).try_acquire_many_owned(bytes) else {
            return respond(Err(RpcError::Busy));
        };

        let request = Relayed { caller, body, timeout, respond: Box::new(respond), memory };
        if let Err(SendError(request)) = self.queue.send(request) {
            (request.respond)(Err(RpcError::ShuttingDown));
        }
    }
}

/// Executes each relayed request in a task of its own.
pub(crate) async fn serve<N: Node>(mut requests: UnboundedReceiver<Relayed>, calls: Calls<N>) {
    while let Some(Relayed { caller, body, timeout, respond, memory }) = requests.recv().await {
        let calls = calls.for_caller(caller);
        tokio::spawn(async move {
            let result = match RpcRequest::decode(&body) {
                Ok(request) => calls.call_once(&request.call, timeout).await,
                Err(error) => Err(error),
            };
            respond(result);
            drop(memory);
        });
    }
}

impl fmt::Debug for Relayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relayed").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
