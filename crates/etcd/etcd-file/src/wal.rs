//! [`WalSummary`]: what etcd's write-ahead log says about the database beside it.
//!
//! The directory has files named `SEQUENCE-FIRST_INDEX.wal`. Each is a series of frames: a length,
//! and a `walpb.Record` with a type, a checksum and data. The checksum is a CRC-32C that runs over
//! the data of all records, across files. Zeros follow the last frame.

use std::fs;
use std::path::Path;

use prost::{DecodeError, Message};

use crate::messages::{Entry, HardState, HarmlessRequest, WalOwner, WalRecord, WalSnapshot};
use crate::reader::ReadError;

// The types of `walpb.Record`.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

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

pub(crate) enum Record {
    Owner(WalOwner),
    /// An entry, which replaces any earlier entries from its index on.
    Entry(Entry),
    /// The member's term, and the index up to which the entries are committed.
    HardState(HardState),
    /// There is a snapshot at this index.
    Snapshot(u64),
}

impl Record {
    /// Returns `None` for a type that says nothing about the member.
    fn decode(kind: u64, data: &[u8]) -> Result<Option<Self>, DecodeError> {
        Ok(Some(match kind {
            METADATA => Self::Owner(WalOwner::decode(data)?),
            ENTRY => Self::Entry(Entry::decode(data)?),
            STATE => Self::HardState(HardState::decode(data)?),
            SNAPSHOT => Self::Snapshot(WalSnapshot::decode(data)?.index),
            _ => return Ok(None),
        }))
    }
}

impl WalSummary {
    /// Reads the log of a database that has applied all entries up to `applied_index`.
    pub fn read(dir: &Path, applied_index: u64) -> Result<Self, ReadError> {
        let mut summary = Self::default();
        let mut unapplied = Vec::new();
        let mut last_term = 0;
        let mut has_snapshot = false;

        read_from(dir, applied_index, |record| match record {
            Record::Owner(WalOwner { member_id, cluster_id }) => {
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
            Record::HardState(HardState { term, commit }) => {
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
    mut take: impl FnMut(Record),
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
        for_each_record(&fs::read(dir.join(name))?, &mut take)
            .or(Err(ReadError::Damaged("its write-ahead log has an invalid record")))?;
    }
    Ok(())
}

/// Returns the sequence number and the first index in the name of a file.
fn parse_file_stem(stem: &str) -> Option<(u64, u64)> {
    let (sequence, index) = stem.split_once('-')?;
    u64::from_str_radix(sequence, 16).ok().zip(u64::from_str_radix(index, 16).ok())
}

/// Calls `take` with each record, up to the first one without a valid checksum. A record that a
/// crash has torn was never synced, so this member has not acknowledged it.
fn for_each_record(mut file: &[u8], mut take: impl FnMut(Record)) -> Result<(), DecodeError> {
    let mut checksum = 0;
    while let Some((frame, rest)) = split_frame(file)
        && let Ok(record) = WalRecord::decode(frame)
        && let Ok(expected) = u32::try_from(record.checksum)
    {
        checksum = match record.kind {
            // This record carries the running checksum over from the previous file.
            CHECKSUM => expected,
            _ => crc32c::crc32c_append(checksum, &record.data),
        };
        if checksum != expected {
            break;
        }

        if let Some(record) = Record::decode(record.kind, &record.data)? {
            take(record);
        }
        file = rest;
    }
    Ok(())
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
fn may_change(entry: &Entry) -> bool {
    // The decoder skips every other field, including those of later releases of etcd. The request
    // is then shorter than the entry.
    let request = HarmlessRequest::decode(&*entry.data);
    entry.changes_members() || !request.is_ok_and(|it| it.encoded_len() == entry.data.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_harmless_only_if_all_its_fields_are() {
        let changes = |kind, parts: &[&[u8]]| {
            may_change(&Entry { kind, data: parts.concat(), ..Entry::default() })
        };
        let zero_id = b"\x08\x00";
        let header = b"\xa2\x06\x02\x08\x07";
        let empty_auth_status = b"\xaa\x3f\x00";
        let empty_put = b"\x22\x00";
        let field_2000 = b"\x82\x7d\x00";

        assert!(!changes(0, &[]), "a new leader appends an empty entry");
        assert!(!changes(0, &[zero_id, header, empty_auth_status]));

        assert!(changes(1, &[zero_id]), "a change of members");
        assert!(changes(0, &[empty_put, header]));
        assert!(changes(0, &[header, field_2000]));
        assert!(changes(0, &[&header[..4]]), "a truncated request");
    }
}
