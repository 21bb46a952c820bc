//! [`Reservation`]: one request's part of the budget, and its place in the queue.

use std::task::{Poll, Waker};

use super::pool::{Holding, Pool, Rank, Ticket};
use super::{Exhausted, Login, RequestMemory, SMALL_REQUEST_BYTES};

/// An upload reserves at least this much, because on HTTP/2 each step takes a round trip.
const MIN_STEP_BYTES: usize = 128 << 10;

/// The minimum progress of an upload between two checks.
const PROGRESS_BYTES: u64 = 16 << 10;

/// The memory of one request. It returns to the budget when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    memory: RequestMemory,
    login: Login,
    claim: Claim,
    last_check: Option<StallCheck>,
}

/// What the pool knows of a request.
#[derive(Debug, Default)]
struct Claim {
    holding: Holding,
    ticket: Option<Ticket>,
}

#[derive(Clone, Copy, Debug)]
struct StallCheck {
    received_bytes: u64,
    rejections: u64,
}

impl Reservation {
    pub(super) fn new(memory: RequestMemory, login: Login) -> Self {
        Self { memory, login, claim: Claim::default(), last_check: None }
    }

    /// Returns the reserved size, which is 0 for a small request.
    pub fn bytes(&self) -> usize {
        self.claim.holding.bytes
    }

    /// Returns whether the last attempt to grow is still pending.
    pub fn is_waiting(&self) -> bool {
        self.claim.ticket.is_some()
    }

    /// Reserves memory for the next part of an upload of `whole_bytes`. The result covers more than
    /// `arrived_bytes`, or all of the upload. In all other respects, this is like
    /// [`poll_grow`](Self::poll_grow).
    pub fn poll_upload(
        &mut self,
        arrived_bytes: usize,
        whole_bytes: usize,
        connection_bytes: usize,
        waker: &Waker,
    ) -> Poll<Result<(), Exhausted>> {
        let step_bytes = (2 * arrived_bytes.next_power_of_two()).max(MIN_STEP_BYTES);
        if step_bytes < whole_bytes && !self.is_waiting() && self.try_step(step_bytes) {
            return Poll::Ready(Ok(()));
        }
        self.poll_grow(whole_bytes, connection_bytes, waker)
    }

    fn try_step(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes() {
            return true;
        }

        let holding = self.claim.holding;
        let grown =
            self.memory.update(self.login, |pool, limit| pool.try_step(holding, bytes, limit));
        self.claim.holding = grown.unwrap_or(holding);
        grown.is_some()
    }

    /// Reserves at least `bytes`, on a connection that then holds `connection_bytes`. A request
    /// that has to wait keeps its place in the queue, and `waker` tells it to call again.
    ///
    /// # Errors
    ///
    /// If a caller without a login would have to wait.
    pub fn poll_grow(
        &mut self,
        bytes: usize,
        connection_bytes: usize,
        waker: &Waker,
    ) -> Poll<Result<(), Exhausted>> {
        if bytes <= self.bytes().max(SMALL_REQUEST_BYTES) {
            return Poll::Ready(Ok(()));
        }

        // The time in the queue must not count as a lack of progress.
        if self.is_waiting() {
            self.last_check = None;
        }

        let Self { memory, login, claim, .. } = self;
        memory.update(*login, |pool, limit_bytes| {
            if claim.ticket.is_some_and(|ticket| pool.renew(ticket, bytes, waker)) {
                return Poll::Pending;
            }
            claim.leave_queue(pool);
            if bytes <= claim.holding.bytes {
                return Poll::Ready(Ok(()));
            }

            // The pool of callers without a login is small enough without ranks.
            let rank =
                if *login == Login::Valid { Rank::of(connection_bytes) } else { Rank::Light };
            if let Some(holding) = pool.try_grow(claim.holding, bytes, rank, limit_bytes) {
                claim.holding = holding;
                return Poll::Ready(Ok(()));
            }

            if *login == Login::Missing {
                pool.rejections += 1;
                return Poll::Ready(Err(Exhausted));
            }
            claim.ticket = Some(pool.enqueue(claim.holding, bytes, rank, waker));
            Poll::Pending
        })
    }

    /// Stops waiting, and keeps at most `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        let bytes = if bytes > SMALL_REQUEST_BYTES { bytes } else { 0 };
        if bytes >= self.bytes() && !self.is_waiting() {
            return;
        }

        self.last_check = None;
        let Self { memory, login, claim, .. } = self;
        memory.update(*login, |pool, _| {
            claim.leave_queue(pool);
            claim.holding = pool.resize(claim.holding, bytes.min(claim.holding.bytes));
        });
    }

    /// Returns whether an incomplete request must give up its memory: it has received almost
    /// nothing since the last check, and another request needs memory. `received_bytes` is a total.
    pub fn is_stalled(&mut self, received_bytes: u64) -> bool {
        // A request that waits for memory is delayed by the node, not by its client.
        if self.bytes() == 0 || self.is_waiting() {
            self.last_check = None;
            return false;
        }

        let pool = self.memory.pool(self.login);
        let now = StallCheck { received_bytes, rejections: pool.rejections };
        let Some(before) = self.last_check.replace(now) else { return false };

        let is_slow = now.received_bytes < before.received_bytes + PROGRESS_BYTES;
        let is_needed = pool.waiting_requests() > 0 || now.rejections > before.rejections;
        is_slow && is_needed
    }

    /// Reserves `bytes` without regard to the budget.
    pub(super) fn force(&mut self, bytes: usize) {
        self.claim.holding = self.memory.pool(self.login).resize(self.claim.holding, bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

impl Claim {
    fn leave_queue(&mut self, pool: &mut Pool) {
        if let Some(granted) = self.ticket.take().and_then(|ticket| pool.leave(ticket)) {
            self.holding = granted;
        }
    }
}
