//! [`Draft`]: a whole new state, built beside the one that it will replace.

use raft_storage::Access;

use super::checkpoint::State;
use super::files::{DRAFT_FILE, Files, MANIFEST_FILE};
use super::load::{RecordSink, load};
use super::manifest::{Commit, Item, Manifest};
use super::record::Record;
use super::segments::{MIN_SEGMENT_BYTES, Segments};
use crate::error::StoreError;

/// Records are synced after this many bytes. One large sync would delay those of the Raft log.
const SYNC_BYTES: usize = 8 << 20;

/// A state that no store opens until it is [put in place](Self::put_in_place). After an error, it
/// must be dropped.
#[derive(Debug)]
pub(crate) struct Draft {
    files: Files,
    manifest: Manifest,
    commit: Commit,
    segments: Segments,
    unsynced_bytes: usize,
    records: u64,
    rows: u64,
}

impl Draft {
    /// Begins an empty draft, instead of an earlier one.
    pub(crate) fn begin(files: &Files) -> Result<Self, StoreError> {
        Self::remove(files)?;
        let manifest = Manifest::create(files, DRAFT_FILE, files.unused_id()?)?;
        let (files, commit) = (files.clone(), Commit::default());
        let segments = Segments::new(files.clone(), manifest.id, MIN_SEGMENT_BYTES, vec![], None);
        Ok(Self { files, manifest, commit, segments, unsynced_bytes: 0, records: 0, rows: 0 })
    }

    /// Removes the files of a draft, if there is one.
    pub(crate) fn remove(files: &Files) -> Result<(), StoreError> {
        if !files.has(DRAFT_FILE)? {
            return Ok(());
        }
        // Without its id, the segments stay until a store is opened.
        let id_in = |name| Manifest::read_id(&files.open(name, Access::Read)?);
        // A copy of the directory may have a draft both before and after it was put in place.
        if let Some(draft) =
            id_in(DRAFT_FILE).ok().filter(|id| id_in(MANIFEST_FILE).ok() != Some(*id))
        {
            files.remove_segments(|id, _| id == draft)?;
        }
        files.remove(DRAFT_FILE)
    }

    /// Adds a record, whose number must be higher than all others.
    pub(crate) fn add_record(&mut self, seq: u64, record: &[u8]) -> Result<(), StoreError> {
        self.segments.append(seq, record)?;
        self.records += 1;
        self.unsynced_bytes += record.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.segments.sync()?;
        }
        Ok(())
    }

    /// Adds the next row of the journal.
    pub(crate) fn add_row(&mut self, number: u64, row: &[u8]) -> Result<(), StoreError> {
        self.rows += 1;
        self.manifest.add(&mut self.commit, Item::JournalRow(number, row))
    }

    /// Makes the draft durable with this state. Then reads all of it back, because the state that
    /// it replaces may be the only other copy.
    pub(crate) fn finish(mut self, state: &State) -> Result<(), StoreError> {
        self.segments.sync()?;
        self.segments.iter().for_each(|segment| self.commit.push(Item::Segment(segment.extent)));
        self.commit.push(Item::State(state));
        self.manifest.finish(&self.commit)?;
        drop(self.segments);
        let (loaded, [Count(first), Count(second)]) = load(&self.files, DRAFT_FILE)?;
        loaded.view.verify()?;
        let found = (&loaded.view.state, first + second, loaded.journal_rows);
        if found != (state, self.records, self.rows) {
            return Err(self.manifest.file.damaged("its contents differ from what was written"));
        }
        Ok(())
    }

    /// Makes the [finished](Self::finish) draft the state of the directory, atomically. The next
    /// store that is opened removes the segments of the old one.
    pub(crate) fn put_in_place(files: &Files) -> Result<(), StoreError> {
        files.rename(DRAFT_FILE, MANIFEST_FILE)
    }
}

#[derive(Default)]
struct Count(u64);

impl RecordSink for Count {
    fn take(&mut self, _: &State, _: u64, _: &Record<'_>, _: u32) -> Result<(), &'static str> {
        self.0 += 1;
        Ok(())
    }
}
