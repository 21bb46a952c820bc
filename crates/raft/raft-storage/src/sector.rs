//! Sectors: the unit that a disk writes whole or not at all, and therefore the unit of every check.
//!
//! ```text
//! offset  size  what
//!      0   496  contents
//!    496     4  number of the segment it belongs to, from 1
//!    500     4  its place in the segment, from 0
//!    504     4  its place in its record, from 0
//!    508     4  checksum: CRC-32C of the log's id (8 bytes), then of the 508 bytes before
//! ```
//!
//! Because every sector has its own checksum, it can be judged without its neighbours. It is either
//! *good*, still *unwritten*, or *bad*. Only that makes it possible to tell a write that a crash
//! cut short (good and unwritten sectors) from damage (a bad one).
//!
//! A written sector is never all zeros, because segments are numbered from 1. An unwritten sector
//! is all zeros, or it is left over from an earlier segment in the same file: files of segments
//! that were cut off are recycled. A sector of a segment that is still part of the log never counts
//! as unwritten.
//!
//! Old data is never mistaken for new, because `meta` durably records the first live segment before
//! an earlier one is recycled. The number of a live segment is therefore never left over from a
//! file's previous use. A lost write exposes zeros or an old sector, and a flipped bit breaks the
//! checksum.

use std::fmt;

use crate::fields::{put_u32, u32_at};

/// The size of a sector.
pub(crate) const SECTOR_BYTES: usize = 512;

/// The part of a sector that holds contents.
pub(crate) const CONTENT_BYTES: usize = 496;

const SEGMENT_AT: usize = 496;
const SECTOR_AT: usize = 500;
const ORDINAL_AT: usize = 504;
const CHECKSUM_AT: usize = 508;

/// The bytes of one sector.
pub(crate) type SectorBytes = [u8; SECTOR_BYTES];

/// The address of a sector. The segment comes first, so addresses sort in the order of writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SectorAddress {
    pub(crate) segment: u32,
    pub(crate) sector: u32,
}

impl SectorAddress {
    pub(crate) const fn new(segment: u32, sector: u32) -> Self {
        Self { segment, sector }
    }

    /// Returns the offset of the sector in its file.
    pub(crate) fn offset_bytes(self) -> u64 {
        offset_bytes(self.sector)
    }
}

/// Returns the offset of a sector in its file.
pub(crate) fn offset_bytes(sector: u32) -> u64 {
    u64::from(sector) * SECTOR_BYTES as u64
}

/// The state of a sector that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sector<'a> {
    /// Written at this address, and unchanged since.
    Good(Good<'a>),
    /// All zeros, or left over from an earlier use of the file.
    Unwritten,
    /// Anything else.
    Bad(BadSector),
}

/// A sector that is as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Good<'a> {
    pub(crate) content: &'a [u8],
    /// The number of the sector within its record, from 0.
    pub(crate) ordinal: u32,
    pub(crate) checksum: u32,
}

/// The way in which a sector is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadSector {
    /// Its checksum does not match. It was changed, or comes from another log.
    Checksum,
    /// The sector is intact, but belongs elsewhere: a misdirected read or write.
    Misplaced {
        /// The segment that it was written for.
        segment: u32,
        /// The sector that it was written for, within that segment.
        sector: u32,
    },
}

impl fmt::Display for BadSector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Checksum => write!(f, "the checksum of this sector does not match its contents"),
            Self::Misplaced { segment, sector } => write!(
                f,
                "this sector was written for byte {} of segment {segment}",
                offset_bytes(*sector)
            ),
        }
    }
}

/// Classifies the bytes that were read at `address` of the log `log_id`. Segments before
/// `first_segment` were compacted.
pub(crate) fn classify(
    log_id: u64,
    first_segment: u32,
    address: SectorAddress,
    bytes: &SectorBytes,
) -> Sector<'_> {
    if *bytes == [0; SECTOR_BYTES] {
        return Sector::Unwritten;
    }

    let checksum = u32_at(bytes, CHECKSUM_AT);
    if checksum != checksum_of(log_id, bytes) {
        return Sector::Bad(BadSector::Checksum);
    }

    let segment = u32_at(bytes, SEGMENT_AT);
    let sector = u32_at(bytes, SECTOR_AT);
    // A recycled file still has its old sectors, each at its old offset. They count as unwritten
    // only if their segment is no longer part of the log; otherwise the disk has misplaced a
    // sector.
    if sector == address.sector && segment < first_segment.min(address.segment) {
        return Sector::Unwritten;
    }
    if SectorAddress::new(segment, sector) != address {
        return Sector::Bad(BadSector::Misplaced { segment, sector });
    }

    let ordinal = u32_at(bytes, ORDINAL_AT);
    Sector::Good(Good { content: &bytes[..CONTENT_BYTES], ordinal, checksum })
}

/// Returns true if one flipped bit is all that keeps a bad sector from being unwritten.
pub(crate) fn is_nearly_unwritten(
    log_id: u64,
    first_segment: u32,
    address: SectorAddress,
    bytes: &SectorBytes,
) -> bool {
    (0..8 * SECTOR_BYTES).any(|bit| {
        let mut corrected = *bytes;
        corrected[bit / 8] ^= 1 << (bit % 8);
        classify(log_id, first_segment, address, &corrected) == Sector::Unwritten
    })
}

fn checksum_of(log_id: u64, bytes: &[u8]) -> u32 {
    wire::checksum_append(wire::checksum(&log_id.to_le_bytes()), &bytes[..CHECKSUM_AT])
}

