//! The names and the bytes of objects. `docs/internals/formats/backups.md` describes them.
//!
//! ```text
//! SERIES/index/0000000003                the manifest of the third full backup
//! SERIES/index/0000000003.first          the full backups before it were pruned
//! SERIES/full/0000000003-RANDOM/000000   its first part
//! SERIES/log/000000004711                a segment: the entries of a few seconds
//! ```
//!
//! Every object begins with a header: a line of plaintext with the object's name and a checksum. So
//! an archive can be checked, continued and pruned without a key. Keys, values and digests are only
//! in the body that follows.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::fmt;
use std::str::FromStr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

const FORMAT: u32 = 1;

/// An upper bound for the first line of any object.
pub(super) const MAX_HEADER_BYTES: u64 = 2048;

/// The name of a series: a part of a cluster's log without a missing entry, with its full backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SeriesId {
    pub(crate) timeline: u64,
    /// Rises with each series of the timeline, whatever the clocks say.
    pub(crate) number: u32,
}

impl SeriesId {
    /// Returns true if the name begins with the value of `--series`, or if there is no value.
    pub(crate) fn matches(self, prefix: Option<&str>) -> bool {
        self.to_string().starts_with(prefix.unwrap_or_default().trim())
    }

    pub(crate) fn log(self) -> String {
        format!("{self}/log")
    }

    pub(crate) fn segment(self, number: u64) -> String {
        format!("{}/{}", self.log(), segment_name(number))
    }

    pub(crate) fn index(self) -> String {
        format!("{self}/index")
    }

    pub(crate) fn manifest(self, number: u64) -> String {
        format!("{}/{number:010}", self.index())
    }

    /// Names the object which says that everything before full backup `first` was pruned.
    pub(crate) fn marker(self, first: u64) -> String {
        format!("{}.first", self.manifest(first))
    }

    pub(crate) fn fulls(self) -> String {
        format!("{self}/full")
    }

    /// Returns the directory for the parts of a full backup. Each attempt at a full backup has its
    /// own directory, so that it overwrites no other.
    pub(crate) fn parts(self, number: u64, attempt: u32) -> String {
        format!("{}/{number:010}-{attempt:08x}", self.fulls())
    }

    pub(crate) fn part(self, number: u64, attempt: u32, part: u64) -> String {
        format!("{}/{part:06}", self.parts(number, attempt))
    }
}

pub(crate) fn segment_name(number: u64) -> String {
    format!("{number:012}")
}

/// What a name below a series stands for. Any other name is foreign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Segment(u64),
    Manifest(u64),
    Marker(u64),
    Part { full: u64, attempt: u32, part: u64 },
}

impl Name {
    /// Parses a complete name, which begins with its series.
    pub(crate) fn of_path(path: &str) -> Option<Self> {
        let (_series, rest) = path.split_once('/')?;
        let (dir, name) = rest.split_once('/')?;
        Self::parse(dir, name)
    }

    pub(crate) fn parse(dir: &str, name: &str) -> Option<Self> {
        let number = |text: &str, digits| {
            let is_valid = text.len() == digits && text.bytes().all(|it| it.is_ascii_digit());
            text.parse::<u64>().ok().filter(|_| is_valid)
        };

        match (dir.rsplit('/').next()?, name.strip_suffix(".first")) {
            ("log", None) => number(name, 12).map(Self::Segment),
            ("index", None) => number(name, 10).map(Self::Manifest),
            ("index", Some(first)) => number(first, 10).map(Self::Marker),
            ("full", None) => {
                let (dir, part) = name.split_once('/')?;
                let (full, attempt) = dir.split_once('-')?;
                let attempt =
                    u32::from_str_radix(attempt, 16).ok().filter(|_| attempt.len() == 8)?;
                Some(Self::Part { full: number(full, 10)?, attempt, part: number(part, 6)? })
            }
            _ => None,
        }
    }
}

impl fmt::Display for SeriesId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:08x}", self.timeline, self.number)
    }
}

