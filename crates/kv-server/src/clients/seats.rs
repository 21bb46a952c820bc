//! [`Seats`]: counts the connections of clients, whichever thread has them.
//!
//! A connection takes its [`Seat`] when it is accepted, and keeps it in every queue and during its
//! handshake. It gives it up when it ends, or after the gateway has begun to count it. Only one
//! thread accepts connections, so their limit is exact.

use std::sync::Arc;

/// The counts. Each is the number of further owners of a pointer.
#[derive(Debug, Default)]
pub(super) struct Seats {
    taken: Arc<()>,
    new: Arc<()>,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(super) struct Seat {
    _taken: Arc<()>,
    new: Option<Arc<()>>,
}

impl Seats {
    pub(super) fn take(&self) -> Seat {
        Seat { _taken: Arc::clone(&self.taken), new: Some(Arc::clone(&self.new)) }
    }

    pub(super) fn taken(&self) -> usize {
        Arc::strong_count(&self.taken) - 1
    }

    /// Returns whether any connection may still turn out to speak HTTP.
    pub(super) fn are_any_new(&self) -> bool {
        Arc::strong_count(&self.new) > 1
    }
}

impl Seat {
    /// Notes that the connection speaks the native protocol.
    pub(super) fn settle(&mut self) {
        self.new = None;
    }
}
