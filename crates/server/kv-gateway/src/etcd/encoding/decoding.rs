//! [`Decoding`]: requests with many elements take turns at the memory for their decoded form.
//!
//! A request of 2 KiB can take thirty times as much while it is executed. A request that has its
//! turn waits for no further memory, so turns and uploads cannot wait for each other in a circle.

use kv_node::request_memory::{RequestMemory, Reservation};
use tokio::sync::{Semaphore, SemaphorePermit};

/// A request with up to this many elements needs no turn.
pub(crate) const FEW_ELEMENTS: usize = 32;

/// The memory of the largest element, a step of a transaction, in all of its decoded forms.
const ELEMENT_BYTES: usize = 512;

/// The number of equal parts of the memory. Permits count parts, because the budget can change.
const PARTS: u32 = 1 << 16;

#[derive(Debug)]
pub(crate) struct Decoding(Semaphore);

/// Lasts until it is dropped.
pub(crate) struct Turn<'a> {
    _permit: Option<SemaphorePermit<'a>>,
    _charge: Reservation,
}

impl Decoding {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(PARTS as usize))
    }

    /// Waits in order of arrival. A request that needs more than all of the memory runs alone.
    pub(crate) async fn turn(&self, memory: &RequestMemory, elements: usize) -> Turn<'_> {
        let all_bytes = memory.decoding_bytes();
        let bytes = (elements * ELEMENT_BYTES).min(all_bytes);
        let parts = (bytes as u64 * u64::from(PARTS)).div_ceil(all_bytes as u64);

        let permit = self.0.acquire_many(u32::try_from(parts).unwrap_or(PARTS)).await;
        Turn { _permit: permit.ok(), _charge: memory.charge(bytes) }
    }
}
