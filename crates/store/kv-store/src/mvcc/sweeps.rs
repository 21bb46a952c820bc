//! Large deletions in the index: their keys are gone immediately, and are *swept* later.
//!
//! Deleting a key normally creates three things: a tombstone [`Version`] in the key's [`History`],
//! a numbered [`Record`] in the value log, and an entry in [`Links`] that leads from that record to
//! the key's previous one. This takes about a microsecond, so a million keys would stall the store
//! for a second. To *sweep* a key is to do this work afterwards.
//!
//! A large deletion only reserves a record number for each key, and queues a [`Sweep`]. It hides
//! its keys from lookups in `Index::live`, the map of the live keys, in one of two ways:
//!
//! * The keys of a range are *detached*: their leaves move out of the map of the live keys.
//! * The keys of a lease may be anywhere in that map, so they stay *attached*. A lookup recognises
//!   them by their lease. One that is in the way of a write is detached first.
//!
//! Either way the history of the key is untouched, and serves reads of earlier revisions. If the
//! key is put again, it gets a new id, its *successor*, and a new history. Sweeping the key joins
//! the two histories. For example:
//!
//! ```text
//! put "a"          record 1, under id 0
//! delete a range   record 2 is reserved; "a" with id 0 moves from `live` into the sweep
//! put "a"          record 3, under the successor id 1
//! sweep "a"        record 2 is created; the links are 3 -> 2 -> 1; id 0 is free again
//! ```
//!
//! Invariants:
//! 1. No lookup depends on how far a sweep is.
//! 2. Deletions are swept oldest first, and the keys of each in ascending order. The reserved
//!    record numbers are used in the same order.
//! 3. No version is removed while a sweep is unfinished.

use std::collections::BTreeSet;
use std::iter;

use kv_proto::span::Span;
use kv_proto::{LeaseId, Revision};

use super::history::History;
use super::index::{Boxed, Index, merged};
use super::key::Key;
use super::keys::Keys;
use super::links::{Links, Previous};
use super::version::{KeyId, Version, VersionState};
use crate::value_log::Record;

/// The keys that a large deletion removes.
#[derive(Debug)]
pub(crate) enum DeletionTarget<'a> {
    Range(Span<'a>),
    Lease(LeaseId, BTreeSet<Key>),
}

/// The keys of a deletion that are not swept yet: at least one.
#[derive(Debug)]
pub(crate) struct Sweep {
    /// The revision of the deletion.
    pub(super) revision: Revision,
    /// The record number that is reserved for the next key.
    seq: u64,
    /// The index of the next key among the changes of `revision`.
    sub: u32,
    /// The keys that were moved out of `Index::live`, with their ids.
    detached: Keys,
    /// The keys of `lease` that are still in `Index::live`.
    attached: BTreeSet<Key>,
    /// The revoked or expired lease, or `None` if a range was deleted.
    lease: Option<LeaseId>,
}

/// A key that has just been swept, with the tombstone record that the caller has to write.
#[derive(Debug)]
pub(crate) struct Swept<'a> {
    pub(crate) record: Record<'a>,
    /// The number of the record that it superseded.
    pub(crate) superseded: u64,
    /// The size of the value in that record.
    pub(crate) old_bytes: Option<u32>,
    /// The lease that the key had, unless it was put again with the same one.
    pub(crate) left_lease: Option<LeaseId>,
}

impl Sweep {
    pub(super) fn detached(&self) -> &Keys {
        &self.detached
    }

    /// Returns the keys of a sweep that has just begun, in order.
    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        let detached = self.detached.within(Span::From(b"")).map(|(key, _)| key);
        detached.chain(&self.attached).map(Key::as_slice)
    }

    fn attached(&self, span: Span<'_>) -> impl Iterator<Item = &Key> {
        self.attached.range::<[u8], _>(span.bounds())
    }
}

impl Index {
    /// Returns the revision of the oldest deletion that is not swept.
    pub(crate) fn oldest_unswept(&self) -> Option<Revision> {
        self.sweeps.front().map(|sweep| sweep.revision)
    }

