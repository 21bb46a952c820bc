//! [`Window`]: the part of the budget that covers what a client may send without asking.
//!
//! A busy connection keeps its window for as long as it is busy. That is why windows have a share
//! of their own, and why nobody waits for one: a smaller window only makes a connection slower.

use super::{Login, RequestMemory};

/// The memory of one connection's window. It returns to the budget when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Window {
    memory: RequestMemory,
    bytes: usize,
}

impl Window {
    pub(super) fn new(memory: RequestMemory) -> Self {
        Self { memory, bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Moves the size as close to `wanted_bytes` as the budget allows.
    pub fn resize(&mut self, wanted_bytes: usize) {
        if wanted_bytes == self.bytes {
            return;
        }

        self.bytes = self.memory.update(Login::Valid, |pool, limit_bytes| {
            // Half of what is left of the share stays for the next connection.
            let others_bytes = pool.window_bytes - self.bytes;
            let share_bytes = (limit_bytes / 4).saturating_sub(others_bytes) / 2;
            let fitting_bytes = self.bytes + limit_bytes.saturating_sub(pool.used_bytes);

            // What the client has been granted stays covered, even if the budget was lowered.
            let max_bytes = share_bytes.min(fitting_bytes).max(self.bytes);
            let bytes = wanted_bytes.min(max_bytes);

            pool.window_bytes = others_bytes + bytes;
            pool.used_bytes = pool.used_bytes - self.bytes + bytes;
            bytes
        });
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.resize(0);
    }
}
