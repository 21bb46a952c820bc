//! Brings a standby to a revision of the source without the history in between.
//!
//! All differences are read and checked before the first is written. They are applied in the order
//! of their revisions, so a standby always has every current pair that is older than its revision.
//! That lets an interrupted copy resume, and exposes a source that has gone back.

use std::io;
use std::sync::atomic::Ordering;

use kv_client::kv_proto::Revision;
use kv_client::kv_proto::standby::{Problem, Step};

use super::batch::Batch;
use super::sorter::Sorter;
use super::{Follower, MAX_BACKLOG};
use crate::compare::{self, Joined};
use crate::error::{Error, Result};
use crate::source::{Pair, Scan};
use crate::{survey, writer};

/// A new standby gets past revisions only from a database of up to this size. A few revisions can
/// hold most of a database, and their replay blocks etcd's writes: see [`MAX_BACKLOG`].
const MAX_REPLAYED_BYTES: i64 = 16 << 20;

/// Up to this size, a copy is applied in one step, so that the standby is never incomplete.
const MAX_ATOMIC_BYTES: usize = 16 << 20;

/// How much is sorted in memory.
const RUN_BYTES: usize = 8 << 20;

/// An attempt fails if the source compacts the revision that it reads.
const MAX_ATTEMPTS: usize = 5;

impl Follower {
    pub(super) fn copy(&mut self) -> Result<()> {
        self.watch = None;
        self.is_history_lost = false;

        // A new standby starts in the past. The watch then brings the history, from which the
        // applications' watches resume after a switch.
        let is_new = self.standby.is_copying() && self.standby.revision() == Revision::FRESH.get();
        if is_new && self.source.status()?.db_size_in_use <= MAX_REPLAYED_BYTES {
            let oldest = self.oldest_revision()?;
            match self.copy_at(oldest) {
                Ok(Scan::Complete) => return Ok(()),
                // The key that does not fit may have been deleted since.
                Ok(Scan::Compacted) | Err(Error::Source(Problem::DoesNotFit, _)) => {}
                Err(error) => return Err(error),
            }
        }

        for _ in 0..MAX_ATTEMPTS {
            let current = self.sample()?;
            self.check_not_restored(current)?;
            if self.copy_at(current)? == Scan::Complete {
                return Ok(());
            }
        }
        Err(Error::other("etcd compacts faster than its keys can be read: compact it less often"))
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

    fn copy_at(&mut self, revision: u64) -> Result<Scan> {
        let mut sorter = Sorter::new(RUN_BYTES).map_err(|why| cannot_sort(&why))?;
        if self.collect_differences(revision, &mut sorter)? == Scan::Compacted {
            return Ok(Scan::Compacted);
        }

        let is_atomic = !self.standby.is_copying() && sorter.total_bytes <= MAX_ATOMIC_BYTES;
        let mut changes = sorter.sorted().map_err(|why| cannot_sort(&why))?;
        let mut batch = Batch::default();
        while let Some(change) = changes.next().map_err(|why| cannot_sort(&why))? {
            self.add(&mut batch, &change)?;
            if batch.is_full() && !is_atomic {
                let revision = Revision::new(batch.revision());
                self.commit(&mut batch, |part| Step::Copy { part, revision, is_last: false })?;
            }
        }

        let last = |part| Step::Copy { part, revision: Revision::new(revision), is_last: true };
        self.commit(&mut batch, last)?;
        self.copied_revision = Some(revision);
        Ok(Scan::Complete)
    }

    fn collect_differences(&mut self, revision: u64, sorter: &mut Sorter) -> Result<Scan> {
        let reached = self.standby.revision();
        let is_copying = self.standby.is_copying();
        // An interrupted copy may have left its last revision incomplete.
        let complete = reached - u64::from(is_copying);

        let mut collect = |joined| {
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

            sorter.push(change).map_err(|why| cannot_sort(&why))
        };

        let mut client = writer::duplicate(self.standby.client())?;
        let mut source = self.source.another();
        self.while_keeping_turn(|is_cancelled| {
            compare::join(&mut client, reached, &mut source, revision, &mut |joined| {
                if is_cancelled.load(Ordering::Relaxed) {
                    Err(Error::Moved)
                } else {
                    collect(joined)
                }
            })
        })
    }
}

fn cannot_sort(why: &io::Error) -> Error {
    Error::other(format!(
        "cannot sort the keys in a temporary file ({why}); TMPDIR chooses the disk"
    ))
}
