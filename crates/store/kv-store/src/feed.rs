//! [`Feed`]: the changes of a store in their order, for watches.
//!
//! The value log has the records of all changes in the order of their numbers, which is that of the
//! revisions. So a watch needs no copy of its own: it reads the records from memory while it is
//! close, and from the file when it is behind. The apply thread does nothing for it.
//!
//! Records are removed only after the revisions that need them are compacted, and not
//! [pinned](crate::Pins). A reader that finds its next revision removed gets an error, never a gap.

use std::sync::Arc;

use kv_proto::{Bytes, Event, EventKind, KeyValue, Revision};

use crate::auth::{Auth, SharedAuth};
use crate::error::StoreError;
use crate::tables::cluster::ImportState;
use crate::value_log::ancestry::Ancestry;
use crate::value_log::{Checkpoint, Chunk, EncodedRecord, Reader, Record, Run, Sources};

/// The minimum size that a change counts for if it is read alone, which takes a system call.
const SINGLE_READ_BYTES: usize = 1 << 10;

/// Reads the changes of a store, on any thread and while the store applies further entries. It
/// keeps the state file open.
#[derive(Clone, Debug)]
pub struct Feed {
    sources: Arc<Sources>,
    auth: SharedAuth,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeedPosition {
    /// The number of the next change. Every replica gives a change the same number.
    pub next: u64,
    /// All changes up to this revision come before the position, and perhaps a part of the next
    /// revision.
    pub revision: Revision,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum FeedError {
    /// The changes were discarded. This is the oldest revision that can be read from.
    #[error("the changes before revision {0} are compacted: start from that revision")]
    Compacted(Revision),
    /// The state file has failed, so the store must not be used any more.
    #[error("{0}")]
    Failed(StoreError),
}

/// The changes between two positions: all of them, or those that were asked for.
#[derive(Debug)]
pub struct Changes {
    from: u64,
    records: Records,
    end: FeedPosition,
}

#[derive(Debug)]
enum Records {
    Memory(Vec<Arc<Chunk>>),
    Read(Run),
}

#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// Its number: see [`FeedPosition::next`].
    pub number: u64,
    record: Record<'a>,
}

/// Where [`PreviousPairs`] looks for a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// Never waits for the disk: a pair that is not in memory is [`Previous::InFile`].
    MemoryOnly,
    MemoryAndFile,
}

/// Looks up the pairs that changes have replaced or deleted.
#[derive(Debug)]
pub struct PreviousPairs {
    feed: Feed,
    lookup: Lookup,
    /// The view of the file, once one is needed.
    file: Option<Reader>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Previous {
    /// The pair. `None` if the key did not exist, or if the pair is compacted.
    Known(Option<KeyValue>),
    /// The pair must be read from the file, which was not allowed.
    InFile,
}

impl Feed {
    pub(crate) fn new(sources: Arc<Sources>, auth: SharedAuth) -> Self {
        Self { sources, auth }
    }

    /// Returns users and roles that are at least as new as every change that was read before.
    pub fn auth(&self) -> Arc<Auth> {
        self.auth.get()
    }

    pub fn end(&self) -> FeedPosition {
        self.with_ancestry(|_, applied| end(applied))
    }

    /// Returns the revision of the store. While a large deletion is swept, it is beyond the
    /// [end](Self::end).
    pub fn revision(&self) -> Revision {
        self.sources.queue.revision()
    }

    /// Returns the oldest revision that can be read.
    pub fn compacted(&self) -> Revision {
        self.with_ancestry(|_, applied| applied.compacted)
    }

    /// Returns the oldest revision from which a reader can continue. Pins may keep it below the
    /// compacted one.
    pub fn oldest_changes(&self) -> Revision {
        self.sources.queue.oldest_changes()
    }

    /// Returns the oldest revision at which a reader may [begin](Self::after).
    pub fn oldest_start(&self) -> Revision {
        self.sources.queue.oldest_start()
    }

    /// Returns how far the store is with an import of several entries. While one is in progress, a
    /// later entry may add changes to the last revision.
    pub fn import_state(&self) -> ImportState {
        self.sources.queue.import_state()
    }

    /// Returns the first revision after the last jump of a standby; 0 if there was none. The
    /// records before that revision are not the changes that the source has made.
    pub fn history_from(&self) -> Revision {
        self.sources.queue.history_from()
    }

