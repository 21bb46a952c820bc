//! [`Unread`]: the native connections' part of the memory of unread responses.
//!
//! Only connections with more than [`FREE_HELD_BYTES`] count, or fewer with narrow [`Buffers`].
//! Large responses wait while the memory is used up, so these connections must keep reading, or be
//! closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kv_node::buffers::Buffers;
use kv_node::memory::{Charge, ResponseMemory};
use kv_node::settings::SettingsInForce;
use kv_proto::{LimitKind, RpcError, Setting};

use crate::bounds::FREE_HELD_BYTES;

/// The time in which a connection that counts must read [`FREE_HELD_BYTES`], if reads are waiting.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Reads may exceed the limit by one response, with a value of up to 10 MiB. This margin covers
/// that together with the doubling of the limit, which adds at least 4 MiB.
const OVERSHOOT_BYTES: u64 = 8 << 20;

/// The sum over the connections of one thread.
#[derive(Debug)]
pub(crate) struct Unread {
    memory: ResponseMemory,
    charge: Charge,
    all_bytes: Arc<AtomicUsize>,
    settings: SettingsInForce,
    /// When the connections that count are checked next. `None` while there are none.
    pub(crate) check_at: Option<Instant>,
}

/// One connection's part of the sum.
#[derive(Debug)]
pub(crate) struct Share {
    free_bytes: usize,
    bytes: usize,
    /// The bytes that the connection had sent at the last check, if it has counted since.
    sent_at_check: Option<u64>,
}

impl Share {
    pub(crate) fn new(buffers: Buffers) -> Self {
        Self { free_bytes: buffers.limit(FREE_HELD_BYTES), bytes: 0, sent_at_check: None }
    }
}

impl Unread {
    pub(crate) fn new(memory: &ResponseMemory, settings: &SettingsInForce) -> Self {
        Self {
            memory: memory.clone(),
            charge: memory.charge(0),
            all_bytes: Arc::default(),
            settings: settings.clone(),
            check_at: None,
        }
    }

    pub(crate) fn for_thread(&self) -> Self {
        Self { all_bytes: Arc::clone(&self.all_bytes), ..Self::new(&self.memory, &self.settings) }
    }

    /// Notes how much a connection has not read. Returns false if it must be closed immediately.
    pub(crate) fn update(&mut self, share: &mut Share, unread_bytes: usize) -> bool {
        let after = if unread_bytes > share.free_bytes { unread_bytes } else { 0 };
        let before = std::mem::replace(&mut share.bytes, after);
        if after == before {
            return true;
        }

        self.charge.set(self.charge.bytes() - before + after);
        // The addition wraps, so it also subtracts.
        let change = after.wrapping_sub(before);
        let all_bytes = self.all_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);

        if after == 0 {
            share.sent_at_check = None;
            return true;
        }
        self.check_at.get_or_insert_with(|| Instant::now() + CHECK_INTERVAL);

        // Large responses alone stay below this. But piles of small ones, and those from the
        // leader, have not waited for memory.
        let max_bytes = self.limit_bytes().saturating_mul(2).saturating_add(OVERSHOOT_BYTES);
        after < before || all_bytes as u64 <= max_bytes
    }

    /// Returns whether all connections must be passed to [`is_stalled`](Self::is_stalled) now.
    pub(crate) fn is_check_due(&mut self) -> bool {
        let is_due = self.check_at.is_some_and(|at| at <= Instant::now());
        if is_due {
            self.check_at = (self.charge.bytes() > 0).then(|| Instant::now() + CHECK_INTERVAL);
        }
        is_due
    }

    /// Returns whether a connection that has sent this much in total keeps other reads waiting.
    pub(crate) fn is_stalled(&self, share: &mut Share, sent_bytes: u64) -> bool {
        if share.bytes == 0 {
            return false;
        }

        let Some(sent_before) = share.sent_at_check.replace(sent_bytes) else { return false };
        sent_bytes - sent_before < FREE_HELD_BYTES as u64 && self.memory.is_contended()
    }

    #[cold]
    pub(crate) fn exceeded(&self) -> RpcError {
        LimitKind::ResponseMemory.reached(self.limit_bytes())
    }

    fn limit_bytes(&self) -> u64 {
        self.settings.get(Setting::MaxAnswerMemory)
    }
}
