//! [`Schedule`]: the queue of future events, which alone advances simulated time.

use std::collections::BTreeMap;

use raft_core::Time;

/// Events ordered by time, and by insertion order for equal times.
#[derive(Debug)]
pub struct Schedule<E> {
    due: BTreeMap<(Time, u64), E>,
    added: u64,
}

impl<E> Default for Schedule<E> {
    fn default() -> Self {
        Self { due: BTreeMap::new(), added: 0 }
    }
}

impl<E> Schedule<E> {
    /// Adds an event.
    pub fn push(&mut self, at: Time, event: E) {
        self.added += 1;
        self.due.insert((at, self.added), event);
    }

    /// Removes and returns the next event.
    pub fn pop(&mut self) -> Option<(Time, E)> {
        self.due.pop_first().map(|((at, _), event)| (at, event))
    }
}
