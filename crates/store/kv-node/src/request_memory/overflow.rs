//! [`Overflow`]: memory beside the budget, for the content of an upload that still waits.
//!
//! Behind a proxy, such an upload can block those that have memory, until its content is read. It
//! is not executed before it has its reservation. So it takes only its own size, and not the
//! multiple for which the budget leaves space.

use std::sync::atomic::Ordering::Relaxed;

use super::RequestMemory;

/// The overflow of one upload. That of all uploads together has at most the size of the budget.
#[derive(Debug)]
#[must_use]
pub struct Overflow {
    memory: RequestMemory,
    bytes: usize,
}

impl Overflow {
    pub(super) fn new(memory: RequestMemory) -> Self {
        Self { memory, bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows to `bytes` if all of them fit. A part would let no upload finish.
    pub fn try_grow(&mut self, bytes: usize) {
        let more_bytes = bytes.saturating_sub(self.bytes);
        let limit_bytes = self.memory.heap().share_until_rejection(self.memory.setting_bytes());

        let add = |used_bytes: usize| Some(used_bytes + more_bytes).filter(|it| *it <= limit_bytes);
        if self.memory.0.overflow_bytes.try_update(Relaxed, Relaxed, add).is_ok() {
            self.bytes += more_bytes;
        }
    }

    /// Keeps at most `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        let fewer_bytes = self.bytes.saturating_sub(bytes);
        self.memory.0.overflow_bytes.fetch_sub(fewer_bytes, Relaxed);
        self.bytes -= fewer_bytes;
    }
}

impl Drop for Overflow {
    fn drop(&mut self) {
        self.shrink(0);
    }
}
