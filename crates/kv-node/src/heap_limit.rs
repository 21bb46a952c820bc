//! [`HeapLimit`]: makes the budgets of a node share its memory.
//!
//! Each budget may be large, because clients rarely fill all of them together. When they do, or
//! when the keys leave little memory, the heap reaches this limit, and the budgets shrink. The heap
//! is measured, so it includes whatever a budget estimates too low.
//!
//! A connection may fill its [`Buffers`] at any time, without asking a budget. So its [`Allowance`]
//! counts as used while it is open.
//!
//! Only a binary with the allocator [`allocator::Counting`] has this limit.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::memory::Buffers;

/// Beyond the limit, a budget keeps one part in this many, so that large calls still advance.
const REMAINING_PART: usize = 8;

/// The memory of a node outside its heap: the binary, the stacks and the kernel's buffers.
const OUTSIDE_BYTES: u64 = 64 << 20;

/// A node affords one connection with wide buffers for this much of its memory.
const MEMORY_PER_WIDE_CONNECTION_BYTES: u64 = 1 << 20;

/// What a busy connection holds beyond an idle one, roughly.
const WIDE_ALLOWANCE_BYTES: u64 = 128 << 10;
const NARROW_ALLOWANCE_BYTES: u64 = 16 << 10;

/// The limit of one node. Clones share it, on any thread.
#[derive(Clone, Debug)]
pub struct HeapLimit(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    node_bytes: AtomicU64,
    wide_connections: AtomicU64,
    allowed_bytes: AtomicU64,
}

/// The buffers of a connection, which count until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Allowance {
    counts: Arc<Counts>,
    buffers: Buffers,
}

impl Default for HeapLimit {
    fn default() -> Self {
        Self(Arc::new(Counts {
            node_bytes: AtomicU64::new(u64::MAX),
            wide_connections: AtomicU64::new(0),
            allowed_bytes: AtomicU64::new(0),
        }))
    }
}

impl HeapLimit {
    /// Follows the memory of the node, if that is known.
    pub(crate) fn follow(&self, node_bytes: Option<u64>) {
        self.0.node_bytes.store(node_bytes.unwrap_or(u64::MAX), Relaxed);
    }

    /// Returns the allowance of a new connection. It keeps its buffers, because a window that a
    /// client has been granted cannot be taken back.
    pub fn allow_connection(&self) -> Allowance {
        let affordable = self.0.node_bytes.load(Relaxed) / MEMORY_PER_WIDE_CONNECTION_BYTES;
        let add_wide = |count: u64| (count < affordable).then_some(count + 1);
        let is_wide = self.0.wide_connections.try_update(Relaxed, Relaxed, add_wide).is_ok();

        let buffers = if is_wide { Buffers::Wide } else { Buffers::Narrow };
        self.0.allowed_bytes.fetch_add(allowance_bytes(buffers), Relaxed);
        Allowance { counts: Arc::clone(&self.0), buffers }
    }

    /// Returns whether the node itself has this much memory left, beyond the limit too.
    pub fn can_hold(&self, bytes: u64) -> bool {
        self.used_bytes() + bytes + OUTSIDE_BYTES <= self.0.node_bytes.load(Relaxed)
    }

    /// Returns how much of a budget may be used now.
    #[inline]
    pub(crate) fn share(&self, budget_bytes: usize) -> usize {
        if self.used_bytes() <= limit_bytes(self.0.node_bytes.load(Relaxed)) {
            return budget_bytes;
        }

        // Other threads cannot use what one thread has freed.
        allocator::return_freed_memory_soon();
        budget_bytes / REMAINING_PART
    }

    #[inline]
    fn used_bytes(&self) -> u64 {
        allocator::live_bytes().map_or(0, |bytes| bytes + self.0.allowed_bytes.load(Relaxed))
    }
}

impl Allowance {
    pub fn buffers(&self) -> Buffers {
        self.buffers
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        self.counts.allowed_bytes.fetch_sub(allowance_bytes(self.buffers), Relaxed);
        self.counts.wide_connections.fetch_sub((self.buffers == Buffers::Wide).into(), Relaxed);
    }
}

fn allowance_bytes(buffers: Buffers) -> u64 {
    match buffers {
        Buffers::Wide => WIDE_ALLOWANCE_BYTES,
        Buffers::Narrow => NARROW_ALLOWANCE_BYTES,
    }
}

/// Leaves a quarter for the calls that have begun, and for the gaps between the heap's blocks.
fn limit_bytes(node_bytes: u64) -> u64 {
    (node_bytes / 4 * 3).saturating_sub(OUTSIDE_BYTES).max(node_bytes / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::state_memory_bytes;

    /// Otherwise, the keys alone would keep the budgets small.
    #[test]
    fn a_full_state_leaves_memory_for_clients() {
        for node_bytes in [256 << 20, 512 << 20, 1 << 30, 8 << 30, 64 << 30] {
            let left_bytes = limit_bytes(node_bytes) - state_memory_bytes(node_bytes);
            assert!(left_bytes >= node_bytes / 14, "{left_bytes} of {node_bytes}");
        }
    }

    #[test]
    fn a_closed_connection_leaves_its_wide_buffers_to_the_next() {
        let heap = HeapLimit::default();
        heap.follow(Some(2 << 20));

        let [first, second, third] = [(); 3].map(|()| heap.allow_connection());
        assert_eq!([second.buffers(), third.buffers()], [Buffers::Wide, Buffers::Narrow]);

        drop(third);
        assert_eq!(heap.allow_connection().buffers(), Buffers::Narrow);
        drop(first);
        assert_eq!(heap.allow_connection().buffers(), Buffers::Wide);
        assert_eq!(heap.0.allowed_bytes.load(Relaxed), WIDE_ALLOWANCE_BYTES);
    }
}
