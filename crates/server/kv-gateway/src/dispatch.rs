//! [`Dispatcher`]: passes requests to the node's event loop, and responses to waiting callers.
//!
//! Requests that arrive together are submitted as one batch, and responses return in batches too.
//! Each thread has a dispatcher, and the ID of a request names that thread.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_proto::{Caller, Rpc, RpcError, RpcRequest, RpcResponse, RpcResult};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

use crate::lane::{Lane, Lanes};
use crate::node::Node;

/// The maximum number of threads. Long before it, the thread that applies entries is the limit.
pub const MAX_THREADS: usize = 32;

/// The maximum number of requests in flight at the node, of all threads. Further ones wait.
const MAX_REQUESTS: usize = 16 << 10;

/// The same for commands that renew leases.
const MAX_RENEWALS: usize = 4 << 10;

/// The permits keep every slot below this. It is a power of two, so that IDs can wrap around.
const MAX_SLOTS: usize = (MAX_REQUESTS + MAX_RENEWALS).next_power_of_two();

/// Returns the thread that has submitted a request.
#[expect(clippy::cast_possible_truncation, reason = "only the lowest bits count")]
pub(crate) fn thread_of(id: u64) -> usize {
    id as usize % MAX_THREADS
}

/// A batch of the node's responses, for one thread.
pub(crate) struct Responses {
    pub(crate) responses: Vec<RpcResponse>,
    /// The node's memory reservation, which is released when every thread has delivered its part.
    pub(crate) held: Arc<dyn Send + Sync>,
}

impl fmt::Debug for Responses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.responses.fmt(f)
    }
}

pub(crate) struct Dispatcher<N: Node> {
    pub(crate) node: Arc<N>,
    thread: usize,
    state: Mutex<InFlight<N::Request>>,
    has_queued: Notify,
    permits: Arc<Lanes<Semaphore>>,
}

struct InFlight<R> {
    /// The requests in flight with their IDs, each of which names its slot.
    slots: Vec<Option<(u64, Lane, Waiter)>>,
    free_slots: Vec<usize>,
    /// The number of all requests so far. It makes IDs unique.
    count: u64,
    queued: Vec<R>,
}

/// Takes a result on the dispatcher's thread, and must not block.
pub(crate) type Callback = Box<dyn FnOnce(RpcResult) + Send>;

enum Waiter {
    Task(oneshot::Sender<RpcResult>),
    Callback(Callback),
}

/// Drops the waiters when the thread ends. A callback may own the dispatcher, and with it the node.
struct Closer<'a, N: Node>(&'a Dispatcher<N>);

impl<N: Node> Drop for Closer<'_, N> {
    fn drop(&mut self) {
        let slots: Vec<_> = self.0.state().slots.iter_mut().map(Option::take).collect();
        drop(slots);
    }
}

impl<N: Node> Dispatcher<N> {
    /// Creates the dispatcher of the first thread.
    pub(crate) fn new(node: Arc<N>) -> Self {
        let ordinary = Semaphore::new(MAX_REQUESTS);
        let renewals = Semaphore::new(MAX_RENEWALS);
        Self::with_permits(node, 0, Arc::new(Lanes { ordinary, renewals }))
    }

    pub(crate) fn for_thread(&self, thread: usize) -> Self {
        Self::with_permits(Arc::clone(&self.node), thread, Arc::clone(&self.permits))
    }

    fn with_permits(node: Arc<N>, thread: usize, permits: Arc<Lanes<Semaphore>>) -> Self {
        let state =
            InFlight { slots: Vec::new(), free_slots: Vec::new(), count: 0, queued: Vec::new() };
        Self { node, thread, state: Mutex::new(state), has_queued: Notify::new(), permits }
    }

