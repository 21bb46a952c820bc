//! [`WalSummary`]: what etcd's write-ahead log says about the database beside it.
//!
//! The directory has files named `SEQUENCE-FIRST_INDEX.wal`. Each is a series of frames: a length,
//! and a `walpb.Record` with a type, a checksum and data. The checksum is a CRC-32C that runs over
//! the data of all records, across files. Zeros follow the last frame.

use std::fs;
use std::path::Path;

use crate::protobuf::{bytes, for_each_field, number};
use crate::reader::ReadError;

// The types of `walpb.Record`.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

/// The fields of `InternalRaftRequest` that change no key, lease, user or member: the id and the
/// header, reads, logins, alarms, lease checkpoints and the cluster's version.
const HARMLESS_FIELDS: [u64; 12] = [1, 3, 10, 11, 100, 1012, 1013, 1102, 1106, 1107, 1202, 1300];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalSummary {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The index of the last entry that may change data and that the database lacks; 0 for none.
    pub last_unapplied: u64,
    /// Whether etcd has closed the log. Then it has also saved all that it applied.
    pub is_closed: bool,
    /// Whether a restore has created the log, and no leader has added to it.
    pub is_restored: bool,
    pub high_water: HighWater,
}

/// The highest term and the highest index that etcd may have reported to a client. They need not
/// belong to one entry, because a failed election raises only the term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HighWater {
    pub term: u64,
    pub index: u64,
}

impl HighWater {
    /// Raises each number to that of `other`, unless it is higher already.
    pub fn raise_to(&mut self, other: Self) {
        self.term = self.term.max(other.term);
        self.index = self.index.max(other.index);
    }
}

pub(crate) enum Record<'a> {
    Owner {
        member_id: u64,
        cluster_id: u64,
    },
    /// An entry, which replaces any earlier entries from its index on.
    Entry(Entry<'a>),
    /// The member's term, and the index up to which the entries are committed.
    HardState {
        term: u64,
        commit: u64,
    },
    /// There is a snapshot at this index.
    Snapshot(u64),
}

/// A `raftpb.Entry`.
pub(crate) struct Entry<'a> {
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// Whether `data` is a `raftpb.ConfChange` rather than a request.
    pub(crate) changes_members: bool,
    pub(crate) data: &'a [u8],
}

impl WalSummary {
    /// Reads the log of a database that has applied all entries up to `applied_index`.
    pub fn read(dir: &Path, applied_index: u64) -> Result<Self, ReadError> {
        let mut summary = Self::default();
        let mut unapplied = Vec::new();
        let mut last_term = 0;
        let mut has_snapshot = false;

        read_from(dir, applied_index, |record| match record {
            Record::Owner { member_id, cluster_id } => {
                summary.member_id = member_id;
                summary.cluster_id = cluster_id;
            }
            Record::Entry(entry @ Entry { term, index, .. }) => {
                last_term = term;
                summary.high_water.raise_to(HighWater { term, index });
                unapplied.truncate(unapplied.partition_point(|earlier| *earlier < index));
                if index > applied_index && may_change(&entry) {
                    unapplied.push(index);
                }
            }
            Record::Snapshot(index) => has_snapshot |= index > 0,
            Record::HardState { term, commit } => {
                summary.high_water.raise_to(HighWater { term, index: commit });
            }
        })?;
        if summary.member_id == 0 {
            return Err(ReadError::Damaged("its write-ahead log names no member"));
        }

        // etcd allocates its next file in advance, and removes it when it closes the log.
        let is_spare = |item: fs::DirEntry| item.path().extension().is_some_and(|it| it == "tmp");
        summary.is_closed = !fs::read_dir(dir)?.flatten().any(is_spare);

        // The first election begins term 2. Only a restore writes a snapshot before that.
        summary.is_restored = has_snapshot && last_term == 1;
        Ok(Self { last_unapplied: unapplied.pop().unwrap_or(0), ..summary })
    }
}

/// Calls `take` with the records of the file that has `index`, and of all later ones.
pub(crate) fn read_from(
    dir: &Path,
    index: u64,
    mut take: impl FnMut(Record<'_>),
) -> Result<(), ReadError> {
    let mut files = Vec::new();
    for item in fs::read_dir(dir)? {
        let name = item?.file_name();
        let stem = name.to_str().and_then(|name| name.strip_suffix(".wal"));
        if let Some(position) = stem.and_then(parse_file_stem) {
            files.push((position, name));
        }
    }
    files.sort();

    let first = files.iter().rposition(|((_, first), _)| *first <= index).unwrap_or(0);
    for (_, name) in &files[first..] {
        for_each_record(&fs::read(dir.join(name))?, |kind, data| {
            let field = |field| number(data, field);
            take(match kind {
                METADATA => Record::Owner { member_id: field(1), cluster_id: field(2) },
                ENTRY => Record::Entry(Entry {
                    changes_members: field(1) != 0,
                    term: field(2),
                    index: field(3),
                    data: bytes(data, 4),
                }),
                STATE => Record::HardState { term: field(1), commit: field(3) },
                SNAPSHOT => Record::Snapshot(field(1)),
                _ => return,
            });
        });
    }
    Ok(())
}

/// Returns the sequence number and the first index in the name of a file.
fn parse_file_stem(stem: &str) -> Option<(u64, u64)> {
    let (sequence, index) = stem.split_once('-')?;
    u64::from_str_radix(sequence, 16).ok().zip(u64::from_str_radix(index, 16).ok())
}

/// Calls `take` with the type and the data of each record, up to the first invalid one. A record
/// that a crash has torn was never synced, so this member has not acknowledged it.
fn for_each_record(mut file: &[u8], mut take: impl FnMut(u64, &[u8])) {
    let mut checksum = 0;
    while let Some((record, rest)) = split_frame(file) {
        let kind = number(record, 1);
        let Ok(expected) = u32::try_from(number(record, 2)) else { return };
        let data = bytes(record, 3);

        checksum = match kind {
            // This record carries the running checksum over from the previous file.
            CHECKSUM => expected,
            _ => crc32c::crc32c_append(checksum, data),
        };
        if checksum != expected {
            return;
        }

        take(kind, data);
        file = rest;
    }
}

/// Returns the record in the first frame, and the bytes after that frame.
fn split_frame(file: &[u8]) -> Option<(&[u8], &[u8])> {
    let (header, rest) = file.split_first_chunk()?;
    let header = u64::from_le_bytes(*header);
    if header == 0 {
        return None;
    }

    // The highest byte has the number of bytes that pad the record to a multiple of eight.
    let record_bytes = usize::try_from(header & (u64::MAX >> 8)).ok()?;
    let padding_bytes = usize::try_from((header >> 56) & 7).ok()?;

    let (record, rest) = rest.split_at_checked(record_bytes)?;
    Some((record, rest.get(padding_bytes..)?))
}

/// Returns false for an entry that certainly changes nothing that a client has written.
fn may_change(entry: &Entry<'_>) -> bool {
    let mut is_harmless = !entry.changes_members;
    let decoded =
        for_each_field(entry.data, |(field, _)| is_harmless &= HARMLESS_FIELDS.contains(&field));
    decoded.is_none() || !is_harmless
}
