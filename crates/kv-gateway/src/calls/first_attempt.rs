//! [`FirstAttempt`]: an attempt on this node that no task waits for.
//!
//! Its callback either [concludes](Calls::conclude) the operation, or executes it as usual with the
//! calls [after](Calls::after) the attempt. These use its write ID, its deadline and its result in
//! place of a new first attempt.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kv_proto::{Header, Range, Rpc, RpcResult, Write, WriteId};
use tokio::time::Instant;

use super::{Calls, raise};
use crate::node::Node;

/// Room for the rest of a usual write, so that encoding it moves no value twice.
const STRUCTURE_BYTES: usize = 64;

pub(crate) struct FirstAttempt {
    pub(crate) began: Instant,
    pub(crate) write_id: Option<WriteId>,
    pub(crate) result: RpcResult,
}

/// Holds a first attempt until its operation asks for it.
pub(super) type Made = Option<Box<Mutex<Option<FirstAttempt>>>>;

impl<N: Node> Calls<N> {
    /// Begins a read that may take `max_timeout` at most. Returns `None`, and does not create the
    /// callback, if that would have to wait or is not admitted.
    pub(crate) fn begin_read<F: FnOnce(FirstAttempt) + Send + 'static>(
        &self,
        range: Range,
        max_timeout: Option<Duration>,
        callback: impl FnOnce() -> F,
    ) -> Option<()> {
        let timeout = self.shared.timeout.min(max_timeout.unwrap_or(Duration::MAX));
        self.begin(Rpc::Range(range), (Instant::now(), timeout), callback)
    }

    /// Does the same for a write, if it can have an ID and this node seems to lead. Its keys
    /// and values have at most `size_bytes`.
    pub(crate) fn begin_write<F: FnOnce(FirstAttempt) + Send + 'static>(
        &self,
        (write, size_bytes): (&Write<'_>, usize),
        max_timeout: Option<Duration>,
        callback: impl FnOnce() -> F,
    ) -> Option<()> {
        let now = Instant::now();
        let id = {
            let mut state = self.state();
            let must_wait = state.named_leader.fresh().is_some()
                || state.write_ids.needs_time(now - self.shared.started_at);
            if must_wait || !write.can_have_id() {
                return None;
            }
            state.write_ids(self.caller).allocate()?
        };
        let timeout = self.shared.timeout.min(max_timeout.unwrap_or(Duration::MAX));
        let mut bytes = Vec::with_capacity(size_bytes + STRUCTURE_BYTES);
        let encoded = write.encode(&mut bytes).ok();
        let begun =
            encoded.and_then(|()| self.begin(Rpc::WriteOnce(id, &bytes), (now, timeout), callback));
        if begun.is_none() {
            self.release(Some(id));
        }
        begun
    }

    fn begin<F: FnOnce(FirstAttempt) + Send + 'static>(
        &self,
        call: Rpc<'_>,
        (began, timeout): (Instant, Duration),
        callback: impl FnOnce() -> F,
    ) -> Option<()> {
        let write_id = if let Rpc::WriteOnce(id, _) = call { Some(id) } else { None };
        self.dispatcher().try_send(self.caller, call, timeout, || {
            let callback = callback();
            Box::new(move |result| callback(FirstAttempt { began, write_id, result }))
        })
    }

    /// Ends an operation whose first attempt has succeeded with this header.
    pub(crate) fn conclude(&self, write_id: Option<WriteId>, header: &Header) {
        raise(&self.shared.revisions.applied, header.revision.get());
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
