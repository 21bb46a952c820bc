//! [`Replay`]: rebuilds the state of a cluster from a full backup and the entries after it.
//!
//! It runs the cluster's own state machine, and compares its digest with every one that the cluster
//! has reported on the way.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::vec;

use kv_client::kv_proto::Revision;
use kv_client::kv_proto::log_feed::{EntryContent, LogEntry};
use kv_store::snapshot::{Restore, Snapshot, SnapshotError, read_piece};
use kv_store::{Options, Position, Store, StoreError};
use tempfile::TempDir;

use crate::archive::Archive;
use crate::archive::format::{Batch, Manifest, Moment, SeriesId};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::signals;

type Segments = Box<dyn Iterator<Item = Result<Vec<Batch>, Failure>>>;

pub(crate) struct Replay {
    pub(crate) series: SeriesId,
    segments: Segments,
    /// The number of the segment that is being applied.
    pub(crate) segment: u64,
    /// The unreadable segments just before `segment`. The next batch shows whether they matter.
    unreadable: Vec<Failure>,
    /// The unreadable segments that were not returned as an error: either they had no needed
    /// entry, or an earlier one was returned.
    pub(crate) skipped: Vec<Failure>,
    batches: vec::IntoIter<Batch>,
    /// The batch that is being applied.
    batch: Option<Batch>,
    /// The latest state that is proven to be the cluster's.
    pub(crate) verified: Moment,
    /// When the archiver has received the last applied entry, or confirmed it as the last.
    pub(crate) millis: u64,
    pub(crate) compared_digests: u64,
    is_disk_full: Arc<AtomicBool>,
    store: Store,
    /// Dropped after the store.
    dir: TempDir,
}

impl Replay {
    /// Loads a full backup into a temporary directory below `work_dir`.
    pub(crate) fn begin(
        archive: &Archive,
        series: SeriesId,
        full: Manifest,
        last_segment: u64,
        work_dir: &Path,
        progress: &mut Progress,
    ) -> Result<Self, Failure> {
        let dir = TempDir::with_prefix_in("kv-backup-", work_dir).map_err(|why| {
            let dir = work_dir.display();
            Failure::usage(format!("cannot create a directory in {dir}: {why}; see --work-dir"))
        })?;

        let name = series.parts(full.number, full.attempt);
        let failed = |error| match error {
            SnapshotError::Store(error) => local(&error),
            SnapshotError::NoSpace { .. } => no_space(work_dir),
            SnapshotError::TooNew { .. } | SnapshotError::NeedsLevel(_) => {
                Failure::usage(format!("{name} needs a newer kv-backup: {error}"))
            }
            error => Failure::damage(format!("{name} is damaged: {error}")),
        };

        let mut restore = Restore::begin(dir.path()).map_err(failed)?;
        progress.begin(format!("loading full backup {}", full.number));
        for (done, part) in (1..).zip(archive.parts(series, full)) {
            let mut pieces = &*part?;
            while let Some(piece) =
                read_piece(&mut pieces).map_err(SnapshotError::Source).map_err(failed)?
            {
                restore.take(&piece).map_err(failed)?;
            }
            progress.show(done, full.parts);
        }

        progress.begin(format!("indexing full backup {}", full.number));
        restore.finish().map_err(failed)?.put_in_place().map_err(|it| local(&it))?;
        let options = Options { scrub_bytes_per_second: 0, reserve_bytes: 0, ..Options::default() };
        let mut store = Store::open(dir.path(), &options).map_err(|it| local(&it))?;

        let found = (store.cluster().timeline.id(), store.applied_index(), store.revision().get());
        let expected = (Some(series.timeline), full.moment.index, full.moment.revision);
        if found != expected || store.begin_replay().is_none() {
            return Err(Failure::damage(format!("{name} is foreign: it has another state")));
        }

        // On a full disk the store waits for space, but a command must fail instead.
        let is_disk_full = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_disk_full);
        store.on_full_disk(move |is_full| flag.store(is_full, Ordering::Relaxed));

        Ok(Self {
            series,
            segments: Box::new(archive.segments(series, full.segment + 1..=last_segment)),
            segment: full.segment,
            unreadable: Vec::new(),
            skipped: Vec::new(),
            batches: vec::IntoIter::default(),
            batch: None,
            verified: full.moment,
            millis: full.moment.millis,
            compared_digests: 0,
            is_disk_full,
            store,
            dir,
        })
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// See [`Store::end_at`].
    pub(crate) fn end_at(&mut self, revision: u64) {
        self.store.end_at(Revision::new(revision));
    }

    pub(crate) fn is_verified(&self) -> bool {
        self.verified.index == self.store.applied_index()
    }

    /// Returns true if the state is that of a standby whose keys match no revision of its source.
    pub(crate) fn is_copying(&self) -> bool {
        self.store.standby().is_some_and(|standby| standby.is_copying)
    }

