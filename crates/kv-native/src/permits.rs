//! [`Permits`]: counts the connections of clients, whichever thread has them.
//!
//! A connection takes its [`Permit`] when it is accepted, and keeps it in every queue and during
//! its handshake. The permit is dropped when the connection closes, or after the gateway has begun
//! to count the connection. Only one thread accepts connections, so their limit is exact.

use std::sync::Arc;

/// Each count is the reference count of an `Arc`, less the reference in this struct.
#[derive(Debug, Default)]
pub(crate) struct Permits {
    taken: Arc<()>,
    /// The connections whose protocol is not known yet.
    new: Arc<()>,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    _taken: Arc<()>,
    new: Option<Arc<()>>,
}

impl Permits {
    pub(crate) fn take(&self) -> Permit {
        Permit { _taken: Arc::clone(&self.taken), new: Some(Arc::clone(&self.new)) }
    }

    pub(crate) fn taken(&self) -> usize {
        Arc::strong_count(&self.taken) - 1
    }

    /// Returns whether any connection may still turn out to speak HTTP.
    pub(crate) fn are_any_new(&self) -> bool {
        Arc::strong_count(&self.new) > 1
    }
}

impl Permit {
    /// Notes that the connection speaks the native protocol.
    pub(crate) fn mark_native(&mut self) {
        self.new = None;
    }
}
