//! [`WalSummary`]: what etcd's write-ahead log says about the database beside it.
//!
//! The directory has files named `SEQUENCE-FIRST_INDEX.wal`. Each is a series of frames: a length,
//! and a `walpb.Record` with a type, a checksum and data. The checksum is a CRC-32C that runs over
//! the data of all records, across files. Zeros follow the last frame.

use std::fs;
use std::path::Path;

use crate::reader::ReadError;
use crate::record::{bytes, for_each_field, number};

/// The types of records.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const CHECKSUM: u64 = 4;

/// The fields of `InternalRaftRequest` that change no key, lease, user or member: the id and the
/// header, reads, logins, alarms, lease checkpoints and the cluster's version.
const HARMLESS_FIELDS: [u64; 12] = [1, 3, 10, 11, 100, 1012, 1013, 1102, 1106, 1107, 1202, 1300];

/// A summary of the directory `member/wal`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalSummary {
    /// The member that owns it.
    pub member_id: u64,
    /// The cluster of that member.
    pub cluster_id: u64,
    /// The index of the last entry that may change data and that the database lacks; 0 for none.
    pub last_unapplied: u64,
    /// Whether etcd has closed the log. Then it has also saved all that it applied.
    pub is_closed: bool,
}

impl WalSummary {
    /// Reads the log of a database that has applied all entries up to `applied_index`.
    ///
    /// # Errors
    ///
    /// If a file cannot be read, or there is no log.
    pub fn read(dir: &Path, applied_index: u64) -> Result<Self, ReadError> {
        let mut summary = Self { is_closed: true, ..Self::default() };
        let mut files = Vec::new();
        for item in fs::read_dir(dir)? {
            let name = item?.file_name();
            match name.to_str().and_then(|name| name.split_once('.')) {
                Some((stem, "wal")) => files.extend(numbers(stem).map(|it| (it, name.clone()))),
                // etcd allocates its next file in advance, and removes it when it closes the log.
                Some((_, "tmp")) => summary.is_closed = false,
                _ => {}
            }
        }
        files.sort();
        let first = files.iter().rposition(|((_, index), _)| *index <= applied_index).unwrap_or(0);
        let mut unapplied = Vec::new();
        for (_, name) in &files[first..] {
            for_each_record(&fs::read(dir.join(name))?, |kind, data| match kind {
                METADATA => {
                    (summary.member_id, summary.cluster_id) = (number(data, 1), number(data, 2));
                }
                ENTRY => {
                    // A new leader has replaced the entries from this index on.
                    let index = number(data, 3);
                    unapplied.truncate(unapplied.partition_point(|earlier| *earlier < index));
                    unapplied.extend((index > applied_index && may_change(data)).then_some(index));
                }
                _ => {}
            });
        }
        if summary.member_id == 0 {
            return Err(ReadError::Damaged("its write-ahead log names no member"));
        }
        Ok(Self { last_unapplied: unapplied.pop().unwrap_or(0), ..summary })
    }
}

/// Returns the sequence number and the first index in the name of a file.
fn numbers(stem: &str) -> Option<(u64, u64)> {
    let (sequence, index) = stem.split_once('-')?;
    u64::from_str_radix(sequence, 16).ok().zip(u64::from_str_radix(index, 16).ok())
}

/// Calls `take` with the type and the data of each record, up to the first invalid one. A record
/// that a crash has torn was never synced, so this member has not acknowledged it.
fn for_each_record(mut file: &[u8], mut take: impl FnMut(u64, &[u8])) -> Option<()> {
    let mut checksum = 0;
    loop {
        let (length, rest) = file.split_first_chunk()?;
        let length = Some(u64::from_le_bytes(*length)).filter(|length| *length != 0)?;
        // The highest byte has the number of bytes that pad the record to a multiple of eight.
        let (record, rest) = rest.split_at_checked(usize::try_from(length << 8 >> 8).ok()?)?;
        file = rest.get(usize::try_from(length >> 56 & 7).ok()?..)?;
        let (kind, expected, data) = (number(record, 1), number(record, 2), bytes(record, 3));
        checksum = match kind {
            CHECKSUM => u32::try_from(expected).ok()?,
            _ => crc32c::crc32c_append(checksum, data),
        };
        (u64::from(checksum) == expected).then(|| take(kind, data))?;
    }
}

/// Returns false for a `raftpb.Entry` that certainly changes nothing that a client has written.
fn may_change(entry: &[u8]) -> bool {
    let mut is_harmless = number(entry, 1) == 0;
    let request = bytes(entry, 4);
    let decoded =
        for_each_field(request, |(field, _)| is_harmless &= HARMLESS_FIELDS.contains(&field));
    decoded.is_none() || !is_harmless
}
