//! [`Relay`]: lets other threads of the node use the gateway's forwarding to the leader.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kv_proto::{Caller, RpcError, RpcRequest, RpcResult};
use tokio::sync::mpsc::error::SendError;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::calls::Calls;
use crate::lane::{Lane, Lanes};
use crate::node::Node;

/// The maximum memory of all requests in flight. Further ones are rejected as busy.
const MAX_BYTES: usize = 64 << 20;

/// The same for lease renewals.
const MAX_RENEWAL_BYTES: usize = 8 << 20;

/// The memory of a request besides its body: an estimate.
const REQUEST_BYTES: usize = 2 << 10;

/// Executes requests of the native protocol on this node, or on the leader if they need one.
#[derive(Clone, Debug)]
pub struct Relay {
    // The queue needs no bound: its requests hold permits.
    queue: UnboundedSender<Relayed>,
    memory: Lanes<Arc<Semaphore>>,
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
        let ordinary = Arc::new(Semaphore::new(MAX_BYTES));
        let renewals = Arc::new(Semaphore::new(MAX_RENEWAL_BYTES));
        (Self { queue, memory: Lanes { ordinary, renewals } }, requests)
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
        let lane = RpcRequest::decode(&body).map_or(Lane::Ordinary, |it| Lane::of(&it.call));
        let bytes = u32::try_from(body.len() + REQUEST_BYTES).unwrap_or(u32::MAX);
        let Ok(memory) = Arc::clone(self.memory.get(lane)).try_acquire_many_owned(bytes) else {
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

#[cfg(test)]
mod tests {
    use kv_proto::{HEADER_BYTES, LeaseCommand, Rpc, Write};

    use super::*;

    #[test]
    fn a_renewal_is_accepted_while_other_requests_have_all_memory() {
        let (relay, queue) = Relay::new();
        let is_accepted = |call: Rpc<'_>| {
            let mut frame = Vec::new();
            RpcRequest::new(0, 0, call).write(&mut frame).unwrap();
            let before = queue.len();
            relay.send(Caller::Local, frame.split_off(HEADER_BYTES), Duration::ZERO, drop);
            queue.len() > before
        };
        while is_accepted(Rpc::Time) {}

        let mut renewal = Vec::new();
        Write::Lease(LeaseCommand::Renew { ids: Vec::new() }).encode(&mut renewal).unwrap();
        assert!(is_accepted(Rpc::Write(&renewal)));

        // Their own memory is limited too.
        assert!((0..MAX_BYTES).any(|_| !is_accepted(Rpc::Write(&renewal))));
    }
}
