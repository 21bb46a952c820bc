//! [`ResponseMemory`]: the memory of responses in transit, and of large ones that are unread.
//!
//! This only counts. The node enforces the limit where it knows the size of a response before it
//! loads the values: a large read waits there until memory is free. To end the wait, code that
//! holds memory for a client that does not read gives it up while the memory is
//! [contended](ResponseMemory::is_contended).
//!
//! A list needs the memory of one page, which is at most 4 MiB or one value. A revision of any size
//! needs 1 MiB and one event for each watch that receives it.
//!
//! # What `max-answer-memory` does not cover
//!
//! - Unread watch events take up to 16 MiB for all clients together, plus 4 KiB and one response
//!   for each client.
//! - Each connection or stream has about 64 KiB of buffers.
//! - Open HTTP/2 streams and their send buffers have a separate budget of the same size. Above it,
//!   calls and watches fail if their connection holds more than 4 MiB. Connections without a login
//!   share another quarter of that budget, and each may always hold 64 KiB.
//! - A response that is built as a whole counts only once it is complete.
//! - Writes that return previous values do not wait. Native connections are closed if their unread
//!   responses exceed twice the limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// A response of up to this size is small: it never waits for other clients to read theirs.
pub const SMALL_RESPONSE_BYTES: usize = 64 << 10;

/// The count and its limit. Clones share them, on any thread.
#[derive(Clone, Debug)]
pub struct ResponseMemory(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    used_bytes: AtomicUsize,
    transit_bytes: AtomicUsize,
    limit_bytes: AtomicUsize,
    has_waiting_reads: AtomicBool,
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

impl Default for ResponseMemory {
    fn default() -> Self {
        Self(Arc::new(Counts {
            used_bytes: AtomicUsize::new(0),
            transit_bytes: AtomicUsize::new(0),
            limit_bytes: AtomicUsize::new(usize::MAX),
            has_waiting_reads: AtomicBool::new(false),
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

    pub fn limit_bytes(&self) -> usize {
        self.0.limit_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.0.limit_bytes.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    pub(crate) fn set_waiting(&self, has_waiting_reads: bool) {
        self.0.has_waiting_reads.store(has_waiting_reads, Ordering::Relaxed);
    }

    /// Returns whether more than half of the memory is free.
    pub fn is_plentiful(&self) -> bool {
        self.is_plentiful_with(0)
    }

    /// Returns whether more than half of the memory would still be free after this charge.
    pub fn is_plentiful_with(&self, bytes: usize) -> bool {
        self.used_bytes().saturating_add(bytes) < self.limit_bytes() / 2
    }

    /// Returns whether reads are waiting because of unread responses, and not merely for the disk.
    pub fn is_contended(&self) -> bool {
        self.0.has_waiting_reads.load(Ordering::Relaxed) && !self.is_plentiful()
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

impl Drop for InTransit {
    fn drop(&mut self) {
        self.memory.0.transit_bytes.fetch_sub(self.bytes, Ordering::Release);
    }
}