impl FromStr for SeriesId {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        let (timeline, number) = name.split_once('-').ok_or(())?;
        let timeline = u64::from_str_radix(timeline, 16).map_err(drop)?;
        let id = Self { timeline, number: u32::from_str_radix(number, 16).map_err(drop)? };
        if id.to_string() == name { Ok(id) } else { Err(()) }
    }
}

/// A state of the cluster, and the time at which the archiver has learned of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moment {
    pub(crate) millis: u64,
    pub(crate) revision: u64,
    /// The last applied log entry.
    pub(crate) index: u64,
}

/// A longer time between two states is a [`Gap`], if the log has grown in that time.
pub(crate) const MAX_BLIND_MILLIS: u64 = 10_000;

/// A time in which the state has changed while no archiver was watching. Its revisions can be
/// restored, but their times are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub(crate) from: Moment,
    pub(crate) to: Moment,
    /// The segment in which the gap ends. The header of the segment before has the previous gap.
    pub(crate) segment: u64,
}

/// The last entry that an archiver has, with what is needed to recognize a cluster that has it too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// A checksum of the digest there, if it is known. The digest itself could reveal values.
    pub(crate) check: Option<u32>,
}

/// The first line of a segment: the state of the series, up to and including this segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SegmentHeader {
    /// The index before the segment's first entry.
    pub(crate) after: u64,
    pub(crate) end: LogEnd,
    /// The newest state whose entries are complete.
    pub(crate) newest: Moment,
    pub(crate) last_gap: Option<Gap>,
    /// The number of the newest full backup, so that its loss is noticed. 0 before the first.
    pub(crate) full: u64,
    /// The `--keep` of the archiver, in milliseconds.
    pub(crate) keep: Option<u64>,
    /// For how long archivers have watched this timeline. Unlike a clock, this never jumps, so
    /// pruning counts by it.
    pub(crate) watched_millis: u64,
    /// The last segment that continues the one before without a proof, or 0. Only a full backup
    /// from there on is certain to fit the later entries.
    pub(crate) unproven: u64,
    /// The number of the last series that has begun without a proof that it continues the one
    /// before, or 0. Later series inherit this and `fork`, because that series may be pruned.
    pub(crate) unproven_series: u32,
    /// The number of the last series that has begun because the cluster had another history, or 0.
    pub(crate) fork: u32,
}

/// The index entry of a full backup. It is written after all parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) number: u64,
    pub(crate) attempt: u32,
    pub(crate) parts: u64,
    pub(crate) bytes: u64,
    pub(crate) moment: Moment,
    /// The last segment before the backup began. It has no entry that the backup lacks.
    pub(crate) segment: u64,
    /// As in the header of a segment, when the backup began.
    pub(crate) watched_millis: u64,
}

/// The first line of any object.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Header<T> {
    format: u32,
    name: String,
    /// The [fingerprint](super::encryption::Keys) of the recipients, if the body is encrypted.
    pub(crate) key: Option<u32>,
    /// The size and the checksum of the body.
    bytes: usize,
    checksum: u32,
    pub(crate) content: T,
}

/// Returns the first line for an object with this body.
pub(super) fn header_line(
    name: &str,
    key: Option<u32>,
    content: impl Serialize,
    body: &[u8],
) -> String {
    let bytes = body.len();
    let checksum = crc32c::crc32c(body);
    let header = Header { format: FORMAT, name: name.into(), key, bytes, checksum, content };

    // Serialization fails only for maps with unusual keys, which no header has.
    let json = serde_json::to_string(&header).unwrap_or_default();
    format!("{json} {:08x}\n", crc32c::crc32c(json.as_bytes()))
}

