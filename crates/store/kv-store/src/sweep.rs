//! Large deletions: they take effect with their entry, and are swept between later entries.
//!
//! The entry of such a deletion does all that replicas must agree on: it raises the revision,
//! hides the keys (`mvcc::sweeps`), reserves the numbers of their records, and updates the digest.
//! Later entries and reads go on as if nothing were left to do. [`Store::sweep`] then makes the
//! records, a slice at a time, and they are written out. But until it has made the last one, the
//! last commit and the watches stay before the deletion (`value_log::held`).
//!
//! Invariant: results, digests and records are those of a store that deletes every key immediately.
//! So each replica may choose what it defers, and sweep at its own pace.
//!
//! Applying the entry itself in slices would hold up all later writes and reads, and several
//! smaller entries would not be atomic. Sweeping has these costs and exceptions:
//!
//! * The size in use includes unswept keys. On a full disk, the new records stay in memory.
//! * Each later entry advances the sweep in proportion to its size, which bounds the held changes.
//! * Beyond `MAX_SWEEPS`, the oldest sweep is finished in one step.
//! * A write runs in one step if its range covers unswept keys of a terminated lease, or if it
//!   terminates a lease that has unswept keys of a deleted range.
//! * Below feature level 5, the entry hashes every key for the digest.
//!
//! A *link* leads from a record to the previous record of the same key (`mvcc::links`).

use kv_proto::{LeaseId, Span};

use crate::changed_keys::LISTED_PER_REVISION;
use crate::changes::{DIGESTED_CHANGES, digest_record};
use crate::error::StoreError;
use crate::mvcc::sweeps::{DeletionTarget, Swept};
use crate::observer::SizeChange;
use crate::store::{LocalState, Store};
use crate::value_log::Record;
use crate::value_log::values::Values;

/// The maximum number of unfinished sweeps. Lookups search all of them.
const MAX_SWEEPS: usize = 64;

impl Store {
    /// From now on, a deletion of more than `keys` keys is left to [`sweep`](Self::sweep). The
    /// caller must call that while [`has_sweeping`](Self::has_sweeping) returns true: until then,
    /// the state file and the [feed](Self::feed) do not advance.
    pub fn defer_deletions(&mut self, keys: usize) {
        self.local.deferred_above = keys;
    }

    /// Returns whether [`sweep`](Self::sweep) has work to do.
    pub fn has_sweeping(&self) -> bool {
        self.index.is_sweeping() || self.local.owes_removal
    }

    /// Returns whether a large deletion is not swept completely yet.
    pub fn is_deleting(&self) -> bool {
        self.index.is_sweeping()
    }

    /// Leaves the compacted versions that entries have not removed to [`sweep`](Self::sweep). Call
    /// this now and then, so that an idle store frees their space too.
    pub fn sweep_compacted(&mut self) {
        // The deletions of many small keys may not fit into the reserve of a full disk, and deleted
        // keys keep their memory. In both cases no later revision may be possible to compact to.
        let is_short = self.is_disk_full();
        self.local.is_short_of_space = is_short;

        // Once the compacted revision has lost a deletion, no watch can use its other deletions.
        let has_begun = self.tables.incomplete_revision() >= self.links.compacted();
        self.links.removes_oldest =
            (is_short || self.lacks_memory() || has_begun) && self.rules().releases_versions();

        self.limit_removal();
        self.local.owes_removal = self.links.has_removable(self.rules().releases_versions())
            || self.index.needs_purge(&self.links);
    }

    /// Works off up to `keys` keys of large deletions, or as many old versions that could not be
    /// removed meanwhile. No result depends on when this is called.
    pub fn sweep(&mut self, keys: usize) -> Result<(), StoreError> {
        if self.index.is_sweeping() {
            // Records that are made faster than they are written would only take memory.
            if self.disk().is_none_or(|disk| disk.sources.queue.keeps_up()) {
                self.sweep_keys(keys);
            }
        } else if self.local.owes_removal {
            self.remove_old_versions(keys as u64);
            self.index.purge(&self.links, keys);
            self.sweep_compacted();
        } else {
            return Ok(());
        }
        self.end_entry()
    }

    /// Returns whether a deletion of this number of keys is left to a sweep.
    pub(crate) fn defers(&self, keys: usize) -> bool {
        keys > self.local.deferred_above
    }