    /// Returns the position after all changes of `revision` and before it: that of the
    /// [end](Self::end) if no later revision exists.
    ///
    /// # Errors
    ///
    /// [`FeedError::Compacted`] if later changes were discarded.
    pub fn after(&self, revision: Revision) -> Result<FeedPosition, FeedError> {
        // During a sweep, compacted changes still exist. The result must not depend on its pace.
        let compacted = self.sources.queue.oldest_start();
        self.with_ancestry(|ancestry, applied| {
            let compacted = compacted.max(applied.compacted);
            if revision.next() < compacted {
                return Err(FeedError::Compacted(compacted));
            }
            let next = ancestry.first_after(revision);
            Ok(next.map_or(end(applied), |next| FeedPosition { next, revision }))
        })
    }

    /// Returns the next changes if they are in memory: `max_bytes` or a little more, and whole
    /// revisions only, except for a large deletion. There are none at the end.
    pub fn read_memory(&self, from: FeedPosition, max_bytes: usize) -> Option<Changes> {
        let chunks = self.sources.queue.since(from.next, max_bytes)?;
        Some(self.changes(from, Records::Memory(chunks)))
    }

    /// Returns the next changes, from memory or from the file: `max_bytes` or a little more. There
    /// are none at the end. The last revision may be incomplete.
    ///
    /// # Errors
    ///
    /// If changes were discarded, or the file has failed.
    pub fn read(&self, from: FeedPosition, max_bytes: usize) -> Result<Changes, FeedError> {
        if let Some(changes) = self.read_memory(from, max_bytes) {
            return Ok(changes);
        }

        // The view is opened first. What it lacks was compacted before, and the check notices that.
        let reader = Reader::new(&self.sources);
        self.check_not_compacted(from)?;

        let run = reader.into_run(from.next, max_bytes)?;
        if run.end().is_some() {
            return Ok(self.changes(from, Records::Read(run)));
        }

        // No known case gets here. A client that has to read everything again loses nothing, but
        // one that is not told of a gap would.
        Err(FeedError::Compacted(from.revision.next().next()))
    }

    /// As [`read`](Self::read), but up to `until` it returns only the changes with these `numbers`,
    /// which a [search](crate::ChangeSearch) has found.
    ///
    /// # Errors
    ///
    /// If changes were discarded, or the file has failed.
    pub fn read_only(
        &self,
        numbers: &[u64],
        from: FeedPosition,
        until: FeedPosition,
        max_bytes: usize,
    ) -> Result<Changes, FeedError> {
        // Check even if no number is left: the search misses what was compacted before it ended.
        self.check_not_compacted(from)?;

        let mut run = Run::default();
        let mut bytes = 0;
        let mut file = None;
        for &seq in &numbers[numbers.partition_point(|seq| *seq < from.next)..] {
            if bytes >= max_bytes {
                return Ok(self.changes(from, Records::Read(run)));
            }

            let mut copy = |record: &Record<'_>| run.push(seq, record);
            let copied = match self.sources.queue.with_record(seq, &mut copy) {
                Some(copied) => Some(copied),
                None => self.read_record(&mut file, seq, copy)?,
            };

            // A missing record was compacted since the check above.
            let gone =
                || FeedError::Compacted(self.oldest_changes().max(from.revision.next().next()));
            bytes += copied.ok_or_else(gone)?.max(SINGLE_READ_BYTES);
        }

        Ok(Changes { from: from.next, records: Records::Read(run), end: until })
    }

    fn check_not_compacted(&self, from: FeedPosition) -> Result<(), FeedError> {
        let oldest = self.oldest_changes();
        if from.revision.next() < oldest {
            return Err(FeedError::Compacted(oldest));
        }
        Ok(())
    }