/// Checks the first line of the object `name`, and returns it with the bytes after it.
pub(super) fn split_header<'a, T: DeserializeOwned>(
    name: &str,
    bytes: &'a [u8],
) -> Result<(Header<T>, &'a [u8]), Failure> {
    let damaged = || Failure::damage(format!("{name} is damaged: its first line is invalid"));

    let end = bytes.iter().position(|byte| *byte == b'\n').ok_or_else(damaged)?;
    let line = str::from_utf8(&bytes[..end]).map_err(|_| damaged())?;
    let (json, checksum) = line.rsplit_once(' ').ok_or_else(damaged)?;
    if checksum != format!("{:08x}", crc32c::crc32c(json.as_bytes())) {
        return Err(damaged());
    }

    // The format is checked before the fields, so that a newer format is not reported as invalid.
    let value: serde_json::Value = serde_json::from_str(json).map_err(|_| damaged())?;
    if value["format"] != FORMAT {
        return Err(Failure::damage(format!("{name} has a format that needs a newer kv-backup")));
    }
    if value["name"] != name {
        return Err(Failure::damage(format!(
            "{name} is foreign: it was written as {}",
            value["name"]
        )));
    }

    let header = serde_json::from_value(value).map_err(|_| damaged())?;
    Ok((header, &bytes[end + 1..]))
}

impl<T> Header<T> {
    pub(super) fn check(&self, body: &[u8]) -> Result<(), Failure> {
        let what = match body.len() {
            bytes if bytes != self.bytes => format!("it has {bytes} of {} bytes", self.bytes),
            _ if crc32c::crc32c(body) != self.checksum => "its checksum does not match".into(),
            _ => return Ok(()),
        };
        Err(Failure::damage(format!("{} is damaged: {what}", self.name)))
    }
}

/// Consecutive log entries, on the way to a state that the cluster has reported. A state that is
/// far ahead takes several batches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) goal: Moment,
    /// The digest that the cluster had at the goal.
    pub(crate) digest: u64,
    /// The index before the first entry.
    pub(crate) after: u64,
    /// As [`LogEntry::encode`](kv_client::kv_proto::log_feed::LogEntry::encode) writes them.
    pub(crate) entries: Vec<u8>,
}

impl Batch {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Self { goal, digest, after, entries } = self;
        let length = entries.len() as u64;
        for number in [goal.millis, goal.revision, goal.index, *digest, *after, length] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(entries);
    }

    pub(super) fn decode_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            let (numbers, rest) = bytes.split_first_chunk::<48>()?;
            let [millis, revision, index, digest, after, length] =
                numbers.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
            let (entries, rest) = rest.split_at_checked(length.try_into().ok()?)?;

            let goal = Moment { millis, revision, index };
            batches.push(Self { goal, digest, after, entries: entries.to_vec() });
            bytes = rest;
        }
        Some(batches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(name: &str, object: &[u8]) -> Result<Moment, Failure> {
        let (header, rest) = split_header::<Moment>(name, object)?;
        header.check(rest).map(|()| header.content)
    }

    #[test]
    fn every_flipped_bit_every_cut_and_another_name_is_noticed() {
        let moment = Moment { millis: 1, revision: 2, index: 3 };
        let object = [header_line("a/b", None, moment, b"rest").as_bytes(), b"rest"].concat();
        assert_eq!(open("a/b", &object), Ok(moment));
        assert!(open("a/c", &object).unwrap_err().text.contains("foreign"));

        for bit in 0..object.len() * 8 {
            let mut flipped = object.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open("a/b", &flipped).unwrap_err().is_damage(), "bit {bit}");
            assert!(open("a/b", &object[..bit / 8]).unwrap_err().is_damage(), "cut {bit}");
        }
    }

    #[test]
    fn the_longest_header_is_within_the_limit() {
        let moment = Moment { millis: u64::MAX, revision: u64::MAX, index: u64::MAX };
        let header = SegmentHeader {
            end: LogEnd { index: u64::MAX, term: u64::MAX, check: Some(u32::MAX) },
            newest: moment,
            last_gap: Some(Gap { from: moment, to: moment, segment: u64::MAX }),
            full: u64::MAX,
            keep: Some(u64::MAX),
            after: u64::MAX,
            watched_millis: u64::MAX,
            unproven: u64::MAX,
            unproven_series: u32::MAX,
            fork: u32::MAX,
        };

        let name = SeriesId { timeline: 1, number: 2 }.segment(u64::MAX);
        let line = header_line(&name, Some(u32::MAX), header, b"");
        assert!((line.len() as u64) < MAX_HEADER_BYTES / 2, "{line}");
    }
}
