//! [`Damage`]: the damage to a log, described in one sentence.

use std::fmt;

pub use crate::sector::BadSector;

/// Log corruption that a crash cannot explain: the storage medium or another program changed it.
///
/// Entries that this node has acknowledged may be lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} is damaged at byte {offset_bytes}: {fault}")]
pub struct Damage {
    /// The path of the file.
    pub file: String,
    /// The byte offset of the corruption.
    pub offset_bytes: u64,
    /// What is wrong at that offset.
    pub fault: Fault,
}

/// A kind of log corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A sector that is neither unwritten nor intact.
    Sector(BadSector),
    /// Intact sectors that do not form a valid record at this offset.
    Record {
        /// The violated rule.
        rule: &'static str,
    },
    /// An intact first sector that is not a valid header for this segment.
    Segment {
        /// The violated rule.
        rule: &'static str,
    },
    /// A record is missing, although a later record shows that it was durable.
    Lost {
        /// The number of the missing record.
        record: u64,
        /// The number of the later record.
        witness: u64,
    },
    /// The log is truncated: the `witness` file names a later record as durable.
    CutShort {
        /// The last remaining record.
        last: u64,
        /// The record that was durable.
        durable: u64,
    },
    /// A written sector beyond the end of the log, where nothing can have been written.
    BehindTheEnd,
    /// The file's size is not valid for a segment of this log.
    WrongSize {
        /// Its size in bytes.
        size_bytes: u64,
    },
    /// The file is missing, although a later one exists or the `witness` file names it.
    MissingFile,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sector(bad) => bad.fmt(f),
            Self::Record { rule } => write!(f, "invalid record: {rule}"),
            Self::Segment { rule } => write!(f, "invalid segment: {rule}"),
            Self::Lost { record, witness } => write!(
                f,
                "record {record} was durable but is missing; the later record {witness} is still \
                 there"
            ),
            Self::CutShort { last, durable } => write!(
                f,
                "the log ends after record {last}, but the witness file says that record {durable} \
                 was durable"
            ),
            Self::BehindTheEnd => write!(f, "data was written beyond the end of the log"),
            Self::WrongSize { size_bytes } => {
                write!(f, "invalid segment size of {size_bytes} bytes")
            }
            Self::MissingFile => write!(f, "the file is missing"),
        }
    }
}
