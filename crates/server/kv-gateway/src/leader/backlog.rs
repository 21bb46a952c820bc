//! [`Backlog`]: the requests of one connection to the leader, until each has its result.
//!
//! A request is first queued, and then written. Invariants:
//!
//! 1. Only a request that was never written fails as "not applied", as `NoLeader` does.
//! 2. A written request keeps its entry until the response, because the leader counts it that long.
//! 3. Each callback is called once, outside the lock, unless its thread stops.
//!
//! Every `SWEEP_INTERVAL`, the connection's task removes expired and cancelled writes, so a write
//! can time out that much too late. If a write is delayed, the task also asks this node who leads.
//! Once another node leads, all writes start over with their write IDs, so a frozen leader does not
//! hold them until their deadlines.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_node::replica::{RequestId, flow};
use kv_proto::{
    Caller, Forward, HEADER_BYTES, Origin, Outcome, Rpc, RpcError, RpcRequest, RpcResult, Welcome,
};
use pacing::FairQueue;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

/// The size from which a write to the socket takes no further request. Until the socket has taken
/// it, the others wait on this node, where clients can take turns.
const WRITE_BYTES: usize = 256 << 10;

/// Space for what a frame has besides its write, so that encoding takes one allocation.
const FRAME_OVERHEAD_BYTES: usize = 80;

/// How often expired and cancelled requests are removed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// Takes the result of a request that no task waits for. Its methods must not block.
pub(crate) trait Callback: Send {
    /// Returns whether the client is still there, and its deadline is after `now`.
    fn is_waiting(&self, now: Instant) -> bool;

    fn call(self: Box<Self>, result: RpcResult);
}

pub(crate) enum Waiter {
    Task(oneshot::Sender<RpcResult>),
    Callback(Box<dyn Callback>),
}

impl Waiter {
    fn is_waiting(&self, now: Instant) -> bool {
        match self {
            Self::Task(task) => !task.is_closed(),
            Self::Callback(callback) => callback.is_waiting(now),
        }
    }

    fn is_callback(&self) -> bool {
        matches!(self, Self::Callback(_))
    }

    fn finish(self, result: RpcResult) {
        match self {
            // The client may have left.
            Self::Task(task) => _ = task.send(result),
            Self::Callback(callback) => callback.call(result),
        }
    }
}

struct Queued {
    id: u64,
    origin: Origin,
    /// The body of the request, after a header that need not match it.
    frame: Vec<u8>,
    deadline: Instant,
    waiter: Waiter,
}

struct Written {
    /// The leader responds by this time, even if the client gives up earlier.
    deadline: Instant,
    waiter: Option<Waiter>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum ForwardStage {
    #[default]
    Open,
    /// New requests go to another connection.
    Replaced,
    Closed,
}

#[derive(Default)]
struct Requests {
    stage: ForwardStage,
    queued: FairQueue<Queued>,
    written: HashMap<u64, Written>,
}

impl Requests {
    fn may_write(&self, welcome: &Welcome) -> bool {
        // From this number of requests, the leader stops reading the connection.
        let max_in_flight = welcome.limits.max_in_flight.max(1) as usize;
        !self.queued.is_empty() && self.written.len() < max_in_flight
    }