    /// Passes a record that is not in memory to `read`, unless it is compacted. Opens `file` when
    /// necessary.
    fn read_record<T>(
        &self,
        file: &mut Option<Reader>,
        seq: u64,
        read: impl FnOnce(&Record<'_>) -> T,
    ) -> Result<Option<T>, StoreError> {
        if let Some(file) = file
            && let Some(record) = file.record(seq)?
        {
            return Ok(Some(read(&record)));
        }

        // The record may have been written after that view of the file was opened. If a new one
        // does not have it either, it is compacted.
        Ok(file.insert(Reader::new(&self.sources)).record(seq)?.as_ref().map(read))
    }

    /// Returns a reader for the pairs before changes.
    pub fn previous_pairs(&self, lookup: Lookup) -> PreviousPairs {
        PreviousPairs { feed: self.clone(), lookup, file: None }
    }

    fn changes(&self, from: FeedPosition, records: Records) -> Changes {
        let mut changes = Changes { from: from.next, records, end: from };
        let last = changes.records.iter().last();
        let last = last.and_then(|(seq, record)| Some((seq + 1, record.decode()?.modified)));
        let (next, revision) = last.unwrap_or((from.next, from.revision));

        changes.end = self.with_ancestry(|ancestry, applied| {
            if next >= applied.next_seq {
                end(applied)
            } else if next == from.next || ancestry.begins_revision(next) {
                FeedPosition { next, revision }
            } else {
                // The records end inside a revision, so only the one before is complete.
                FeedPosition { next, revision: Revision::new(revision.get() - 1) }
            }
        });
        changes
    }

    fn with_ancestry<T>(&self, read: impl FnOnce(&Ancestry, &Checkpoint) -> T) -> T {
        self.sources.queue.with_ancestry(read)
    }
}

fn end(applied: &Checkpoint) -> FeedPosition {
    FeedPosition { next: applied.next_seq, revision: applied.revision }
}

impl Changes {
    pub fn end(&self) -> FeedPosition {
        self.end
    }

    /// Returns true if the position has not advanced.
    pub fn is_empty(&self) -> bool {
        self.end.next == self.from
    }

    /// Returns the changes in order.
    pub fn iter(&self) -> impl Iterator<Item = Change<'_>> {
        self.numbered().filter_map(|(number, bytes)| {
            let record = bytes.decode()?;
            Some(Change { number, record })
        })
    }

    fn numbered(&self) -> impl Iterator<Item = (u64, EncodedRecord<'_>)> {
        self.records.iter().filter(|(number, _)| (self.from..self.end.next).contains(number))
    }
}

impl Records {
    /// Returns all records with their numbers. The first ones may come before the changes.
    fn iter(&self) -> impl Iterator<Item = (u64, EncodedRecord<'_>)> {
        let (chunks, run) = match self {
            Self::Memory(chunks) => (&**chunks, None),
            Self::Read(run) => (&[][..], Some(run)),
        };
        let read = run.into_iter().flat_map(Run::iter).map(|(seq, bytes)| (seq, bytes.into()));
        chunks.iter().flat_map(|chunk| chunk.numbered()).chain(read)
    }
}

impl<'a> Change<'a> {
    pub fn key(&self) -> &'a [u8] {
        self.record.key
    }

    pub fn revision(&self) -> Revision {
        self.record.modified
    }

    /// Returns whether the key was put or deleted.
    pub fn kind(&self) -> EventKind {
        if self.record.put.is_some() { EventKind::Put } else { EventKind::Delete }
    }

    /// Returns the value that was put.
    pub fn value(&self) -> Option<&'a [u8]> {
        self.record.put.map(|put| put.value)
    }

    /// Returns the change as clients get it.
    pub fn event(&self, previous: Option<KeyValue>) -> Event {
        let deletion = || KeyValue {
            key: Bytes::from(self.record.key),
            value: Bytes::default(),
            create_revision: Revision::ZERO,
            mod_revision: self.record.modified,
            version: 0,
            lease: None,
        };
        Event::new(self.kind(), pair(&self.record).unwrap_or_else(deletion), previous)
    }
}

/// Returns the pair that a record has put.
fn pair(record: &Record<'_>) -> Option<KeyValue> {
    record.put.map(|put| KeyValue {
        key: Bytes::from(record.key),
        value: put.owned_value(),
        create_revision: put.created,
        mod_revision: record.modified,
        version: put.version,
        lease: put.lease,
    })
}

impl PreviousPairs {
    /// Returns the pair before the change with this number.
    pub fn get(&mut self, number: u64) -> Result<Previous, StoreError> {
        let superseded = |ancestry: &Ancestry, _: &Checkpoint| ancestry.superseded_by(number);
        let Some(seq) = self.feed.with_ancestry(superseded) else {
            return Ok(Previous::Known(None));
        };

        let sources = &self.feed.sources;
        if let Some(pair) = sources.queue.with_record(seq, pair) {
            return Ok(Previous::Known(pair));
        }

        if self.lookup == Lookup::MemoryOnly {
            return Ok(Previous::InFile);
        }
        Ok(Previous::Known(self.feed.read_record(&mut self.file, seq, pair)?.flatten()))
    }
}

impl From<StoreError> for FeedError {
    fn from(error: StoreError) -> Self {
        Self::Failed(error)
    }
}
