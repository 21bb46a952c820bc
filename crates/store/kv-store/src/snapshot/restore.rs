//! Builds a state from a snapshot.

use std::io;
use std::path::Path;

use super::SnapshotError;
use super::checker::{Checker, Taken};
use super::piece::rows;
use crate::error::StoreError;
use crate::tables::timed::TableChange;
use crate::tables::{MEMBERS, Tables};
use crate::value_log::{DRAFT_FILE, Draft, Files, Position, StateDisk, directory};

/// Builds a new state from the pieces of a snapshot, beside the one that it will replace.
#[derive(Debug)]
pub struct Restore {
    files: Files,
    draft: Draft,
    checker: Checker,
    begins_cluster: bool,
}

/// A complete, checked and durable state that has yet to replace the old one.
#[derive(Debug)]
#[must_use = "it has not been moved into place yet"]
pub struct Restored {
    files: Files,
    position: Position,
    tables: Tables,
}

/// Removes the files of an unfinished [`Restore`], if there are any. Drop a [`Restore`] or
/// [`Restored`] that uses them before.
pub fn remove_partial(disk: impl StateDisk) -> Result<(), StoreError> {
    Draft::remove(&Files::new(disk))
}

impl Restore {
    /// Begins to build a new state in `dir`. A store may go on using the old one until
    /// [`Restored::put_in_place`].
    pub fn begin(dir: &Path) -> Result<Self, SnapshotError> {
        Self::begin_on(directory(dir)?)
    }

    pub fn begin_on(disk: impl StateDisk) -> Result<Self, SnapshotError> {
        let files = Files::new(disk);
        let draft = Draft::begin(&files)?;
        Ok(Self { files, draft, checker: Checker::new(), begins_cluster: false })
    }

    /// Makes the store the initial state of a new cluster: see
    /// [`Store::begin_cluster`](crate::Store::begin_cluster).
    pub fn begin_cluster(&mut self) {
        self.begins_cluster = true;
    }

    /// The number of the next piece. A broken transfer continues here.
    pub fn next_piece(&self) -> u64 {
        self.checker.due()
    }

    /// Adds the next piece.
    ///
    /// # Errors
    ///
    /// If the piece is damaged or not the next one: that changes nothing, and the right piece can
    /// follow. If a file cannot be written: that is final.
    pub fn take(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        match self.checker.take(piece)? {
            Taken::Nothing => {
                if let Some(size_bytes) = self.checker.remove_announced_size() {
                    self.check_free_space(size_bytes)?;
                }
            }
            Taken::Records(chunk) => {
                rows(&chunk).try_for_each(|(seq, record)| self.draft.add_record(seq, record))?;
            }
            Taken::Journal(chunk) => {
                rows(&chunk).try_for_each(|(number, row)| self.draft.add_row(number, row))?;
            }
        }
        Ok(())
    }

    fn check_free_space(&self, size_bytes: u64) -> Result<(), StoreError> {
        let free_bytes = self.files.free_bytes();
        if size_bytes <= free_bytes {
            return Ok(());
        }

        let needed = size_bytes.div_ceil(1 << 20);
        let free = free_bytes >> 20;
        let why = format!("it needs {needed} MiB, and {free} MiB are free");
        let full = io::Error::new(io::ErrorKind::StorageFull, why);
        Err(StoreError::system(&self.files.path(DRAFT_FILE), full))
    }

    /// Completes the state: checks that no piece is missing, and reads back what was written.
    ///
    /// # Errors
    ///
    /// If a piece is missing, or the files do not have the right content.
    pub fn finish(self) -> Result<Restored, SnapshotError> {
        let Self { files, mut draft, checker, begins_cluster } = self;
        let (mut state, _, journal) = checker.finish()?;

        if begins_cluster {
            state.tables.begin_cluster();
            if journal.tables.is_awaiting() {
                let mut change = Vec::new();
                TableChange::AllRenewed.encode(&mut change);
                draft.add_row(journal.next_row, &change)?;
            }
        }

        // Free the timed tables first: reading the draft back builds them again.
        drop(journal);
        draft.finish(&state)?;
        Ok(Restored { files, position: state.checkpoint.position, tables: state.tables })
    }
}

impl Restored {
    /// The position of the log that the new state is at.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The members of the cluster at that position, as the log set them; empty if it never did.
    pub fn members(&self) -> &[u8] {
        self.tables.get(MEMBERS)
    }

    /// Replaces the old state atomically. The new one is durable when this returns. Drop a store
    /// that uses the old one before.
    ///
    /// # Errors
    ///
    /// If a file operation fails. Then either the old or the new state is there.
    pub fn put_in_place(self) -> Result<(), StoreError> {
        Draft::put_in_place(&self.files)
    }
}
