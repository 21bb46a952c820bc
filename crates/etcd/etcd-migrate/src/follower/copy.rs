//! Brings a standby to a revision of the source without the history in between.
//!
//! A source may compact a revision faster than all keys can be read. So each page is read at the
//! source's current revision, while a watch that was opened before collects every change. The
//! newest version of each key, from a page or from the watch, is its state at the end of the read.
//! The same watch then supplies the later revisions.
//!
//! All differences are read and checked before the first is written. They are applied in the order
//! of their revisions, so a standby always has every current pair that is older than its revision.
//! That lets an interrupted copy resume, and exposes a source that has gone back.

use std::sync::atomic::Ordering;
use std::time::Instant;

use kv_client::kv_proto::standby::{Problem, Step};
use kv_client::kv_proto::{Range, Revision};

use super::batch::{self, Batch};
use super::restores::Ancestry;
use super::sorter::{BY_KEY, BY_REVISION, Sorter};
use super::watch::{History, Watch};
use super::{BATCH_TIME, Follower, MAX_BACKLOG};
use crate::compare::{self, Joined, Pairs};
use crate::error::{Error, Result};
use crate::source::{Pair, Scan, Selection, Source, TakePair};
use crate::{survey, writer};

/// A new standby gets past revisions only from a database of up to this size. A few revisions can
/// hold most of a database, and their replay blocks etcd's writes: see [`MAX_BACKLOG`].
const MAX_REPLAYED_BYTES: i64 = 16 << 20;

/// Up to this size, a copy is applied in one step, so that the standby is never incomplete.
const MAX_ATOMIC_BYTES: usize = 16 << 20;

/// How much is sorted in memory.
const RUN_BYTES: usize = 8 << 20;

/// To a source, this revision means its current one.
const CURRENT: u64 = 0;

/// The checked changes that bring the standby to `revision`.
pub(crate) struct PendingCopy {
    revision: u64,
    changes: Sorter,
}

impl Follower {
    /// The source's users may change during this long read. So they must be brought up to date
    /// between it and [`apply_copy`](Self::apply_copy).
    pub(crate) fn read_copy(&mut self) -> Result<PendingCopy> {
        self.watch = None;
        self.is_history_lost = false;

        // A new standby starts in the past. The watch then brings the history, from which the
        // applications' watches resume after a switch.
        let is_new = self.standby.is_copying() && self.standby.revision() == Revision::FRESH.get();
        if is_new && self.source.status()?.db_size_in_use <= MAX_REPLAYED_BYTES {
            let oldest = self.oldest_revision()?;
            match self.read_pairs(oldest)?.map(|pairs| self.prepare_copy(oldest, pairs)) {
                // The key that does not fit may have been deleted since.
                None | Some(Err(Error::Source(Problem::DoesNotFit, _))) => {}
                Some(result) => return result,
            }
        }

        let start = self.sample()?;
        self.check_not_restored(start)?;
        self.watch = Some(Watch::open(&mut self.source, start + 1)?);
        self.store_changes()?;

        let Some(mut versions) = self.read_pairs(CURRENT)? else {
            return Err(Error::other("etcd cannot read its current revision"));
        };
        let end = self.sample()?;
        self.check_not_restored(end)?;
        if let History::Lost = self.add_changes(start, end, &mut versions)? {
            return Err(Error::other("etcd has ended the watch during the copy"));
        }
        self.prepare_copy(end, versions)
    }

    /// Bisects the revisions, because etcd has no cheap call that names the compacted one.
    fn oldest_revision(&mut self) -> Result<u64> {
        let mut readable = self.sample()?;
        let mut oldest = readable.saturating_sub(MAX_BACKLOG).max(Revision::FRESH.get());
        while oldest < readable {
            let middle = oldest.midpoint(readable);
            if self.source.is_readable(middle)? {
                readable = middle;
            } else {
                oldest = middle + 1;
            }
        }
        Ok(oldest)
    }

    /// Reads all pairs of the source. Returns `None` if their revision has been compacted.
    fn read_pairs(&mut self, at: u64) -> Result<Option<Sorter>> {
        let mut pairs = Sorter::new(BY_KEY, RUN_BYTES).map_err(Error::temporary_file)?;
        let mut source = self.source.another();
        let mut misfits = self.misfits.clone();

        let scan = self.while_keeping_turn(|is_cancelled| {
            source.pairs(Selection { at, since: 0, keys_only: false }, &mut |pair| {
                if is_cancelled.load(Ordering::Relaxed) {
                    return Err(Error::Moved);
                }
                misfits.check(&pair);
                pairs.push(pair).map_err(Error::temporary_file)
            })
        });

        self.misfits = misfits;
        Ok((scan? == Scan::Complete).then_some(pairs))
    }