    /// Returns whether any request is queued, or a written one up to `max_id` has a callback. A
    /// task has its own timers for its written request.
    fn needs_timer(&self, max_id: u64) -> bool {
        let has_callback = |it: &Written| it.waiter.as_ref().is_some_and(Waiter::is_callback);
        !self.queued.is_empty()
            || self.written.iter().any(|(id, written)| *id <= max_id && has_callback(written))
    }
}

#[derive(Default)]
pub(crate) struct Backlog {
    state: Mutex<Requests>,
    has_changed: Notify,
    last_id: AtomicU64,
    /// Until this is set, no request was sent.
    pub(super) is_connected: AtomicBool,
}

impl Backlog {
    /// Asks the leader to execute an operation. Gives up when `superseded` completes.
    pub(crate) async fn ask(
        &self,
        request: (Caller, Rpc<'_>),
        timeout: Duration,
        superseded: impl Future<Output = ()>,
    ) -> RpcResult {
        let now = Instant::now();
        let (sender, result) = oneshot::channel();
        self.push(request, (now, timeout), || Waiter::Task(sender))?;

        // Without a response, the request may have arrived or not.
        let result = async { result.await.unwrap_or(Err(RpcError::LeadershipLost)) };
        tokio::select! {
            biased;
            done = timeout_at(now + timeout, result) => done.unwrap_or(Err(timed_out(timeout))),
            // A request whose caller has left is not sent later.
            () = superseded => {
                let may_be_sent = self.is_connected.load(Ordering::Relaxed);
                Err(if may_be_sent { RpcError::LeadershipLost } else { RpcError::NoLeader })
            }
        }
    }

    /// Queues a request. The waiter is created only if that succeeds.
    pub(crate) fn push(
        &self,
        (caller, call): (Caller, Rpc<'_>),
        (now, timeout): (Instant, Duration),
        waiter: impl FnOnce() -> Waiter,
    ) -> Result<(), RpcError> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let flow = flow(caller.source(), RequestId::GATEWAY);
        // The leader adds the time, so that all times are of one clock.
        // The time is 0, for unknown, until the leader accepts the request.
        let origin = Origin::new(caller.principal(), caller.source(), 0);

        // Only the body of this frame is sent, and a write is the end of the body. Appending the
        // write afterwards saves its checksum.
        let (call, write) = match call {
            Rpc::WriteOnce(write_id, write) => (Rpc::WriteOnce(write_id, &[]), write),
            call => (call, &[][..]),
        };
        let mut frame = Vec::with_capacity(write.len() + FRAME_OVERHEAD_BYTES);
        RpcRequest::new(id, millis(timeout), call).write(&mut frame)?;
        frame.extend_from_slice(write);

        let mut state = self.state();
        if state.stage != ForwardStage::Open {
            return Err(RpcError::NoLeader);
        }
        let request = Queued { id, origin, frame, deadline: now + timeout, waiter: waiter() };
        state.queued.push(flow, request.frame.len(), request);
        if state.queued.len() == 1 {
            self.has_changed.notify_waiters();
        }
        Ok(())
    }

    /// Waits until a request can be written. Returns false if no request will follow.
    pub(super) async fn wait_for_batch(&self, welcome: &Welcome) -> bool {
        let is_drained =
            |state: &Requests| state.stage != ForwardStage::Open && state.queued.is_empty();
        self.wait_until(|state| state.may_write(welcome) || is_drained(state)).await;
        !is_drained(&self.state())
    }

    /// Encodes the requests whose turn it is for one write. They count as written from now on.
    pub(super) fn encode_batch(&self, welcome: &Welcome, frames: &mut Vec<u8>) -> io::Result<()> {
        let now = Instant::now();
        let mut caller = Vec::new();
        let mut state = self.state();

        while frames.len() < WRITE_BYTES
            && state.may_write(welcome)
            && let Some(Queued { id, origin, frame, deadline, waiter }) = state.queued.pop()
        {
            if !waiter.is_waiting(now) {
                drop(state);
                waiter.finish(Err(RpcError::NoLeader));
                state = self.state();
                continue;
            }
            state.written.insert(id, Written { deadline, waiter: Some(waiter) });

            caller.clear();
            origin.encode(&mut caller);
            let call = Rpc::Forward(Forward::on_behalf_of(&caller, &frame[HEADER_BYTES..]));

            // The time in the queue counts, or the leader's response could seem overdue.
            let timeout_millis = millis(deadline.saturating_duration_since(now)).max(1);
            RpcRequest::new(id, timeout_millis, call).write(frames).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Passes the leader's response to its waiter.
    pub(super) fn respond(&self, id: u64, result: RpcResult) {
        let mut state = self.state();
        let waiter = state.written.remove(&id).and_then(|written| written.waiter);
        if !state.queued.is_empty() {
            self.has_changed.notify_waiters();
        }
        drop(state);

        if let Some(waiter) = waiter {
            waiter.finish(result);
        }
    }

    /// Removes expired and cancelled requests forever. An idle connection has no timer for that.
    pub(super) async fn sweep(&self) {
        loop {
            self.wait_until(|state| state.needs_timer(u64::MAX)).await;
            sleep(SWEEP_INTERVAL).await;

            let now = Instant::now();
            self.fail_if(|waiter| !waiter.is_waiting(now));
        }
    }

    /// Waits until a callback may have been without its result for `patience`.
    pub(crate) async fn wait_for_delay(&self, patience: Duration) {
        loop {
            self.wait_until(|state| state.needs_timer(u64::MAX)).await;
            let last_id = self.last_id.load(Ordering::Relaxed);
            sleep(patience).await;

            if self.state().needs_timer(last_id) {
                return;
            }
        }
    }

    /// Fails all callbacks, so that their writes start over.
    pub(crate) fn fail_callbacks(&self) {
        self.fail_if(Waiter::is_callback);
    }

    /// Fails all requests, and rejects further ones.
    pub(super) fn close(&self) {
        self.state().stage = ForwardStage::Closed;
        self.fail_if(|_| true);
    }

    /// As [`close`](Self::close), for a leader that has been silent for `timeout`. It may still
    /// lead, so the errors do not blame it.
    pub(super) fn time_out(&self, timeout: Duration) {
        let waited_millis = millis(timeout).into();
        let unsent = RpcError::Timeout { waited_millis, outcome: Outcome::NotApplied };

        self.state().stage = ForwardStage::Closed;
        self.fail_with(&timed_out(timeout), &unsent, |_| true);
    }

    /// Drops all waiters without a result, and rejects further requests.
    pub(super) fn discard(&self) {
        let closed = Requests { stage: ForwardStage::Closed, ..Requests::default() };
        let discarded = std::mem::replace(&mut *self.state(), closed);
        drop(discarded);
    }

    /// Lets the connection close after its last request.
    pub(super) fn mark_replaced(&self) {
        let mut state = self.state();
        state.stage = state.stage.max(ForwardStage::Replaced);
        self.has_changed.notify_waiters();
    }

    pub(super) fn is_open(&self) -> bool {
        self.state().stage == ForwardStage::Open
    }

    /// Returns whether a client waits for the response to a written request.
    pub(super) fn expects_response(&self) -> bool {
        let now = Instant::now();
        self.state().written.values().flat_map(|it| &it.waiter).any(|it| it.is_waiting(now))
    }

    pub(super) fn has_written(&self) -> bool {
        !self.state().written.is_empty()
    }

    pub(super) fn has_response_due_before(&self, time: Instant) -> bool {
        self.state().written.values().any(|written| written.deadline < time)
    }

    fn fail_if(&self, is_failed: impl Fn(&Waiter) -> bool) {
        self.fail_with(&RpcError::LeadershipLost, &RpcError::NoLeader, is_failed);
    }

    fn fail_with(
        &self,
        if_sent: &RpcError,
        if_unsent: &RpcError,
        is_failed: impl Fn(&Waiter) -> bool,
    ) {
        let mut state = self.state();
        let unsent = state.queued.take_if(|queued| is_failed(&queued.waiter));
        let written = state.written.values_mut();
        let sent: Vec<_> = written.filter_map(|it| it.waiter.take_if(|it| is_failed(it))).collect();
        drop(state);
        self.has_changed.notify_waiters();

        for waiter in sent {
            waiter.finish(Err(if_sent.clone()));
        }
        for Queued { waiter, .. } in unsent {
            waiter.finish(Err(if_unsent.clone()));
        }
    }

    async fn wait_until(&self, condition: impl Fn(&Requests) -> bool) {
        loop {
            let changed = self.has_changed.notified();
            if condition(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    fn state(&self) -> MutexGuard<'_, Requests> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error for a request to which the leader has not responded in time.
pub(crate) fn timed_out(timeout: Duration) -> RpcError {
    RpcError::Timeout { waited_millis: millis(timeout).into(), outcome: Outcome::Unknown }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
