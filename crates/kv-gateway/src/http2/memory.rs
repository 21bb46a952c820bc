//! [`Memory`]: the bytes that requests and their unsent responses hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A connection may hold this much whatever the others do: enough for a request of the default
/// maximum size.
const OWN_BYTES: usize = 4 << 20;

/// Counts the bytes of one connection, and those of all connections together.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    own_bytes: usize,
    all_bytes: Arc<AtomicUsize>,
}

impl Memory {
    pub(crate) fn for_connection(&self) -> Self {
        Self { own_bytes: 0, all_bytes: Arc::clone(&self.all_bytes) }
    }

    /// Returns true if this connection must not take more. A client that hoards memory does not
    /// make the requests of modest ones fail.
    pub(crate) fn is_exhausted(&self, max_bytes: usize) -> bool {
        self.own_bytes > OWN_BYTES && self.all_bytes.load(Ordering::Relaxed) > max_bytes
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.own_bytes += bytes;
        self.all_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn remove(&mut self, bytes: usize) {
        self.own_bytes -= bytes;
        self.all_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(super) fn all_bytes(&self) -> usize {
        self.all_bytes.load(Ordering::Relaxed)
    }
}
