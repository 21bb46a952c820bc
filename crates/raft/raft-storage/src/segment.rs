//! Segments: the files of the log, numbered without a gap. `names` has their names.
//!
//! A segment is durable before its first use. It was filled with zeros, or recycled from one that
//! was cut off (`preallocation`). It never changes its size. Its sector 0 is written together with
//! the first records:
//!
//! ```text
//! offset  size  what
//!      0     8  "RAFTSEG" and a zero
//!      8     4  version of the format: 1
//!     12     4  flags: bit 0, there is a vote; bit 1, the node recovers; the others are zero
//!     16     8  id of the log
//!     24     8  id of the cluster
//!     32     8  id of the node
//!     40     4  number of the segment
//!     44     4  sectors in the segment, this one among them: 2 to 2^21
//!     48     8  number of the last record before this segment
//!     56     4  checksum of that record's first sector
//!     60     4  zero
//!     64     8  index of the last entry before this segment
//!     72     8  its term
//!     80     8  current term as of then
//!     88     8  vote, 0 without one
//!     96     8  starts of the node
//!    104     8  commit index
//!    112   384  zeros
//! ```
//!
//! The fields from 48 on summarise the segments before this one, so that those can be removed once
//! their entries are no longer needed.

use std::io;

use raft_core::{Index, NodeId};

use crate::damage::Fault;
use crate::disk::{Access, Disk, DiskFile};
use crate::fields::{put_u32, put_u64, u32_at, u64_at};
use crate::log_tail::LogTail;
use crate::meta::{Identity, Meta};
use crate::options::Options;
use crate::record::{
    HARD_STATE_FLAGS, Header, flags, hard_state_at, position_at, put_hard_state, put_position,
};
use crate::sector::{
    CONTENT_BYTES, Good, SECTOR_BYTES, Sector, SectorAddress, SectorBytes, add_checksum, classify,
    finish_sector, is_nearly_unwritten, offset_bytes, push_content,
};

const MAGIC: u64 = u64::from_le_bytes(*b"RAFTSEG\0");

/// The version of the format.
const VERSION: u32 = 1;

/// The size of the smallest segment: one sector for the header, and one for a record.
pub(crate) const MIN_SECTORS: u32 = 2;

/// The size of the largest segment that the options allow. The largest record fits into it, with
/// the header.
const MAX_SECTORS: u64 = Options::MAX_SEGMENT_BYTES / SECTOR_BYTES as u64;

/// How many sectors one read fetches: 128 KiB.
const WINDOW_SECTORS: u32 = 256;

/// Returns the name of a segment's file while it is being created.
pub(crate) fn new_file_name(number: u32) -> String {
    format!("{number:08}.tmp")
}

/// Whether a file of this name is a segment that a crash left unfinished.
pub(crate) fn is_unfinished(name: &str) -> bool {
    let number = name.strip_suffix(".tmp").and_then(|number| number.parse().ok());
    number.is_some_and(|number| new_file_name(number) == name)
}

/// The contents of sector 0 of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) number: u32,
    pub(crate) sectors: u32,
    /// The state of the log when the segment was begun.
    pub(crate) tail: LogTail,
}

impl SegmentHeader {
    /// Appends the sector to `out`, with its checksum.
    pub(crate) fn encode(&self, identity: &Identity, out: &mut Vec<u8>) {
        let mut content = [0; CONTENT_BYTES];
        put_u64(&mut content, 0, MAGIC);
        put_u32(&mut content, 8, VERSION);
        put_u32(&mut content, 12, flags(self.tail.hard_state));
        put_u64(&mut content, 16, identity.log);
        put_u64(&mut content, 24, identity.cluster);
        put_u64(&mut content, 32, identity.node.get());
        put_u32(&mut content, 40, self.number);
        put_u32(&mut content, 44, self.sectors);
        put_u64(&mut content, 48, self.tail.sequence);
        put_u32(&mut content, 56, self.tail.checksum);
        put_position(&mut content, 64, self.tail.last);
        put_hard_state(&mut content, 80, self.tail.hard_state);
        put_u64(&mut content, 104, self.tail.commit.get());

        let start = out.len();
        push_content(out, &content);
        finish_sector(identity.log, SectorAddress::new(self.number, 0), 0, &mut out[start..]);
    }

