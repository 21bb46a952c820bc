//! [`Window`]: backpressure for watches. It limits the events that a client has not fetched yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use handoff::Sender;

use super::handle::{ClientId, Message};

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
pub struct Unfetched(Option<(Arc<Window>, usize)>);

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

    /// Returns whether another reply may be sent. If not, [`Message::HasSpace`] comes later.
    pub(super) fn has_space(&self) -> bool {
        let has_space = || self.unfetched_bytes.load(Ordering::SeqCst) < self.size_bytes();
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
        Unfetched(Some((Arc::clone(self), bytes)))
    }
}

impl Unfetched {
    pub fn none() -> Self {
        Self(None)
    }
}

impl Drop for Unfetched {
    fn drop(&mut self) {
        let Some((window, bytes)) = &self.0 else { return };
        window.all_bytes.fetch_sub(*bytes, Ordering::Relaxed);
        let left = window.unfetched_bytes.fetch_sub(*bytes, Ordering::SeqCst) - bytes;

        // Waking the hub only when half of the window is free costs fewer messages and scans.
        if left <= window.size_bytes() / 2 && window.is_awaited.swap(false, Ordering::SeqCst) {
            let _ = window.messages.send(Message::HasSpace(window.client));
        }
    }
}
