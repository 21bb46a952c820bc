//! Reads of the committed log, for continuous backups.
//!
//! The state is a function of the log, so a backup and the entries after it reproduce every later
//! state. The keys that sign tokens and certificates are left out of the entries.

use serde::{Deserialize, Serialize};

use crate::error::RpcError;
use crate::range::Consistency;
use crate::reply::StateDigest;

/// Requests entries that a node has applied. It requires the role `root`. The order of the fields
/// is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogCall {
    /// The index before the first entry. `None` stands for the last applied one.
    pub after: Option<u64>,
    /// The index of the last entry to return. The reply may end earlier.
    pub last: u64,
    /// With [`Consistency::Stale`], the node does not catch up with the leader first.
    pub consistency: Consistency,
    /// The progress of the caller's archive, for the node's log retention and metrics.
    pub archived: Option<Archived>,
    /// What fails in the caller's archive, for the node's metrics. A call with a problem is a
    /// separate kind of request.
    #[serde(skip)]
    pub problem: Option<ArchiveProblem>,
}

/// How far an archive reaches. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Archived {
    /// The index of its last entry.
    pub index: u64,
    /// How long ago its newest state was that of the cluster, in milliseconds.
    pub age_millis: u64,
    /// False until the archive has a full backup, and while a task of its archiver fails.
    pub is_restorable: bool,
}

/// A task of an archiver that fails. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ArchiveProblem {
    /// What fails.
    pub task: ArchiveTask,
    /// Why the task fails.
    pub cause: ProblemCause,
}

impl ArchiveProblem {
    /// Creates a problem.
    pub const fn new(task: ArchiveTask, cause: ProblemCause) -> Self {
        Self { task, cause }
    }
}

/// A part of an archiver's work. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ArchiveTask {
    /// Finding out where the archive ends.
    Open,
    /// Reading the cluster's log.
    Follow,
    /// Uploading log entries.
    Upload,
    /// Reading back what a restore needs.
    Read,
    /// Taking a full backup.
    FullBackup,
    /// Deleting old objects.
    Prune,
    /// Applying a shorter retention. A problem with this task does not make a backup stale.
    Retention,
}

impl ArchiveTask {
    /// Returns the value of the label `task` in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Follow => "follow",
            Self::Upload => "upload",
            Self::Read => "read",
            Self::FullBackup => "full_backup",
            Self::Prune => "prune",
            Self::Retention => "retention",
        }
    }
}

/// Why an [`ArchiveTask`] fails. The order of the variants is the wire format.
///
/// This is not the storage's own message, which can quote credentials: metrics need no login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ProblemCause {
    /// Only the archiver's log has the cause.
    Other,
    /// The storage does not respond.
    Unreachable,
    /// The bucket or the directory does not exist.
    NotFound,
    /// The bucket is in another region.
    Region,
    /// The session token is invalid or has expired.
    Token,
    /// The credentials are wrong, or lack a permission.
    Denied,
    /// The storage is full.
    Full,
    /// An object is damaged, missing or in cold storage.
    Damaged,
    /// The operator has not confirmed the change.
    Unconfirmed,
}

impl ProblemCause {
    /// Returns the value of the label `cause` in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Other => "other",
            Self::Unreachable => "unreachable",
            Self::NotFound => "not_found",
            Self::Region => "region",
            Self::Token => "token",
            Self::Denied => "denied",
            Self::Full => "full",
            Self::Damaged => "damaged",
            Self::Unconfirmed => "unconfirmed",
        }
    }
}

/// The reply to a [`LogCall`]. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogReply {
    /// The last applied entry, with the digest of the state. The header has its revision.
    pub applied: StateDigest,
    /// The term of that entry.
    pub applied_term: u64,
    /// The digest of the state at [`LogCall::after`], if the node still knows it.
    pub digest_before: Option<u64>,
    /// The first requested entry has been removed from this node's log.
    pub is_compacted: bool,
    /// Consecutive entries, as [`LogEntry::encode`] writes them. They follow as raw bytes.
    #[serde(skip)]
    pub entries: Vec<u8>,
}

/// An entry of the log, without its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEntry<'a> {
    /// The term of the leader that has appended it.
    pub term: u64,
    /// What it does.
    pub content: EntryContent<'a>,
}

/// The content of a [`LogEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryContent<'a> {
    /// Nothing: it is the first entry of a leader.
    Noop,
    /// An encoded [`LogCommand`](crate::LogCommand).
    Command(&'a [u8]),
    /// The voters and learners, as a state stores them.
    Members(&'a [u8]),
}

impl<'a> LogEntry<'a> {
    /// Creates an entry.
    pub const fn new(term: u64, content: EntryContent<'a>) -> Self {
        Self { term, content }
    }

    /// Appends the entry: its term in 8 bytes, its kind in 1, the length of its content in 4, and
    /// that content.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (kind, bytes) = match self.content {
            EntryContent::Noop => (0, [].as_slice()),
            EntryContent::Command(bytes) => (1, bytes),
            EntryContent::Members(bytes) => (2, bytes),
        };

        out.extend_from_slice(&self.term.to_le_bytes());
        out.push(kind);
        out.extend_from_slice(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend_from_slice(bytes);
    }

    /// Decodes consecutive entries. An error is the last item.
    pub fn decode_all(mut bytes: &'a [u8]) -> impl Iterator<Item = Result<Self, RpcError>> {
        std::iter::from_fn(move || {
            if bytes.is_empty() {
                return None;
            }

            let Some((entry, rest)) = Self::decode_first(bytes) else {
                bytes = &[];
                return Some(Err(RpcError::malformed("a truncated or unknown log entry")));
            };
            bytes = rest;
            Some(Ok(entry))
        })
    }

    /// Returns the first entry and the bytes after it, or `None` if the entry is malformed.
    fn decode_first(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (term, rest) = bytes.split_first_chunk()?;
        let (kind, rest) = rest.split_first()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (bytes, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;

        let content = match (kind, bytes) {
            (0, []) => EntryContent::Noop,
            (1, bytes) => EntryContent::Command(bytes),
            (2, bytes) => EntryContent::Members(bytes),
            _ => return None,
        };
        Some((Self { term: u64::from_le_bytes(*term), content }, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_the_documented_bytes_and_a_truncated_one_is_an_error() {
        let entries =
            [EntryContent::Noop, EntryContent::Members(b"m"), EntryContent::Command(b"ab")]
                .map(|content| LogEntry::new(7, content));
        let mut bytes = Vec::new();
        for entry in entries {
            entry.encode(&mut bytes);
        }

        assert_eq!(bytes[27..], *b"\x07\0\0\0\0\0\0\0\x01\x02\0\0\0ab");
        assert_eq!(LogEntry::decode_all(&bytes).collect::<Result<Vec<_>, _>>(), Ok(entries.into()));
        for cut in 28..bytes.len() {
            let results: Vec<_> =
                LogEntry::decode_all(&bytes[..cut]).map(|it| it.is_ok()).collect();
            assert_eq!(results, [true, true, false], "cut at {cut}");
        }
    }
}
