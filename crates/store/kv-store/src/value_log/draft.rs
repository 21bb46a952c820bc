//! [`Draft`]: a whole new state, built beside the one that it will replace.

use std::collections::BTreeMap;

use raft_storage::Access;

use super::checkpoint::{Position, StateRow};
use super::files::{DRAFT_FILE, Files, MANIFEST_FILE, segment_name};
use super::load::load;
use super::manifest::{Commit, Item, Manifest};
use super::segment::Extent;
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
        let files = files.clone();
        let commit = Commit::default();
        let segments = Segments::new(files.clone(), manifest.id, MIN_SEGMENT_BYTES, vec![], None);
        Ok(Self { files, manifest, commit, segments, unsynced_bytes: 0, records: 0, rows: 0 })
    }

    /// Removes the files of a draft, if there is one.
    pub(crate) fn remove(files: &Files) -> Result<(), StoreError> {
        if !files.has(DRAFT_FILE)? {
            return Ok(());
        }

        // If the draft's id is unreadable, its segments stay until a store is opened.
        let id_in = |name| Manifest::read_id(&files.open(name, Access::Read)?);
        // A copy of the directory may have a draft both before and after it was put in place.
        if let Ok(draft) = id_in(DRAFT_FILE)
            && id_in(MANIFEST_FILE).ok() != Some(draft)
        {
            files.remove_segments(|id, _| id == draft)?;
        }
        files.remove(DRAFT_FILE)
    }

    /// Adds a record, whose number must be higher than all others.
    pub(crate) fn add_record(&mut self, seq: u64, record: &[u8]) -> Result<(), StoreError> {
        self.segments.append(seq, record.into())?;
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
    pub(crate) fn finish(mut self, state: &StateRow) -> Result<(), StoreError> {
        self.segments.sync()?;
        for segment in self.segments.iter() {
            self.commit.push(Item::Segment(segment.extent));
        }
        self.commit.push(Item::State(state));
        self.manifest.finish(&self.commit)?;
        drop(self.segments);

        let mut count = 0;
        let loaded = load(&self.files, DRAFT_FILE, |_, records| {
            count += records.len() as u64;
            Ok(())
        })?;
        loaded.view.verify()?;

        let found = (&loaded.view.state, count, loaded.journal_rows);
        if found != (state, self.records, self.rows) || !loaded.flawed.is_empty() {
            return Err(self.manifest.file.damaged("its contents differ from what was written"));
        }
        Ok(())
    }

    /// Makes a finished draft of the last commit of the current state that is intact and has all
    /// its segments. Returns its position, or `None` if no earlier commit is better than the last.
    pub(crate) fn of_earlier_commit(files: &Files) -> Result<Option<Position>, StoreError> {
        Self::remove(files)?;

        let mut sizes = BTreeMap::new();
        let exists = |id, extent: &Extent| {
            let size = || files.open(&segment_name(id, extent.number), Access::Read)?.size_bytes();
            let size = *sizes.entry(extent.number).or_insert_with(|| size().ok());
            size >= Some(extent.frame_bytes + extent.list_bytes)
        };
        if !Manifest::copy_usable_part(files, DRAFT_FILE, exists)? {
            return Ok(None);
        }

        let view = load(files, DRAFT_FILE, |_, _| Ok(()))?.view;
        view.verify()?;
        Ok(Some(view.state.checkpoint.position))
    }

    /// Makes the [finished](Self::finish) draft the state of the directory, atomically. The next
    /// store that is opened removes the segments of the old one.
    pub(crate) fn put_in_place(files: &Files) -> Result<(), StoreError> {
        files.rename(DRAFT_FILE, MANIFEST_FILE)
    }
}