    /// Sends one request to this node.
    pub(crate) async fn send(&self, caller: Caller, call: Rpc<'_>, timeout: Duration) -> RpcResult {
        let lane = Lane::of(&call);
        let permit = self.permits.get(lane).acquire().await.map_err(|_| RpcError::ShuttingDown)?;
        let (sender, result) = oneshot::channel();
        self.queue((lane, permit), caller, call, timeout, || Waiter::Task(sender))?;
        result.await.unwrap_or(Err(RpcError::ShuttingDown))
    }

    /// Sends a request unless it would have to wait, or is not admitted. The callback is created
    /// only for a request that is sent.
    pub(crate) fn try_send(
        &self,
        caller: Caller,
        call: Rpc<'_>,
        timeout: Duration,
        callback: impl FnOnce() -> Callback,
    ) -> Option<()> {
        let lane = Lane::of(&call);
        let permit = self.permits.get(lane).try_acquire().ok()?;
        self.queue((lane, permit), caller, call, timeout, || Waiter::Callback(callback())).ok()
    }

    fn queue(
        &self,
        (lane, permit): (Lane, SemaphorePermit<'_>),
        caller: Caller,
        call: Rpc<'_>,
        timeout: Duration,
        waiter: impl FnOnce() -> Waiter,
    ) -> Result<(), RpcError> {
        let timeout_millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let mut state = self.state();

        // From its highest bits to its lowest, an ID has the count, the slot and the thread.
        let slot = state.free_slots.last().copied().unwrap_or(state.slots.len());
        let low_bits = slot * MAX_THREADS + self.thread;
        let id = state.count.wrapping_mul((MAX_SLOTS * MAX_THREADS) as u64) + low_bits as u64;
        let request = self.node.admit(caller, RpcRequest::new(id, timeout_millis, call))?;

        // The response returns the permit: the node executes the request even if its client
        // disconnects.
        permit.forget();
        if state.free_slots.pop().is_none() {
            state.slots.push(None);
        }
        state.slots[slot] = Some((id, lane, waiter()));
        state.count += 1;

        state.queued.push(request);
        if state.queued.len() == 1 {
            self.has_queued.notify_one();
        }
        Ok(())
    }

    /// Submits batches forever. The runtime polls this task after those that were ready before it,
    /// so a batch has the requests of all of them.
    pub(crate) async fn submit(&self) {
        loop {
            self.has_queued.notified().await;
            let queued = {
                let queued = &mut self.state().queued;
                // The next batch will be of a similar size, and need not grow step by step.
                std::mem::replace(queued, Vec::with_capacity(queued.len()))
            };
            self.node.submit(queued);
        }
    }

    /// Passes the node's responses to their waiters, until the channel closes.
    pub(crate) async fn deliver(&self, mut batches: UnboundedReceiver<Responses>) {
        let _closer = Closer(self);
        while let Some(Responses { responses, held }) = batches.recv().await {
            let mut ended = 0;
            for response in responses {
                let Some((lane, waiter)) = response.id().and_then(|id| self.take_waiter(id)) else {
                    continue;
                };
                match waiter {
                    // The client may have disconnected.
                    Waiter::Task(task) => _ = task.send(response.into_result()),
                    Waiter::Callback(callback) => callback(response.into_result()),
                }

                match lane {
                    // Returning permits takes a lock, which the frequent requests share.
                    Lane::Ordinary => ended += 1,
                    Lane::Renewals => self.permits.renewals.add_permits(1),
                }
            }

            self.permits.ordinary.add_permits(ended);
            // The reservation is released in a new task. That runs after the tasks that were just
            // woken, which charge their large responses to the memory limit again.
            tokio::spawn(async move { drop(held) });
        }
    }

    fn take_waiter(&self, id: u64) -> Option<(Lane, Waiter)> {
        let slot = usize::try_from(id / MAX_THREADS as u64 % MAX_SLOTS as u64).ok()?;
        let mut state = self.state();
        let (_, lane, waiter) = state.slots.get_mut(slot)?.take_if(|(own, ..)| *own == id)?;
        state.free_slots.push(slot);
        Some((lane, waiter))
    }

    fn state(&self) -> MutexGuard<'_, InFlight<N::Request>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
