//! [`Turn`]: a large request's part of its user's share.
//!
//! The budget protects memory, but a node that reads a whole budget at once has no processor time
//! left for other users. A user gains nothing from that either, because the log takes only a few
//! MiB at a time.

use std::collections::HashMap;
use std::task::{Poll, Waker};

use super::RequestMemory;
use super::pool::{Claim, Pool, Rank};

/// A request of up to this size needs no turn.
pub(super) const MODEST_REQUEST_BYTES: usize = 64 << 10;

/// A user's share is this part of the budget.
const SHARE_DIVISOR: usize = 16;

/// A smaller share would leave the log idle while a distant client's requests are on their way.
const MIN_SHARE_BYTES: usize = 16 << 20;

/// The shares of the users that have a turn, or wait for one.
#[derive(Debug, Default)]
pub(super) struct Shares(HashMap<u32, Share>);

#[derive(Debug, Default)]
struct Share {
    pool: Pool,
    turns: usize,
}

/// A turn, or the wait for one. Either ends when this is dropped.
#[derive(Debug)]
pub(super) struct Turn {
    memory: RequestMemory,
    user: u32,
    claim: Claim,
}

impl Shares {
    pub(super) fn waiting_requests(&self) -> usize {
        self.0.values().map(|share| share.pool.waiting_requests()).sum()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Turn {
    pub(super) fn new(memory: RequestMemory, user: u32) -> Self {
        memory.shares().0.entry(user).or_default().turns += 1;
        Self { memory, user, claim: Claim::default() }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.claim.is_waiting()
    }

    /// Waits until the user's share has room for a request of `bytes`.
    pub(super) fn poll(&mut self, bytes: usize, waker: &Waker) -> Poll<()> {
        if self.claim.holding.bytes > 0 {
            return Poll::Ready(());
        }

        self.update(|share, claim, limit_bytes| {
            if claim.try_grow(&mut share.pool, bytes, Rank::Light, limit_bytes, waker) {
                return Poll::Ready(());
            }
            claim.wait(&mut share.pool, bytes, Rank::Light, waker);
            Poll::Pending
        })
    }

    /// Changes the user's share, given its limit, and then serves the requests that fit it now.
    fn update<T>(&mut self, change: impl FnOnce(&mut Share, &mut Claim, usize) -> T) -> T {
        let limit_bytes = (self.memory.budget_bytes() / SHARE_DIVISOR).max(MIN_SHARE_BYTES);
        let mut shares = self.memory.shares();
        let share = shares.0.entry(self.user).or_default();

        let result = change(share, &mut self.claim, limit_bytes);
        let served = share.pool.serve_waiting(limit_bytes);
        if share.turns == 0 {
            shares.0.remove(&self.user);
        }

        // A waker runs foreign code, which must not find the shares locked.
        drop(shares);
        served.into_iter().for_each(Waker::wake);
        result
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.update(|share, claim, _| {
            claim.shrink(&mut share.pool, 0);
            share.turns -= 1;
        });
    }
}
