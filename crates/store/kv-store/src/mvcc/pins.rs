//! [`Pins`]: keep compacted versions for reads that take several steps.
//!
//! A pin is local to one replica. It does not hold back the compacted revision, which is replicated
//! state, but only the removal of the versions below it, on which no command depends.
//!
//! Clients that need no history compact to the newest revision several times a second. Without a
//! pin, a long list would start over each time, and never finish.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kv_proto::Revision;

/// The pins of a store. Clones share them, on any thread.
#[derive(Clone, Debug)]
pub struct Pins(Arc<PinTable>);

#[derive(Debug)]
struct PinTable {
    /// The compacted revision of the store, or an earlier one.
    compacted: AtomicU64,
    /// The number of pins at each revision.
    counts: Mutex<BTreeMap<u64, usize>>,
    /// The first key of `counts`, or `u64::MAX`. Applying reads it for every entry, without a lock.
    oldest: AtomicU64,
}

/// Until it is dropped, [`Store::find_pinned`](crate::Store::find_pinned) can read every revision
/// that was readable when the pin was taken, and every later one.
///
/// There are two exceptions, after which such a read fails as compacted: the pinned history has
/// grown far beyond its limits, or a snapshot or an import has replaced it.
#[derive(Debug)]
#[must_use = "the versions are removed once this is dropped"]
pub struct Pin {
    pins: Pins,
    revision: u64,
}

impl Default for Pins {
    fn default() -> Self {
        Self(Arc::new(PinTable {
            compacted: AtomicU64::new(0),
            counts: Mutex::default(),
            oldest: AtomicU64::new(u64::MAX),
        }))
    }
}

impl Pins {
    /// Takes a pin. Do so before the first step of a read, whose revision is not known yet.
    pub fn pin(&self) -> Pin {
        self.pin_at(Revision::new(self.0.compacted.load(Ordering::Relaxed)))
    }

    /// Takes a pin for this revision and later ones. It cannot bring back what is removed already.
    pub fn pin_at(&self, revision: Revision) -> Pin {
        let revision = revision.get();
        self.change(|counts| *counts.entry(revision).or_default() += 1);
        Pin { pins: self.clone(), revision }
    }

    /// Notes the compacted revision for new pins, and returns the oldest pinned revision.
    pub(crate) fn oldest(&self, compacted: Revision) -> Option<Revision> {
        self.0.compacted.store(compacted.get(), Ordering::Relaxed);
        let oldest = self.0.oldest.load(Ordering::Acquire);
        (oldest != u64::MAX).then_some(Revision::new(oldest))
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<u64, usize>)) {
        let mut counts = self.0.counts.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut counts);
        let oldest = counts.first_key_value().map_or(u64::MAX, |(revision, _)| *revision);
        self.0.oldest.store(oldest, Ordering::Release);
    }
}

impl Pin {
    pub fn revision(&self) -> Revision {
        Revision::new(self.revision)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.pins.change(|counts| match counts.get_mut(&self.revision) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = counts.remove(&self.revision),
        });
    }
}
