//! [`Window`]: backpressure for watches. It limits the events that a client has not fetched yet.
//!
//! A reply is *direct* if it fits the memory that all windows share. Its client may leave it unread
//! for ever, because nobody waits for that memory.
//!
//! Any other reply is *paced*. Like a large read, it waits for the [`ResponseMemory`], and its
//! protocol takes that memory back from a client that does not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use handoff::Sender;

use super::handle::{ClientId, Message};
use crate::memory::{Charge, ResponseMemory, SMALL_RESPONSE_BYTES};

/// The memory of unfetched events that all clients share.
const SHARED_BYTES: usize = 16 << 20;

/// Each client may have one part in this many of the memory that is still free. So one that stalls
/// gets a mebibyte, a thousand get 16 KiB each, and there is always some left for the next one.
const PARTS: usize = 16;

const MIN_WINDOW_BYTES: usize = 4 << 10;

/// The events on their way to one client.
#[derive(Debug)]
pub(super) struct Window {
    client: ClientId,
    unfetched_bytes: AtomicUsize,
    /// The unfetched bytes of all clients.
    all_bytes: Arc<AtomicUsize>,
    /// The hub waits until the client has space.
    is_awaited: AtomicBool,
    messages: Sender<Message>,
}

/// Counts as unfetched until it is dropped.
#[derive(Debug)]
pub struct Unfetched {
    window: Option<Arc<Window>>,
    bytes: usize,
    /// The part of `bytes` that counts towards the sum of all windows.
    shared_bytes: usize,
    /// The memory of a paced reply.
    charge: Option<Charge>,
}

impl Window {
    pub(super) fn new(
        client: ClientId,
        all_bytes: Arc<AtomicUsize>,
        messages: Sender<Message>,
    ) -> Self {
        Self {
            client,
            unfetched_bytes: AtomicUsize::new(0),
            all_bytes,
            is_awaited: AtomicBool::new(false),
            messages,
        }
    }

    /// Returns the current size of the window. A reply may exceed it.
    pub(super) fn size_bytes(&self) -> usize {
        let free_bytes = SHARED_BYTES.saturating_sub(self.all_bytes.load(Ordering::Relaxed));
        MIN_WINDOW_BYTES.max(free_bytes / PARTS)
    }

    /// Returns the maximum size of a direct reply. Large events leave memory for small ones.
    pub(super) fn max_direct_bytes(&self, memory: &ResponseMemory) -> usize {
        let all_bytes = self.all_bytes.load(Ordering::Relaxed);
        let limit_bytes = memory.limit_bytes() / 2;
        let large_bytes = limit_bytes.saturating_sub(all_bytes);
        let small_bytes = (limit_bytes + SHARED_BYTES).saturating_sub(all_bytes);
        large_bytes.max(small_bytes.clamp(MIN_WINDOW_BYTES, SMALL_RESPONSE_BYTES))
    }

    /// Returns whether another reply may be sent. If not, [`Message::HasSpace`] comes later.
    pub(super) fn has_space(&self) -> bool {
        self.is_below(|| self.size_bytes())
    }

    /// Like [`has_space`](Self::has_space), for a paced reply. Behind an unread one, it would hold
    /// its memory where the protocol cannot take it back.
    pub(super) fn is_empty(&self) -> bool {
        self.is_below(|| 1)
    }

    fn is_below(&self, limit_bytes: impl Fn() -> usize) -> bool {
        let has_space = || self.unfetched_bytes.load(Ordering::SeqCst) < limit_bytes();
        if has_space() {
            return true;
        }

        self.is_awaited.store(true, Ordering::SeqCst);
        // The client may have fetched everything before the flag was set.
        has_space()
    }

    pub(super) fn add(self: &Arc<Self>, bytes: usize) -> Unfetched {
        self.unfetched_bytes.fetch_add(bytes, Ordering::SeqCst);
        self.all_bytes.fetch_add(bytes, Ordering::Relaxed);
        Unfetched { window: Some(Arc::clone(self)), bytes, shared_bytes: bytes, charge: None }
    }

    pub(super) fn add_paced(self: &Arc<Self>, charge: Charge) -> Unfetched {
        let bytes = charge.bytes();
        self.unfetched_bytes.fetch_add(bytes, Ordering::SeqCst);
        Unfetched { window: Some(Arc::clone(self)), bytes, shared_bytes: 0, charge: Some(charge) }
    }
}

impl Unfetched {
    pub fn none() -> Self {
        Self { window: None, bytes: 0, shared_bytes: 0, charge: None }
    }

    /// Returns the memory of a paced reply. The protocol drops it when it has counted the events
    /// itself, or has dropped them.
    pub fn take_charge(&mut self) -> Option<Charge> {
        self.charge.take()
    }
}

impl Drop for Unfetched {
    fn drop(&mut self) {
        let Some(window) = &self.window else { return };
        window.all_bytes.fetch_sub(self.shared_bytes, Ordering::Relaxed);
        let left = window.unfetched_bytes.fetch_sub(self.bytes, Ordering::SeqCst) - self.bytes;

        // Waking the hub only when half of the window is free costs fewer messages and scans.
        if left <= window.size_bytes() / 2 && window.is_awaited.swap(false, Ordering::SeqCst) {
            let _ = window.messages.send(Message::HasSpace(window.client));
        }
    }
}