    /// Decodes the contents of a good sector 0.
    pub(crate) fn decode(identity: &Identity, content: &[u8]) -> Result<Self, Fault> {
        let flags = u32_at(content, 12);
        let is_ours = u64_at(content, 16) == identity.log
            && u64_at(content, 24) == identity.cluster
            && NodeId::new(u64_at(content, 32)) == identity.node;
        let number = u32_at(content, 40);
        let sectors = u32_at(content, 44);
        let is_possible = sectors >= MIN_SECTORS && u64::from(sectors) <= MAX_SECTORS;

        let rules = [
            (u64_at(content, 0) == MAGIC, "no segment begins here"),
            (u32_at(content, 8) == VERSION, "its format version is not 1"),
            (flags & !HARD_STATE_FLAGS == 0, "it has unknown flags"),
            (is_ours, "it belongs to another log"),
            // A repair creates the file again in the size that the header names, so a wrong size
            // must not pass.
            (is_possible, "its header has an invalid size"),
        ];
        if let Some((_, broken)) = rules.iter().find(|(holds, _)| !holds) {
            return Err(Fault::Segment { rule: broken });
        }

        let tail = LogTail {
            sequence: u64_at(content, 48),
            checksum: u32_at(content, 56),
            last: position_at(content, 64),
            hard_state: hard_state_at(content, 80, flags),
            commit: Index::new(u64_at(content, 104)),
        };
        Ok(Self { number, sectors, tail })
    }
}

/// Reads a segment sector by sector. Its buffer has a fixed size, however large the segment is.
#[derive(Debug)]
pub(crate) struct SegmentReader<F> {
    log_id: u64,
    /// The first segment of the log. Earlier ones were cut off.
    first_segment: u32,
    pub(crate) number: u32,
    /// How many whole sectors the file has.
    pub(crate) sectors: u32,
    /// The size of the file in bytes, if no segment can have that size.
    pub(crate) wrong_size: Option<u64>,
    file: F,
    /// The buffered sectors, from sector `window_start` on.
    window: Vec<u8>,
    window_start: u32,
}

impl<F: DiskFile> SegmentReader<F> {
    /// Opens segment `number`.
    pub(crate) fn open<D: Disk<File = F>>(
        disk: &D,
        meta: &Meta,
        number: u32,
        access: Access,
    ) -> io::Result<Self> {
        let file = disk.open(&meta.names.of(number), access)?;
        let size_bytes = file.size_bytes()?;
        let sectors = u32::try_from(size_bytes / SECTOR_BYTES as u64).unwrap_or(u32::MAX);
        let is_whole = sectors >= MIN_SECTORS && offset_bytes(sectors) == size_bytes;

        Ok(Self {
            log_id: meta.identity.log,
            first_segment: meta.first_segment,
            number,
            sectors,
            wrong_size: (!is_whole).then_some(size_bytes),
            file,
            window: Vec::new(),
            window_start: 0,
        })
    }

    /// Compares the size of the file with the size in its header.
    pub(crate) fn expect_sectors(&mut self, sectors: u32) {
        if sectors != self.sectors && self.wrong_size.is_none() {
            self.wrong_size = Some(offset_bytes(self.sectors));
        }
        // Sectors beyond that size are not part of the segment. A repair that kept them would
        // create a file of the wrong size again.
        self.sectors = self.sectors.min(sectors);
    }

