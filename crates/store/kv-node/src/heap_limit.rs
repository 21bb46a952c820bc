//! [`HeapLimit`]: makes the budgets of a node share its memory.
//!
//! Each budget may be large, because clients rarely fill all of them together. When they do, or
//! when the keys leave little memory, the heap nears this limit, and the budgets shrink. The heap
//! is measured, so it includes whatever a budget estimates too low.
//!
//! A connection may fill its [`Buffers`] at any time, without asking a budget. So the budgets that
//! make calls wait also leave room for its [`Allowance`]. Those that reject calls do not, because
//! most connections stay idle. Only the limits for a connection's further streams do.
//!
//! A call that was admitted needs memory for its response later. That [`Promise`] counts as used.
//!
//! Each connection may hold a little whatever the budgets say. If thousands of them
//! [overrun](HeapLimit::is_overrun) the limit with that, the node gives up some of them.
//!
//! Only a binary with the allocator [`allocator::Counting`] has this limit.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::buffers::Buffers;

/// A budget may take one part in this many of what is left. Several budgets may be in use, and a
/// call takes a multiple of what it is charged.
const PARTS: u64 = 4;

/// A budget keeps one part in this many of its size, so that large calls still advance.
const REMAINING_PART: usize = 8;

/// A node is short of memory with less left than one part in this many of its limit, or than the
/// maximum if that is less.
const SHORT_PART: u64 = 6;
const MAX_SHORT_BYTES: u64 = 32 << 20;

/// Bursts of calls exceed the limit briefly, and by less than this.
const OVERRUN_BYTES: u64 = 16 << 20;

/// The memory of a node's binary and stacks.
const OUTSIDE_BYTES: u64 = 32 << 20;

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
    promised_bytes: AtomicU64,
}

/// The buffers of a connection, which count until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Allowance {
    counts: Arc<Counts>,
    buffers: Buffers,
}

/// Memory that is not allocated yet, but counts as used until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Promise {
    counts: Arc<Counts>,
    bytes: usize,
}

impl Default for HeapLimit {
    fn default() -> Self {
        Self(Arc::new(Counts {
            node_bytes: AtomicU64::new(u64::MAX),
            wide_connections: AtomicU64::new(0),
            allowed_bytes: AtomicU64::new(0),
            promised_bytes: AtomicU64::new(0),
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

    /// Returns an empty promise, which can [grow](Promise::add).
    pub fn promise(&self) -> Promise {
        Promise { counts: Arc::clone(&self.0), bytes: 0 }
    }

    /// Returns whether this much memory is left beside the allowances.
    #[inline]
    pub fn can_hold(&self, bytes: u64) -> bool {
        bytes <= self.spare_bytes()
    }

    /// Returns whether the node would be short of memory if its connections became busy.
    #[inline]
    pub fn may_run_short(&self) -> bool {
        !self.can_hold(self.short_bytes())
    }

    pub fn is_short(&self) -> bool {
        self.left_bytes() < self.short_bytes()
    }

    /// Returns whether the heap is so far beyond its limit that nothing lasting may be added.
    pub fn is_overrun(&self) -> bool {
        self.overrun_bytes() > 0
    }

    /// Returns by how much the heap is [overrun](Self::is_overrun).
    pub fn overrun_bytes(&self) -> u64 {
        let threshold_bytes = limit_bytes(self.0.node_bytes.load(Relaxed)) + OVERRUN_BYTES;
        let overrun_bytes = allocator::live_bytes().unwrap_or(0).saturating_sub(threshold_bytes);
        if overrun_bytes > 0 {
            // The keys cannot use what the threads of closed connections have freed.
            allocator::return_freed_memory_soon();
        }
        overrun_bytes
    }

    /// Returns the sum of all [promises](Promise).
    pub fn promised_bytes(&self) -> usize {
        usize::try_from(self.0.promised_bytes.load(Relaxed)).unwrap_or(usize::MAX)
    }

    /// Returns how much of a budget may be used before calls wait.
    #[inline]
    pub(crate) fn share_until_wait(&self, budget_bytes: usize) -> usize {
        share(budget_bytes, self.spare_bytes())
    }

    /// Returns how much of a budget may be used before calls are rejected.
    #[inline]
    pub fn share_until_rejection(&self, budget_bytes: usize) -> usize {
        share(budget_bytes, self.left_bytes())
    }

    #[inline]
    fn short_bytes(&self) -> u64 {
        MAX_SHORT_BYTES.min(limit_bytes(self.0.node_bytes.load(Relaxed)) / SHORT_PART)
    }

    #[inline]
    fn spare_bytes(&self) -> u64 {
        self.left_bytes().saturating_sub(self.0.allowed_bytes.load(Relaxed))
    }

    #[inline]
    fn left_bytes(&self) -> u64 {
        let limit_bytes = limit_bytes(self.0.node_bytes.load(Relaxed));
        let promised_bytes = self.0.promised_bytes.load(Relaxed);
        let left_bytes = |live_bytes| limit_bytes.saturating_sub(live_bytes + promised_bytes);
        allocator::live_bytes().map_or(u64::MAX, left_bytes)
    }
}

#[inline]
fn share(budget_bytes: usize, left_bytes: u64) -> usize {
    let share_bytes = usize::try_from(left_bytes / PARTS).unwrap_or(usize::MAX);
    if share_bytes < budget_bytes / 2 {
        // Other threads cannot use what one thread has freed.
        allocator::return_freed_memory_soon();
    }
    share_bytes.clamp(budget_bytes / REMAINING_PART, budget_bytes)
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

impl Promise {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.counts.promised_bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub fn remove(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.counts.promised_bytes.fetch_sub(bytes as u64, Relaxed);
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.remove(self.bytes);
    }
}

fn allowance_bytes(buffers: Buffers) -> u64 {
    match buffers {
        Buffers::Wide => WIDE_ALLOWANCE_BYTES,
        Buffers::Narrow => NARROW_ALLOWANCE_BYTES,
    }
}

/// Leaves an eighth for the gaps between the heap's blocks, and for the kernel's buffers.
fn limit_bytes(node_bytes: u64) -> u64 {
    (node_bytes / 8 * 7).saturating_sub(OUTSIDE_BYTES).max(node_bytes / 2)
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
            assert!(left_bytes >= node_bytes / 5, "{left_bytes} of {node_bytes}");
        }
    }

    #[test]
    fn a_budget_shrinks_gradually_to_an_eighth() {
        let shares = [1024, 128, 64, 16, 0].map(|left_mib| share(32 << 20, left_mib << 20) >> 20);
        assert_eq!(shares, [32, 32, 16, 4, 4]);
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
