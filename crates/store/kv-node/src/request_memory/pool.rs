//! [`Pool`]: decides which request gets memory next.
//!
//! # Invariants
//!
//! 1. `used_bytes` is the sum of all windows, and of all holdings but the overdraft.
//! 2. After [`Pool::serve_waiting`], no queue begins with a request that fits, and if any request
//!    waits, another one has the overdraft.

use std::collections::BTreeMap;
use std::task::Waker;

/// A connection that holds no more than this may use the whole budget.
const LIGHT_CONNECTION_BYTES: usize = 256 << 10;

/// A connection that holds more than this has several large requests in flight.
const HEAVY_CONNECTION_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Pool {
    pub(super) used_bytes: usize,
    /// The part of `used_bytes` that windows have.
    pub(super) window_bytes: usize,
    pub(super) rejections: u64,
    is_overdrawn: bool,
    /// The waiting requests of each [`Rank`], by their number.
    queues: [BTreeMap<u64, Waiter>; 3],
    next_number: u64,
    /// The memory of requests that were woken, and have not collected it yet.
    granted: BTreeMap<u64, Holding>,
}

/// The memory that one request has.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Holding {
    pub(super) bytes: usize,
    is_overdraft: bool,
}

/// How much a request's connection holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Light,
    Medium,
    Heavy,
}

/// The place of a waiting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    /// The first field, so that tickets compare by age.
    number: u64,
    rank: Rank,
}

#[derive(Debug)]
struct Waiter {
    holding: Holding,
    wanted_bytes: usize,
    waker: Waker,
}

impl Rank {
    const ALL: [Self; 3] = [Self::Light, Self::Medium, Self::Heavy];

    pub(super) fn of(connection_bytes: usize) -> Self {
        match connection_bytes {
            bytes if bytes <= LIGHT_CONNECTION_BYTES => Self::Light,
            bytes if bytes <= HEAVY_CONNECTION_BYTES => Self::Medium,
            _ => Self::Heavy,
        }
    }

    /// Returns how full the pool may be after a request of this rank has grown.
    fn ceiling_bytes(self, limit_bytes: usize) -> usize {
        let eighths = match self {
            Self::Light => 8,
            Self::Medium => 7,
            Self::Heavy => 6,
        };
        limit_bytes / 8 * eighths
    }
}

impl Pool {
    pub(super) fn waiting_requests(&self) -> usize {
        self.queues.iter().map(BTreeMap::len).sum()
    }

    /// Returns the grown holding of an upload that may reserve a part of its length.
    pub(super) fn try_step(
        &mut self,
        holding: Holding,
        bytes: usize,
        limit_bytes: usize,
    ) -> Option<Holding> {
        let is_plentiful = self.used_bytes + bytes <= limit_bytes / 2 + holding.bytes;
        (is_plentiful && self.waiting_requests() == 0).then(|| self.resize(holding, bytes))
    }

    /// Returns the grown holding of a request that need not wait.
    pub(super) fn try_grow(
        &mut self,
        holding: Holding,
        bytes: usize,
        rank: Rank,
        limit_bytes: usize,
    ) -> Option<Holding> {
        // A request never overtakes one of its own rank, or of a lighter one.
        let is_next = self.queues[..=rank as usize].iter().all(BTreeMap::is_empty);
        if holding.is_overdraft || is_next && self.fits(holding, bytes, rank, limit_bytes) {
            return Some(self.resize(holding, bytes));
        }

        // If the overdraft is free, nobody waits for it (invariant 2).
        (!self.is_overdrawn).then(|| self.overdraw(holding, bytes))
    }

    /// Sets the size of a holding, whether that fits or not.
    pub(super) fn resize(&mut self, holding: Holding, bytes: usize) -> Holding {
        if holding.is_overdraft {
            self.is_overdrawn = bytes > 0;
            return Holding { bytes, is_overdraft: self.is_overdrawn };
        }

        self.used_bytes = self.used_bytes - holding.bytes + bytes;
        Holding { bytes, is_overdraft: false }
    }

    /// Queues a request. Its holding must not change until it [leaves](Self::leave).
    pub(super) fn enqueue(
        &mut self,
        holding: Holding,
        wanted_bytes: usize,
        rank: Rank,
        waker: &Waker,
    ) -> Ticket {
        let number = self.next_number;
        self.next_number += 1;

        let waiter = Waiter { holding, wanted_bytes, waker: waker.clone() };
        self.queues[rank as usize].insert(number, waiter);
        Ticket { number, rank }
    }

    /// Updates a request that still waits. Returns false if the request has been served.
    pub(super) fn renew(&mut self, ticket: Ticket, wanted_bytes: usize, waker: &Waker) -> bool {
        let Some(waiter) = self.queues[ticket.rank as usize].get_mut(&ticket.number) else {
            return false;
        };
        waiter.wanted_bytes = wanted_bytes;
        waiter.waker.clone_from(waker);
        true
    }

    /// Ends a wait. Returns the new holding if the request has been served.
    pub(super) fn leave(&mut self, ticket: Ticket) -> Option<Holding> {
        self.queues[ticket.rank as usize].remove(&ticket.number);
        self.granted.remove(&ticket.number)
    }

    /// Gives memory to the waiting requests whose turn it is, and returns their wakers.
    pub(super) fn serve_waiting(&mut self, limit_bytes: usize) -> Vec<Waker> {
        let mut served = Vec::new();
        while let Some((ticket, fits)) = self.next_to_serve(limit_bytes)
            && let Some(waiter) = self.queues[ticket.rank as usize].remove(&ticket.number)
        {
            let holding = if fits {
                self.resize(waiter.holding, waiter.wanted_bytes)
            } else {
                self.overdraw(waiter.holding, waiter.wanted_bytes)
            };
            self.granted.insert(ticket.number, holding);
            served.push(waiter.waker);
        }
        served
    }

    /// Returns the request whose turn it is, and whether it fits without the overdraft.
    fn next_to_serve(&self, limit_bytes: usize) -> Option<(Ticket, bool)> {
        let first_of = |rank: Rank| {
            let (&number, waiter) = self.queues[rank as usize].first_key_value()?;
            Some((Ticket { number, rank }, waiter))
        };

        let (lightest, waiter) = Rank::ALL.into_iter().find_map(first_of)?;
        if self.fits(waiter.holding, waiter.wanted_bytes, lightest.rank, limit_bytes) {
            return Some((lightest, true));
        }

        let oldest = Rank::ALL.into_iter().filter_map(first_of).map(|(ticket, _)| ticket).min()?;
        (!self.is_overdrawn).then_some((oldest, false))
    }

    fn fits(&self, holding: Holding, bytes: usize, rank: Rank, limit_bytes: usize) -> bool {
        self.used_bytes - holding.bytes + bytes <= rank.ceiling_bytes(limit_bytes)
    }

    fn overdraw(&mut self, holding: Holding, bytes: usize) -> Holding {
        // The request leaves the pool, so that it cannot take what light connections rely on.
        self.used_bytes -= holding.bytes;
        self.is_overdrawn = true;
        Holding { bytes, is_overdraft: true }
    }
}
