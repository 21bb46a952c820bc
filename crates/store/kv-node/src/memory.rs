//! [`ResponseMemory`]: the memory of responses in transit, and of large ones that are unread.
//!
//! Whatever a client makes a node hold is charged to a budget that follows the node's memory, or
//! fits the [buffers](crate::buffers) of its connection, whose number follows that memory too.
//! `docs/internals/design/budgets.md` lists the budgets. This one is `max-answer-memory`.
//!
//! This only counts. Whoever is about to create a large response waits until there is
//! [space](ResponseMemory::has_space): a read, the response to a write, or an event. To end the
//! wait, code that holds memory for a client that does not read gives it up while the memory is
//! [contended](ResponseMemory::is_contended).
//!
//! A list needs the memory of one page, which is at most 4 MiB or one value. A revision of any size
//! needs 1 MiB and one event for each watch that receives it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::buffers::NARROW_BUFFER_BYTES;
use crate::heap_limit::HeapLimit;

/// A response of up to this size is [small](ResponseMemory::small_bytes), while memory lasts.
pub const SMALL_RESPONSE_BYTES: usize = 64 << 10;

/// The time between two checks for free memory during a wait.
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The count and its limit. Clones share them, on any thread.
#[derive(Clone, Debug)]
pub struct ResponseMemory(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    used_bytes: AtomicUsize,
    transit_bytes: AtomicUsize,
    limit_bytes: AtomicUsize,
    heap: HeapLimit,
    waiting_queues: AtomicUsize,
}

/// Bytes that count as used until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    memory: ResponseMemory,
    bytes: usize,
}

/// Bytes that count as in transit to the thread of their protocol until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct InTransit {
    memory: ResponseMemory,
    bytes: usize,
}

/// Shows that somebody waits for memory, until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Waiting(ResponseMemory);

impl Default for ResponseMemory {
    fn default() -> Self {
        Self(Arc::new(Counts {
            used_bytes: AtomicUsize::new(0),
            transit_bytes: AtomicUsize::new(0),
            limit_bytes: AtomicUsize::new(usize::MAX),
            heap: HeapLimit::default(),
            waiting_queues: AtomicUsize::new(0),
        }))
    }
}

impl ResponseMemory {
    /// Counts bytes that exist already, whatever the limit is.
    pub fn charge(&self, bytes: usize) -> Charge {
        self.0.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { memory: self.clone(), bytes }
    }

    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Ordering::Relaxed)
    }

    /// Counts responses that their protocol does not have yet, as if they shared no values.
    pub fn reserve(&self, bytes: usize) -> InTransit {
        self.0.transit_bytes.fetch_add(bytes, Ordering::Relaxed);
        InTransit { memory: self.clone(), bytes }
    }

    pub fn transit_bytes(&self) -> usize {
        self.0.transit_bytes.load(Ordering::Acquire)
    }

    /// Returns the current limit, which is below the setting while the node is short of memory.
    pub fn limit_bytes(&self) -> usize {
        self.0.heap.share_until_wait(self.setting_bytes())
    }

    /// Returns the limit that all budgets of the node share.
    pub(crate) fn heap(&self) -> &HeapLimit {
        &self.0.heap
    }

    /// Returns `max-answer-memory`.
    pub(crate) fn setting_bytes(&self) -> usize {
        self.0.limit_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the largest response that never waits for other clients to read theirs.
    #[inline]
    pub fn small_bytes(&self) -> usize {
        if self.0.heap.may_run_short() { NARROW_BUFFER_BYTES } else { SMALL_RESPONSE_BYTES }
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.0.limit_bytes.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Returns whether another large response may be created. So the limit is exceeded by at most
    /// one response of each kind.
    pub fn has_space(&self) -> bool {
        // A response counts as unread before it stops counting as in transit.
        self.transit_bytes() + self.used_bytes() < self.limit_bytes().max(1)
    }

    pub fn wait(&self) -> Waiting {
        self.0.waiting_queues.fetch_add(1, Ordering::Relaxed);
        Waiting(self.clone())
    }

    /// Begins or ends the wait of a queue.
    pub(crate) fn set_waiting(&self, waiting: &mut Option<Waiting>, is_waiting: bool) {
        if waiting.is_some() != is_waiting {
            *waiting = is_waiting.then(|| self.wait());
        }
    }

    /// Returns whether more than half of the memory is free.
    pub fn is_plentiful(&self) -> bool {
        self.is_plentiful_with(0)
    }

    /// Returns whether more than half of the memory would still be free after this charge.
    pub fn is_plentiful_with(&self, bytes: usize) -> bool {
        self.used_bytes().saturating_add(bytes) < self.limit_bytes() / 2
    }

    /// Returns whether anybody waits because of unread responses, and not merely for the disk.
    pub fn is_contended(&self) -> bool {
        self.0.waiting_queues.load(Ordering::Relaxed) > 0 && !self.is_plentiful()
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn set(&mut self, bytes: usize) {
        // The addition wraps, so it also subtracts.
        self.memory.0.used_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.0.waiting_queues.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for InTransit {
    fn drop(&mut self) {
        self.memory.0.transit_bytes.fetch_sub(self.bytes, Ordering::Release);
    }
}