/// Writes the trailer of a sector whose contents are complete. Returns the checksum.
pub(crate) fn finish_sector(
    log_id: u64,
    address: SectorAddress,
    ordinal: u32,
    bytes: &mut [u8],
) -> u32 {
    put_u32(bytes, SEGMENT_AT, address.segment);
    put_u32(bytes, SECTOR_AT, address.sector);
    put_u32(bytes, ORDINAL_AT, ordinal);

    let checksum = checksum_of(log_id, bytes);
    put_u32(bytes, CHECKSUM_AT, checksum);
    checksum
}

/// Returns how many sectors hold `content_bytes` of contents.
pub(crate) fn sectors_for(content_bytes: usize) -> usize {
    content_bytes.div_ceil(CONTENT_BYTES)
}

/// Appends contents to `out`, and leaves space for the trailer of each sector. `out` begins at the
/// start of a sector, and so does each record in it.
pub(crate) fn push_content(out: &mut Vec<u8>, mut content: &[u8]) {
    while !content.is_empty() {
        let used = out.len() % SECTOR_BYTES;
        let (fitting, rest) = content.split_at(content.len().min(CONTENT_BYTES - used));
        out.extend_from_slice(fitting);
        if used + fitting.len() == CONTENT_BYTES {
            out.resize(out.len() + SECTOR_BYTES - CONTENT_BYTES, 0);
        }
        content = rest;
    }
}

/// Fills the last sector of `out` with zeros.
pub(crate) fn pad(out: &mut Vec<u8>) {
    out.resize(out.len().next_multiple_of(SECTOR_BYTES), 0);
}

/// Writes the trailers of all sectors of a record except the first, which lies at `first`. Returns
/// the CRC-32C of their checksums.
pub(crate) fn finish_rest(log_id: u64, first: SectorAddress, others: &mut [u8]) -> u32 {
    let mut checksums = 0;
    for (ordinal, bytes) in (1..).zip(others.as_chunks_mut::<SECTOR_BYTES>().0) {
        let address = SectorAddress::new(first.segment, first.sector + ordinal);
        checksums = add_checksum(checksums, finish_sector(log_id, address, ordinal, bytes));
    }
    checksums
}

/// Adds `checksum` to the CRC-32C of the checksums before it.
pub(crate) fn add_checksum(checksums: u32, checksum: u32) -> u32 {
    wire::checksum_append(checksums, &checksum.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: u64 = 0x0123_4567_89ab_cdef;
    const HERE: SectorAddress = SectorAddress::new(3, 7);
    const NONE_CUT: u32 = 1;

    fn finished(content: &[u8]) -> SectorBytes {
        let mut out = Vec::new();
        push_content(&mut out, content);
        pad(&mut out);
        finish_sector(LOG, HERE, 0, &mut out);
        out.try_into().expect("one sector")
    }

    #[test]
    fn a_finished_sector_is_good_at_its_own_place_only() {
        let bytes = finished(b"contents");
        assert!(
            matches!(classify(LOG, NONE_CUT, HERE, &bytes), Sector::Good(good) if good.ordinal == 0)
        );

        let elsewhere = classify(LOG, NONE_CUT, SectorAddress::new(3, 8), &bytes);
        assert_eq!(elsewhere, Sector::Bad(BadSector::Misplaced { segment: 3, sector: 7 }));
        assert_eq!(classify(LOG + 1, NONE_CUT, HERE, &bytes), Sector::Bad(BadSector::Checksum));
    }

    #[test]
    fn sectors_of_a_recycled_segment_count_as_unwritten() {
        let bytes = finished(b"contents");
        let SectorAddress { segment, sector } = HERE;
        let misplaced = Sector::Bad(BadSector::Misplaced { segment, sector });

        for later in [segment + 1, u32::MAX] {
            let address = SectorAddress::new(later, sector);
            assert_eq!(classify(LOG, segment + 1, address, &bytes), Sector::Unwritten);
            assert_eq!(classify(LOG, segment, address, &bytes), misplaced, "it is part of the log");
        }

        for address in [SectorAddress::new(segment - 1, sector), SectorAddress::new(segment + 1, 8)]
        {
            assert_eq!(classify(LOG, segment + 1, address, &bytes), misplaced, "at {address:?}");
        }
    }

    #[test]
    fn every_flipped_bit_of_a_sector_is_noticed() {
        let good = finished(b"contents");
        for bit in 0..SECTOR_BYTES * 8 {
            let mut bytes = good;
            bytes[bit / 8] ^= 1 << (bit % 8);
            for address in [HERE, SectorAddress::new(HERE.segment + 1, HERE.sector)] {
                let judged = classify(LOG, address.segment, address, &bytes);
                assert!(matches!(judged, Sector::Bad(_)), "bit {bit}");
            }
        }
    }

    #[test]
    fn zeros_are_unwritten_and_one_stray_bit_is_not() {
        let mut bytes = [0; SECTOR_BYTES];
        assert_eq!(classify(LOG, NONE_CUT, HERE, &bytes), Sector::Unwritten);

        bytes[300] = 1;
        assert_eq!(classify(LOG, NONE_CUT, HERE, &bytes), Sector::Bad(BadSector::Checksum));
    }

    #[test]
    fn contents_flow_round_the_end_of_every_sector() {
        let content: Vec<u8> = (0..=250).cycle().take(2000).collect();
        let mut out = Vec::new();
        push_content(&mut out, &content[..700]);
        push_content(&mut out, &content[700..]);
        pad(&mut out);

        assert_eq!(out.len(), sectors_for(content.len()) * SECTOR_BYTES);
        let back: Vec<u8> =
            out.chunks(SECTOR_BYTES).flat_map(|sector| &sector[..CONTENT_BYTES]).copied().collect();
        assert_eq!(&back[..content.len()], content);
        assert!(back[content.len()..].iter().all(|byte| *byte == 0));
    }
}