    /// Returns whether a deletion is not swept completely.
    #[inline]
    pub(crate) fn is_sweeping(&self) -> bool {
        !self.sweeps.is_empty()
    }

    /// The number of deletions that are not swept completely.
    pub(crate) fn sweeps(&self) -> usize {
        self.sweeps.len()
    }

    /// Deletes keys at `revision`. The first of their records has the number `seq`, and the place
    /// `sub` in that revision.
    pub(crate) fn begin_sweep(
        &mut self,
        target: DeletionTarget<'_>,
        revision: Revision,
        seq: u64,
        sub: u32,
    ) -> &Sweep {
        let (detached, attached, lease) = match target {
            DeletionTarget::Range(span) => {
                // Attached keys in the span belong to earlier deletions, so move them out first.
                self.detach(span);
                (self.live.take(span), BTreeSet::new(), None)
            }
            DeletionTarget::Lease(lease, keys) => (Keys::default(), keys, Some(lease)),
        };

        self.sweeps.push_back(Sweep { revision, seq, sub, detached, attached, lease });
        &self.sweeps[self.sweeps.len() - 1]
    }

    /// Returns the revision that deleted an attached key, or `None` if the key is not attached.
    #[inline]
    pub(super) fn ended_at(&self, id: KeyId) -> Option<Revision> {
        if self.is_sweeping() { self.find_end(id) } else { None }
    }

    #[cold]
    fn find_end(&self, id: KeyId) -> Option<Revision> {
        let (version, live) = self.history(id).live()?;
        let lease = live.lease?;
        // A lease with the same id may have been granted since.
        let ends = |sweep: &&Sweep| sweep.lease == Some(lease) && version.modified < sweep.revision;
        self.sweeps.iter().find(ends).map(|sweep| sweep.revision)
    }

    /// Returns whether a read of `span` meets keys of an ended lease. It has to skip them one by
    /// one.
    pub(crate) fn has_attached(&self, span: Span<'_>) -> bool {
        self.sweeps.iter().any(|sweep| sweep.attached(span).next().is_some())
    }

    /// Counts the keys in `span` that are deleted, but still in the map of the live keys.
    #[cold]
    pub(super) fn count_attached(&self, span: Span<'_>) -> usize {
        let count = |sweep: &Sweep| {
            let ends = [sweep.attached.first(), sweep.attached.last()];
            let has_all = ends.into_iter().flatten().all(|key| span.contains(key.as_slice()));
            if has_all { sweep.attached.len() } else { sweep.attached(span).count() }
        };
        self.sweeps.iter().map(count).sum()
    }

    /// Returns whether a deleted range has keys from `first` to `last` that are not swept yet.
    pub(crate) fn has_unswept_range(&self, first: &[u8], last: &[u8]) -> bool {
        let ranges = self.sweeps.iter().filter(|sweep| sweep.lease.is_none());
        let mut lowest = ranges.filter_map(|sweep| sweep.detached.range(first, None).next());
        lowest.any(|(key, _)| key.as_slice() <= last)
    }

