//! Snapshots: the whole store in pieces, for a node that is too far behind the log, and for
//! backups.
//!
//! ```text
//!   Snapshot: header, chunk 1, chunk 2, ..., end      one moment, while the store goes on
//!      |  each piece by itself over a network, or all of them in a file
//!      v
//!   Restore: checks each piece, writes a new state, and replaces the old one at the end
//! ```
//!
//! `piece` is the format, `source` makes the pieces, `checker` checks them, and `restore` builds a
//! state from them. `current` has the keys of a snapshot without their history.
//!
//! # Invariants
//!
//! 1. All pieces of a [`Snapshot`] show the same moment. A piece that is made again is the same.
//! 2. A piece that was changed, cut, swapped or left out is detected when it arrives, or at the end
//!    at the latest. No file is replaced before the end.
//! 3. After a power failure, the state is either the old or the new one, complete.
//! 4. No length is trusted before it was checked: a piece takes at most [`MAX_PIECE_BYTES`] of
//!    memory, and as much again after decompression.

mod checker;
mod current;
mod piece;
mod restore;
mod source;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kv_proto::FEATURE_LEVEL;

pub use checker::{Summary, Verifier, verify};
pub use current::Current;
pub use piece::{MAX_PIECE_BYTES, is_snapshot, read_piece};
pub use restore::{Restore, Restored, remove_partial};
pub use source::{Snapshot, Snapshots};

use crate::error::StoreError;

/// Why the state of a standby is no backup.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the standby is still copying its source, so its keys are incomplete: see 'kv-cli migrate \
     status', and try again after the copy"
)]
pub struct IncompleteCopy;

#[derive(Debug)]
pub enum SnapshotError {
    /// A piece is damaged. Fetch it again: [`Restore::next_piece`].
    Damaged {
        /// The number of the piece that was due.
        due: u64,
        what: &'static str,
    },
    OutOfOrder {
        /// The number of the piece that was due.
        due: u64,
        /// The number of the one that came.
        came: u64,
    },
    Unfinished {
        /// The number of the piece that was due.
        due: u64,
    },
    /// A newer version of this program made it.
    TooNew {
        /// The version of the format that was found.
        found: u16,
        /// The newest version that this program reads.
        known: u16,
    },
    /// Its cluster has a feature level that this release does not know.
    NeedsLevel(u32),
    Source(io::Error),
    /// The disk has no space for the new state file. The old one is unchanged.
    NoSpace {
        file: PathBuf,
        source: Arc<io::Error>,
    },
    /// The new state file cannot be written, for another reason than a full disk.
    Store(StoreError),
}

impl From<StoreError> for SnapshotError {
    fn from(error: StoreError) -> Self {
        let is_full = error.is_full();
        match error {
            StoreError::System { file, source } if is_full => Self::NoSpace { file, source },
            other => Self::Store(other),
        }
    }
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged { due, what } => {
                write!(f, "piece {due} of the snapshot is damaged: {what}; fetch it again")
            }
            Self::OutOfOrder { due, came } => {
                write!(
                    f,
                    "expected piece {due} of the snapshot, but received piece {came}: resume from \
                     the expected piece"
                )
            }
            Self::Unfinished { due } => {
                write!(
                    f,
                    "the snapshot is incomplete: it ends before piece {due}; resume from that \
                     piece"
                )
            }
            Self::TooNew { found, known } => write!(
                f,
                "the snapshot has format {found}, but this program supports formats up to {known}: \
                 use the release that created it, or a newer one"
            ),
            Self::NeedsLevel(level) => write!(
                f,
                "the snapshot has feature level {level}, but this release supports levels up to \
                 {FEATURE_LEVEL}: use the release that its cluster runs"
            ),
            Self::Source(error) => write!(f, "the snapshot cannot be read: {error}"),
            Self::NoSpace { file, source } => write!(
                f,
                "not enough disk space for the snapshot in {}: {source}; free some and try again; \
                 nothing was replaced",
                file.display()
            ),
            Self::Store(error) => error.fmt(f),
        }
    }
}

// Not derived: `thiserror` would return the `Arc`, which does not downcast to an `io::Error`.
impl std::error::Error for SnapshotError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Source(error) => Some(error),
            Self::NoSpace { source, .. } => Some(&**source),
            Self::Store(error) => Some(error),
            _ => None,
        }
    }
}