    /// Applies entries until the segments end, or `stops` returns true.
    ///
    /// `stops` gets the goal of the next entry's batch, and the replay so far. `observe` is called
    /// after each entry, and after each comparison with a digest.
    pub(crate) fn advance(
        &mut self,
        stops: impl Fn(Moment, &Self) -> bool,
        mut observe: impl FnMut(&Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        while let Some(batch) = self.next_batch()? {
            if !self.apply(&batch, &stops, &mut observe)? {
                self.batch = Some(batch);
                break;
            }
            self.check_disk()?;
            observe(self)?;
        }
        Ok(())
    }

    /// Returns the current state. The replay can go on while it is read.
    pub(crate) fn snapshot(&self) -> Result<Snapshot, Failure> {
        let snapshots = self.store.snapshots().ok_or_else(|| no_space(self.dir.path()))?;
        loop {
            let taken = snapshots.take_within(Duration::from_secs(1)).map_err(|it| local(&it))?;
            match taken {
                Some(snapshot) => return Ok(snapshot),
                None => self.check_disk()?,
            }
        }
    }

    fn next_batch(&mut self) -> Result<Option<Batch>, Failure> {
        let batch = loop {
            if let Some(batch) = self.batch.take().or_else(|| self.batches.next()) {
                break Some(batch);
            }

            let Some(segment) = self.segments.next() else { break None };
            self.segment += 1;
            match segment {
                Err(failure) if failure.is_damage() => self.unreadable.push(failure),
                batches => self.batches = batches?.into_iter(),
            }
        };

        // Unreadable segments are harmless if the next batch continues the log without them.
        let continues = batch.as_ref().is_some_and(|it| it.after <= self.store.applied_index());
        let mut unreadable = self.unreadable.drain(..);
        let failure = if continues { None } else { unreadable.next() };
        self.skipped.extend(unreadable);
        failure.map_or(Ok(batch), Err)
    }

    /// Applies the entries of a batch that the store lacks. Returns false if it was stopped.
    fn apply(
        &mut self,
        batch: &Batch,
        stops: impl Fn(Moment, &Self) -> bool,
        mut observe: impl FnMut(&Self) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let name = self.series.segment(self.segment);
        let damaged = |what: String| Failure::damage(format!("{name} {what}"));

        let first_needed = self.store.applied_index() + 1;
        if batch.goal.index + 1 < first_needed {
            // The full backup already has this batch.
            return Ok(true);
        }
        if stops(batch.goal, self) {
            return Ok(false);
        }
        if batch.after >= first_needed {
            return Err(damaged(format!(
                "does not continue the log: entry {first_needed} is missing"
            )));
        }

        for (index, entry) in (batch.after + 1..).zip(LogEntry::decode_all(&batch.entries)) {
            let entry = entry.map_err(|why| damaged(format!("is damaged: {why}")))?;
            if index < first_needed {
                continue;
            }
            if stops(batch.goal, self) {
                return Ok(false);
            }

            let at = Position { term: entry.term, index };
            let applied = match entry.content {
                EntryContent::Noop => self.store.skip(at),
                EntryContent::Command(command) => self.store.apply(at, command).map(drop),
                EntryContent::Members(members) => self.store.set_members(at, members),
            };
            applied.map_err(|it| local(&it))?;

            self.millis = self.millis.max(batch.goal.millis);
            observe(self)?;
        }

        let (index, digest) = self.store.digest();
        if index == batch.goal.index && !self.store.is_cut_short() {
            if (digest, self.store.revision().get()) != (batch.digest, batch.goal.revision) {
                return Err(damaged(format!(
                    "does not reproduce the cluster's state: at index {index} the digest is \
                     {digest:016x}, but the cluster had {:016x}; it may have been started from an \
                     old copy of its disks",
                    batch.digest
                )));
            }

            self.compared_digests += 1;
            self.millis = self.millis.max(batch.goal.millis);
            self.verified = Moment { millis: self.millis, ..batch.goal };
        }
        Ok(true)
    }

    fn check_disk(&self) -> Result<(), Failure> {
        if self.is_disk_full.load(Ordering::Relaxed) {
            return Err(no_space(self.dir.path().parent().unwrap_or(self.dir.path())));
        }
        signals::check()
    }
}

/// A failure of the rebuilt state, which says nothing about the archive.
pub(crate) fn local(error: &StoreError) -> Failure {
    match error {
        StoreError::NeedsLevel(_) => Failure::usage(format!("use a newer kv-backup: {error}")),
        _ => Failure::unavailable(format!("cannot rebuild the state: {error}")),
    }
}

fn no_space(dir: &Path) -> Failure {
    Failure::unavailable(format!(
        "{} has too little disk space for the state: choose another directory with --work-dir",
        dir.display()
    ))
}