    /// Returns the lease of a key that exists now.
    pub(crate) fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.history(self.find(key)?).live()?.1.lease
    }

    /// Takes the keys of ended leases in `span` out of the map of the live keys.
    #[cold]
    pub(super) fn detach(&mut self, span: Span<'_>) {
        for sweep in &mut self.sweeps {
            for key in sweep.attached(span).cloned().collect::<Vec<_>>() {
                sweep.attached.remove(&key);
                if let Some(id) = self.live.remove(key.as_slice()) {
                    sweep.detached.get_or_insert(key.as_slice(), None, || id);
                }
            }
        }
    }

    /// Returns the keys of `span` whose last change is a deletion that is not swept yet, in order,
    /// each with the revision of its deletion.
    pub(super) fn unswept_deletions<'a>(
        &'a self,
        span: Span<'a>,
    ) -> Boxed<'a, (&'a [u8], Revision)> {
        let mut all: Boxed<'a, (&[u8], Revision)> = Box::new(iter::empty());
        for (sweep_index, sweep) in self.sweeps.iter().enumerate() {
            let detached = sweep.detached.within(span).map(|(key, _)| key.as_slice());
            let detached = detached.filter(move |key| self.successor(key, sweep_index).is_none());
            let keys = merged(detached, sweep.attached(span).map(Key::as_slice), |key| *key);
            all = Box::new(merged(all, keys.map(|key| (key, sweep.revision)), |(key, _)| *key));
        }
        all
    }

    /// Returns the histories of a key, newest first: for each the revision of its unswept deletion,
    /// if it has one, and the number of its last record.
    pub(crate) fn histories_of(&self, key: &[u8]) -> Vec<(Option<Revision>, u64)> {
        let newest = self.live.get(key).or_else(|| self.deleted.get(key));
        let newest = newest.map(|id| (self.ended_at(id), id));

        let older = self.sweeps.iter().rev();
        let older =
            older.filter_map(|sweep| Some((Some(sweep.revision), sweep.detached.get(key)?)));

        let last = |(deleted_at, id)| Some((deleted_at, self.history(id).latest.as_ref()?.seq));
        newest.into_iter().chain(older).filter_map(last).collect()
    }

    /// Returns the id that a detached key of `self.sweeps[sweep_index]` got when it was put again.
    fn successor(&self, key: &[u8], sweep_index: usize) -> Option<KeyId> {
        let later = self.sweeps.iter().skip(sweep_index + 1).map(Sweep::detached);
        later.chain([&self.live, &self.deleted]).find_map(|keys| keys.get(key))
    }

    /// The number of the next record to sweep.
    pub(crate) fn next_to_sweep(&self) -> Option<u64> {
        self.sweeps.front().map(|sweep| sweep.seq)
    }

    /// Sweeps the next key of the oldest deletion, and passes it to `record`. Returns whether that
    /// deletion has more keys.
    pub(crate) fn sweep(&mut self, links: &mut Links, record: impl FnOnce(Swept<'_>)) -> bool {
        let Some(sweep) = self.sweeps.front_mut() else { return false };
        let Sweep { revision: modified, seq, sub, .. } = *sweep;
        sweep.seq += 1;
        sweep.sub = sub.saturating_add(1);

        // Take the lowest key, whether it is attached or detached.
        let is_attached = sweep.attached.first().is_some_and(|attached| {
            sweep.detached.first().is_none_or(|detached| attached < detached)
        });
        let next = if is_attached {
            let key = sweep.attached.pop_first();
            key.and_then(|key| self.live.remove(key.as_slice()).map(|id| (key, id)))
        } else {
            sweep.detached.pop_first()
        };
        let has_more = !sweep.attached.is_empty() || sweep.detached.first().is_some();
        // The index and the log would disagree about record numbers otherwise.
        let (key, id) = next.expect("a sweep has a key for every number that it has reserved");
        let bytes = key.as_slice();
        let successor = if is_attached { None } else { self.successor(bytes, 0) };

        // Make the deletion the latest version of the key.
        let deletion = Version { modified, seq, state: VersionState::Deleted };
        let old = self.histories[id.place()].latest.replace(deletion);
        let old = old.expect("a key that was live has a version");
        self.subtract_from_sizes(bytes, &old);

        let lease = old.live().and_then(|(_, live)| live.lease);
        record(Swept {
            record: Record { modified, sub, key: bytes, put: None },
            superseded: old.seq,
            old_bytes: old.live().map(|(_, live)| live.value_bytes),
            left_lease: lease.filter(|_| successor.is_none() || self.lease_of(bytes) != lease),
        });

        // Keep the old versions readable: by the key, and by a link from the tombstone.
        if successor.is_none() {
            self.deleted.get_or_insert(bytes, None, || id);
        }
        let previous = Previous::of(bytes, &old);
        links.fill(seq, previous, bytes, &mut self.histories[id.place()].chain);

        // If the key was put again, join its new history to the old one, and free the old id.
        if let Some(latest) = successor.and_then(|id| self.history(id).latest.as_ref()) {
            links.join(latest.seq, seq);
            self.histories[id.place()] = History::default();
            self.free.push(id);
        }

        if !has_more {
            self.sweeps.pop_front();
        }
        has_more
    }
}