    /// Reads and classifies sector `n`, which is below `sectors`.
    pub(crate) fn sector(&mut self, n: u32) -> io::Result<Sector<'_>> {
        let address = SectorAddress::new(self.number, n);
        Ok(classify(self.log_id, self.first_segment, address, self.bytes(n)?))
    }

    /// Returns the header of the segment, unless it is missing or damaged.
    pub(crate) fn header(&mut self, identity: &Identity) -> io::Result<Option<SegmentHeader>> {
        Ok(match self.sector(0)? {
            Sector::Good(good) => SegmentHeader::decode(identity, good.content).ok(),
            Sector::Unwritten | Sector::Bad(_) => None,
        })
    }

    /// Returns true if the bad sector `n` is an unwritten one with a flipped bit.
    pub(crate) fn is_nearly_unwritten(&mut self, n: u32) -> io::Result<bool> {
        let address = SectorAddress::new(self.number, n);
        Ok(is_nearly_unwritten(self.log_id, self.first_segment, address, self.bytes(n)?))
    }

    /// Returns the bytes of sector `n`, and first moves the window there if necessary.
    fn bytes(&mut self, n: u32) -> io::Result<&SectorBytes> {
        let held = self.window_start..self.window_start + sector_count(self.window.len());
        if !held.contains(&n) {
            let count = WINDOW_SECTORS.min(self.sectors.saturating_sub(n));
            self.window.resize(count as usize * SECTOR_BYTES, 0);
            self.window_start = n;
            if let Err(error) = self.file.read_at(&mut self.window, offset_bytes(n)) {
                self.window.clear();
                return Err(error);
            }
        }

        let at = (n - self.window_start) as usize * SECTOR_BYTES;
        self.window[at..].first_chunk().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Empties the buffer, so that later writes to the file are seen.
    pub(crate) fn refresh(&mut self) {
        self.window.clear();
    }

    /// Looks for a record at sector `at`, which is below `sectors`. Its payload goes to `payload`.
    ///
    /// 1. A record is whole only if all its sectors are good, and match the checksums in its first
    ///    sector.
    /// 2. It may have been cut short only if all its sectors are good or unwritten.
    pub(crate) fn record(&mut self, at: u32, payload: &mut Vec<u8>) -> io::Result<ReadOutcome> {
        payload.clear();
        let (header, checksum) = match self.sector(at)? {
            Sector::Unwritten => return Ok(ReadOutcome::Nothing),
            Sector::Bad(bad) => return Ok(ReadOutcome::Bad(at, Fault::Sector(bad))),
            Sector::Good(first) => match first_sector(first, payload) {
                Ok(header) => (header, first.checksum),
                Err(rule) => return Ok(ReadOutcome::Bad(at, Fault::Record { rule })),
            },
        };

        let count = u32::try_from(header.sectors()).unwrap_or(u32::MAX);
        if count > self.sectors - at {
            return Ok(ReadOutcome::Bad(
                at,
                Fault::Record { rule: "it is longer than its segment" },
            ));
        }

        let mut is_torn = false;
        let mut checksums = 0;
        for ordinal in 1..count {
            match self.sector(at + ordinal)? {
                // The loop goes on: a bad sector further on is damage all the same.
                Sector::Unwritten => is_torn = true,
                Sector::Bad(bad) => return Ok(ReadOutcome::Bad(at + ordinal, Fault::Sector(bad))),
                Sector::Good(good) if good.ordinal == ordinal => {
                    checksums = add_checksum(checksums, good.checksum);
                    payload.extend_from_slice(good.content);
                }
                Sector::Good(_) => {
                    let rule = "a sector of another record lies within it";
                    return Ok(ReadOutcome::Bad(at + ordinal, Fault::Record { rule }));
                }
            }
        }

        if is_torn {
            return Ok(ReadOutcome::Torn);
        }
        // All sectors are good, but an older record at the same address may have left some of them.
        if checksums != header.rest {
            let rule = "its sectors do not belong together";
            return Ok(ReadOutcome::Bad(at, Fault::Record { rule }));
        }

        payload.truncate(header.payload_bytes as usize);
        Ok(ReadOutcome::Record { header, checksum, sectors: count })
    }
}

/// Decodes the header of the record that begins in this sector. The rest of the sector goes to
/// `payload`.
fn first_sector(first: Good<'_>, payload: &mut Vec<u8>) -> Result<Header, &'static str> {
    if first.ordinal != 0 {
        return Err("no record begins here");
    }
    let header = Header::decode(first.content)?;
    payload.extend_from_slice(&first.content[crate::record::HEADER_BYTES..]);
    Ok(header)
}

fn sector_count(bytes: usize) -> u32 {
    u32::try_from(bytes / SECTOR_BYTES).unwrap_or(u32::MAX)
}

/// The result of looking for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadOutcome {
    /// A whole record.
    Record { header: Header, checksum: u32, sectors: u32 },
    /// An unwritten sector.
    Nothing,
    /// The beginning of a record, some of whose sectors are unwritten.
    Torn,
    /// A sector, and its fault, which no interrupted write explains.
    Bad(u32, Fault),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A header could name a size of gigabytes, and the repair of that log would write as many
    /// zeros.
    #[test]
    fn a_size_that_no_segment_has_is_damage() {
        let identity = Identity { log: 1, cluster: 2, node: NodeId::new(3) };
        let decoded = |sectors| {
            let header = SegmentHeader { number: 4, sectors, tail: LogTail::default() };
            let mut sector = Vec::new();
            header.encode(&identity, &mut sector);
            SegmentHeader::decode(&identity, &sector).map(|header| header.sectors)
        };
        let most = u32::try_from(MAX_SECTORS).expect("it is a number of sectors");

        for sectors in [MIN_SECTORS, 32, most] {
            assert_eq!(decoded(sectors), Ok(sectors));
        }
        for sectors in [0, MIN_SECTORS - 1, most + 1, u32::MAX] {
            assert!(matches!(decoded(sectors), Err(Fault::Segment { .. })), "{sectors}");
        }
    }

    #[test]
    fn only_the_names_we_make_are_unfinished_segments() {
        assert!(is_unfinished("00000012.tmp"));
        assert!(!is_unfinished("meta.tmp") && !is_unfinished("00000012.raft"));
    }
}