    /// Deletes `count` keys at the current revision, the first of them as its change `first_sub`.
    pub(crate) fn delete_later(
        &mut self,
        target: DeletionTarget<'_>,
        count: usize,
        first_sub: u32,
    ) {
        while self.index.sweeps() >= MAX_SWEEPS {
            self.sweep_keys(usize::MAX);
        }

        let modified = self.replicated.revision;
        let first_seq = self.next_seq;
        let digests_all = !self.rules().counts_deletions();
        let sweep = self.index.begin_sweep(target, modified, first_seq, first_sub);
        let records = || {
            let record = |(sub, key)| Record { modified, sub, key, put: None };
            (first_sub..).zip(sweep.keys()).map(record)
        };

        for record in records().take_while(|record| record.sub < DIGESTED_CHANGES || digests_all) {
            digest_record(&mut self.replicated.digest, &record);
        }

        // List the first changed keys, and summarize the others as one range.
        if self.replicated.auth.changes() > 0 {
            for (record, left) in records().zip((1..=count as u64).rev()) {
                if record.sub >= LISTED_PER_REVISION {
                    let highest = sweep.keys().next_back().unwrap_or(record.key);
                    self.local.changed_keys.summarise(modified, record.key, highest, left);
                    break;
                }
                self.local.changed_keys.add(&record);
            }
        }

        // Reserve the sequence numbers of the records that the sweep will make.
        let count = count as u64;
        self.links.reserve(count, modified);
        self.next_seq += count;
        self.local.deletes += count;
        if let Values::Disk(disk) = &mut self.values {
            disk.leave_entries(first_seq, first_seq + count);
        }
    }

    /// Makes up to `keys` records of the oldest deletion.
    fn sweep_keys(&mut self, keys: usize) {
        let Self { index, links, values, leased_keys, next_seq, local, replicated, .. } = self;
        let LocalState { observer, usage, .. } = local;
        let Some(mut seq) = index.next_to_sweep() else { return };
        // A store in memory has no records of deletions.
        let mut disk = if let Values::Disk(disk) = values { Some(disk) } else { None };
        if let Some(disk) = &mut disk {
            disk.leave_entries(*next_seq, seq);
        }

        for _ in 0..keys {
            seq += 1;
            let has_more =
                index.sweep(links, |Swept { record, superseded, old_bytes, left_lease }| {
                    let number = seq - 1;
                    let key = record.key;
                    if replicated.quotas.has_rules() {
                        usage.note(&replicated.quotas, key, old_bytes, None);
                    }
                    observer.notify(|| SizeChange { number, key, old_bytes, new_bytes: None });
                    leased_keys.reattach(record.key, left_lease, None);
                    if let Some(disk) = &mut disk {
                        disk.note_superseded(record.modified, Some(superseded));
                        disk.add(&record);
                    }
                });
            if !has_more {
                break;
            }
        }

        if let Some(disk) = disk {
            disk.resume_entries(seq, *next_seq);
        }
    }

    /// Ends an entry while a sweep is unfinished.
    #[cold]
    pub(crate) fn hold_entry(&mut self) -> Result<(), StoreError> {
        let checkpoint = self.checkpoint();
        let unswept = self.links.unfilled();
        let Values::Disk(disk) = &mut self.values else { return Ok(()) };

        // If writes come faster than the sweep advances, each pays its share. Otherwise one of them
        // would have to finish the sweep, and stall all requests.
        let left = unswept - disk.hold_entry(checkpoint, unswept)?;
        while self.links.unfilled() > left {
            self.sweep_keys(usize::try_from(self.links.unfilled() - left).unwrap_or(usize::MAX));
        }
        if self.index.is_sweeping() {
            Ok(())
        } else {
            self.values.end_entry(checkpoint, self.links.oldest_changes())
        }
    }

    /// Returns the keys of a lease behind `after`, in order.
    pub(crate) fn keys_of_lease<'a>(
        &'a self,
        lease: LeaseId,
        after: &[u8],
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let keys = self.leased_keys.of(lease, after);
        let are_exact = self.are_keys_exact(lease);
        keys.filter(move |key| are_exact || self.index.lease_of(key) == Some(lease))
    }

    /// Returns the lowest key of a lease at or above `start`.
    pub(crate) fn first_key_of_lease(&self, lease: LeaseId, start: &[u8]) -> Option<&[u8]> {
        let at_start = self.index.live(Span::One(start)).find(|it| it.live.lease == Some(lease));
        at_start.map(|it| it.key).or_else(|| self.keys_of_lease(lease, start).next())
    }

    /// Returns the number of keys of a lease, after it has dropped those that are deleted.
    pub(crate) fn count_keys_of_lease(&mut self, lease: LeaseId) -> usize {
        if !self.are_keys_exact(lease) {
            let keys = self.leased_keys.take(lease).into_iter();
            let keys = keys.filter(|key| self.index.lease_of(key.as_slice()) == Some(lease));
            self.leased_keys.set(lease, keys.collect());
        }
        self.leased_keys.count(lease)
    }

    /// Returns false if a lease may still list keys of a deleted range.
    fn are_keys_exact(&self, lease: LeaseId) -> bool {
        let ends = self.index.is_sweeping().then(|| self.leased_keys.ends(lease)).flatten();
        ends.is_none_or(|(first, last)| !self.index.has_unswept_range(first, last))
    }
}
