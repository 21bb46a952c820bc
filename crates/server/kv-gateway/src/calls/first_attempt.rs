//! [`FirstAttempt`]: an attempt that no task waits for, on this node or on the leader.
//!
//! Its callback either [concludes](Calls::conclude) the operation, or executes it as usual with the
//! calls [after](Calls::after) the attempt. These use its write ID, its deadline and its result in
//! place of a new first attempt.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kv_proto::{Header, Range, Rpc, RpcError, RpcRequest, RpcResult, Write, WriteId};
use tokio::time::Instant;

use super::{Calls, raise};
use crate::lane::Lane;
use crate::leader::{Callback, Waiter, timed_out};
use crate::node::Node;

/// Space for the rest of a usual write, so that encoding it moves no value twice.
const STRUCTURE_BYTES: usize = 192;

pub(crate) struct FirstAttempt {
    pub(crate) began: Instant,
    pub(crate) timeout: Duration,
    pub(crate) write_id: Option<WriteId>,
    /// The node to which the attempt was forwarded, if any.
    pub(crate) leader: Option<u64>,
    pub(crate) result: RpcResult,
}

/// The callback of a first attempt. Its methods must not block.
pub(crate) trait Continuation: Send + 'static {
    /// Returns whether the client has left.
    fn is_cancelled(&self) -> bool;

    fn finish(self, first: FirstAttempt);
}

/// A first attempt that waits for the leader.
struct Forwarded<F> {
    began: Instant,
    timeout: Duration,
    write_id: WriteId,
    leader: u64,
    continuation: F,
}

impl<F: Continuation> Callback for Forwarded<F> {
    fn is_waiting(&self, now: Instant) -> bool {
        now < self.began + self.timeout && !self.continuation.is_cancelled()
    }

    fn call(self: Box<Self>, result: RpcResult) {
        let Self { began, timeout, write_id, leader, continuation } = *self;
        let result = match result {
            // The backlog fails an expired request as if its connection had closed.
            Err(RpcError::NoLeader | RpcError::LeadershipLost) if began.elapsed() >= timeout => {
                Err(timed_out(timeout))
            }
            result => result,
        };

        let first =
            FirstAttempt { began, timeout, write_id: Some(write_id), leader: Some(leader), result };
        continuation.finish(first);
    }
}

/// Holds a first attempt until its operation asks for it.
pub(super) type Slot = Option<Box<Mutex<Option<FirstAttempt>>>>;

impl<N: Node> Calls<N> {
    /// Begins a read that may take `max_timeout` at most. Returns `None`, and does not create the
    /// callback, if that would have to wait or is not admitted.
    pub(crate) fn begin_read<F: Continuation>(
        &self,
        range: Range,
        max_timeout: Option<Duration>,
        callback: impl FnOnce() -> F,
    ) -> Option<()> {
        let timeout = self.shared.timeout.min(max_timeout.unwrap_or(Duration::MAX));
        self.begin(Rpc::Range(range), Instant::now(), timeout, callback)
    }

    /// As [`begin_read`](Self::begin_read), for a write that can have an ID. Its keys and values
    /// have at most `size_bytes`.
    pub(crate) fn begin_write<F: Continuation>(
        &self,
        (write, size_bytes): (&Write<'_>, usize),
        max_timeout: Option<Duration>,
        callback: impl FnOnce() -> F,
    ) -> Option<()> {
        let now = Instant::now();
        let mut state = self.state();
        if state.write_ids.needs_time(now - self.shared.started_at) || !write.can_have_id() {
            return None;
        }
        let id = state.write_ids(self.caller).allocate()?;
        let leader = state.route_write(now);
        drop(state);

        let timeout = self.shared.timeout.min(max_timeout.unwrap_or(Duration::MAX));
        let mut bytes = Vec::with_capacity(size_bytes + STRUCTURE_BYTES);
        let begun = write.encode(&mut bytes).ok().and_then(|()| match leader {
            Some(leader) => self.begin_forward(leader, id, &bytes, now, timeout, callback),
            None => self.begin(Rpc::WriteOnce(id, &bytes), now, timeout, callback),
        });

        if begun.is_none() {
            self.release(Some(id));
        }
        begun
    }

    fn begin<F: Continuation>(
        &self,
        call: Rpc<'_>,
        began: Instant,
        timeout: Duration,
        callback: impl FnOnce() -> F,
    ) -> Option<()> {
        let write_id = if let Rpc::WriteOnce(id, _) = call { Some(id) } else { None };
        self.dispatcher().try_send(self.caller, call, timeout, || {
            let callback = callback();
            Box::new(move |result| {
                callback.finish(FirstAttempt { began, timeout, write_id, leader: None, result });
            })
        })
    }

    fn begin_forward<F: Continuation>(
        &self,
        leader: u64,
        write_id: WriteId,
        bytes: &[u8],
        began: Instant,
        timeout: Duration,
        callback: impl FnOnce() -> F,
    ) -> Option<()> {
        let call = Rpc::WriteOnce(write_id, bytes);
        self.node().admit(self.caller, RpcRequest::new(0, 0, call.clone())).ok()?;

        let backlog = self.backlog_for(leader, Lane::Ordinary);
        let waiter = || {
            let continuation = callback();
            Waiter::Callback(Box::new(Forwarded { began, timeout, write_id, leader, continuation }))
        };
        // The leader gets the node's timeout. An overdue response can close the connection, and one
        // client's short deadline must not cause that for all.
        backlog.push((self.caller, call), (began, self.shared.timeout), waiter).ok()
    }

    /// Ends an operation whose first attempt has succeeded with this header, at `leader` or else on
    /// this node.
    pub(crate) fn conclude(&self, write_id: Option<WriteId>, leader: Option<u64>, header: &Header) {
        let revisions = &self.shared.revisions;
        let maximum = if leader.is_some() { &revisions.written } else { &revisions.applied };
        raise(maximum, header.revision.get());
        self.release(write_id);
    }

    /// Returns calls whose next operation must be the one of this attempt.
    pub(crate) fn after(&self, first: FirstAttempt) -> Self {
        let first = Some(Box::new(Mutex::new(Some(first))));
        Self { caller: self.caller, shared: Arc::clone(&self.shared), first }
    }

    /// Returns the start and the write ID of the attempt that the next operation has made already.
    pub(crate) fn first_attempt(&self) -> Option<(Instant, Option<WriteId>)> {
        let first = self.first.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        first.as_ref().map(|first| (first.began, first.write_id))
    }

    /// Returns when half of the next attempt's timeout has passed. That attempt begins now with
    /// `timeout`, unless it has been made already.
    pub(super) fn half_time(&self, now: Instant, timeout: Duration) -> Instant {
        let made = self.first.as_ref().and_then(|first| {
            let first = first.lock().unwrap_or_else(PoisonError::into_inner);
            first.as_ref().map(|first| first.began + first.timeout / 2)
        });
        made.unwrap_or(now + timeout / 2)
    }

    pub(super) fn take_first_attempt(&self) -> Option<Box<FirstAttempt>> {
        self.first.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner).take().map(Box::new)
    }

    pub(super) fn release(&self, write_id: Option<WriteId>) {
        if let Some(id) = write_id {
            self.state().write_ids(self.caller).release(id);
        }
    }
}

impl<N: Node> Drop for Calls<N> {
    fn drop(&mut self) {
        // The client has left before the operation was taken up again.
        self.release(self.take_first_attempt().and_then(|first| first.write_id));
    }
}