    /// Adds the changes after revision `start`, up to and including `end`.
    fn add_changes(&mut self, start: u64, end: u64, versions: &mut Sorter) -> Result<History> {
        let mut last = start;
        loop {
            self.keep_turn()?;
            self.store_changes()?;
            let Some(watch) = &mut self.watch else { return Ok(History::Lost) };

            let started = Instant::now();
            while started.elapsed() < BATCH_TIME {
                let deadline = if last >= end { started } else { started + BATCH_TIME };
                let next = watch.peek(deadline).map_err(|status| self.source.failed(&status))?;
                if next.map_or(last >= end, |revision| revision > end) {
                    return Ok(History::Available);
                }

                let Some(change) = watch.pop() else {
                    watch.check_alive(true).map_err(|status| self.source.failed(&status))?;
                    break;
                };
                last = change.modified;
                self.misfits.check(&change);
                versions.push(change).map_err(Error::temporary_file)?;
            }
        }
    }

    /// The pairs of `revision` are the newest of these `versions`.
    fn prepare_copy(&mut self, revision: u64, versions: Sorter) -> Result<PendingCopy> {
        self.misfits.send(&self.standby)?;
        Ok(PendingCopy { revision, changes: self.collect_differences(revision, versions)? })
    }

    pub(crate) fn apply_copy(&mut self, copy: PendingCopy) -> Result<()> {
        let PendingCopy { revision, changes: mut sorter } = copy;
        let is_atomic = !self.standby.is_copying() && sorter.total_bytes <= MAX_ATOMIC_BYTES;
        let mut changes = sorter.sorted().map_err(Error::temporary_file)?;
        let mut batch = Batch::default();
        while let Some(change) = changes.next().map_err(Error::temporary_file)? {
            self.add(&mut batch, &change)?;
            if batch.is_full() && !is_atomic {
                let revision = Revision::new(batch.revision());
                self.commit(&mut batch, |part| Step::Copy { part, revision, is_last: false })?;
                self.store_changes()?;
            }
        }

        let last = |part| Step::Copy { part, revision: Revision::new(revision), is_last: true };
        self.commit(&mut batch, last)?;
        self.copied_revision = Some(revision);
        Ok(())
    }

    fn collect_differences(&mut self, revision: u64, mut versions: Sorter) -> Result<Sorter> {
        let mut sorter = Sorter::new(BY_REVISION, RUN_BYTES).map_err(Error::temporary_file)?;
        let reached = self.standby.revision();
        let is_copying = self.standby.is_copying();
        // An interrupted copy may have left its last revision incomplete.
        let complete = reached - u64::from(is_copying);

        let mut ancestry = Ancestry::default();
        let mut collect = |joined| {
            ancestry.add(&joined);
            let (change, known_creation) = match joined {
                Joined::Both { ours, theirs } if ours == theirs => return Ok(()),
                Joined::Both { ours, theirs } => (theirs, ours.created),
                Joined::Theirs(theirs) => (theirs, 0),
                // A deletion's revision is unknown. At `revision`, the key has no other change.
                Joined::Ours(Pair { key, .. }) => {
                    (Pair { key, modified: revision, ..Pair::default() }, 0)
                }
            };

            let has_other_origin = change.created != known_creation && change.created <= complete;
            if change.modified <= complete || (has_other_origin && !is_copying) {
                let key = survey::key_text(&change.key);
                return Err(Error::went_back(&format!("the key {key} has another history")));
            }
            if let Some(why) = survey::misfit(&change) {
                let key = survey::key_text(&change.key);
                let message = format!("cannot mirror {key}: {why}; delete or shorten it in etcd");
                return Err(Error::Source(Problem::DoesNotFit, message));
            }

            sorter.push(change).map_err(Error::temporary_file)
        };

        let mut client = writer::duplicate(self.standby.client())?;
        self.while_keeping_turn(|is_cancelled| {
            let ours = Pairs::new(&mut client, Range::prefix(b""), reached);
            compare::join(ours, |take| feed_newest(&mut versions, take), &mut |joined| {
                if is_cancelled.load(Ordering::Relaxed) {
                    Err(Error::Moved)
                } else {
                    collect(joined)
                }
            })
        })?;

        self.check_deletions(ancestry, revision)?;
        Ok(sorter)
    }
}

/// Passes on the newest version of each key, unless that is a deletion.
fn feed_newest(versions: &mut Sorter, take: &mut TakePair<'_>) -> Result<Scan> {
    let mut versions = versions.sorted().map_err(Error::temporary_file)?;
    let mut next = versions.next().map_err(Error::temporary_file)?;

    // The version of a page comes first, and then all changes since before that page, in order.
    while let Some(version) = next {
        next = versions.next().map_err(Error::temporary_file)?;
        let is_newest = next.as_ref().is_none_or(|next| next.key != version.key);
        if is_newest && !batch::is_deletion(&version) {
            take(version)?;
        }
    }
    Ok(Scan::Complete)
}
