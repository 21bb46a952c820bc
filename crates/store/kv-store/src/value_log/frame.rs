//! The bytes of a [segment](super::segment): its frames, and the list of their keys.

use std::ops::Range;

use super::record::{EncodedRecord, Record};
use crate::codec::{Cursor, number_bytes, put_bytes, put_number};

const CHECKSUM_BYTES: usize = 4;

pub(super) struct Frame<'a> {
    /// The sequence number of the record in the value log.
    pub(super) seq: u64,
    pub(super) record: &'a [u8],
    pub(super) is_intact: bool,
}

impl<'a> Frame<'a> {
    /// Returns the first frame and the bytes behind it, or `None` if it is incomplete.
    pub(super) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (stored, covered) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
        let mut cursor = Cursor(covered);
        let seq = cursor.number()?;
        let record = cursor.bytes()?;

        let covered = &covered[..covered.len() - cursor.0.len()];
        let is_intact = crc32c::crc32c(covered) == u32::from_le_bytes(*stored);
        Some((Self { seq, record, is_intact }, cursor.0))
    }

    /// Returns the first intact frame with one of these numbers, its offset, and its end.
    pub(super) fn find(bytes: &'a [u8], seqs: &Range<u64>) -> Option<(Self, Range<usize>)> {
        (0..bytes.len()).find_map(|start| {
            // Nearly all offsets fail these tests. A checksum for each would take minutes.
            let mut behind_checksum = Cursor(bytes.get(start + CHECKSUM_BYTES..)?);
            behind_checksum.number().filter(|seq| seqs.contains(seq))?;
            Record::decode(behind_checksum.bytes()?)?;

            let (frame, rest) = Self::split(&bytes[start..])?;
            frame.is_intact.then_some((frame, start..bytes.len() - rest.len()))
        })
    }

    pub(super) fn append(seq: u64, record: EncodedRecord<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; CHECKSUM_BYTES]);
        put_number(seq, out);
        put_number(record.len() as u64, out);
        out.extend_from_slice(record.inline);
        if let Some(value) = record.shared {
            out.extend_from_slice(value);
        }

        let (stored, covered) = out[start..].split_at_mut(CHECKSUM_BYTES);
        stored.copy_from_slice(&crc32c::crc32c(covered).to_le_bytes());
    }
}

/// The size of the frame of a record.
pub(crate) fn frame_bytes(seq: u64, record_bytes: u64) -> u64 {
    CHECKSUM_BYTES as u64 + number_bytes(seq) + number_bytes(record_bytes) + record_bytes
}

/// The records of a segment without their values.
#[derive(Debug)]
pub(super) struct KeyList {
    pub(super) bytes: Vec<u8>,
    /// The lowest sequence number that the next record can have.
    pub(super) next_seq: u64,
}

impl KeyList {
    /// Returns `None` if the record is out of order, or cannot be decoded.
    pub(super) fn push(&mut self, seq: u64, record: EncodedRecord<'_>) -> Option<()> {
        let value_bytes = record.decode()?.put.map_or(0, |put| put.value.len());
        put_number(seq.checked_sub(self.next_seq)?, &mut self.bytes);
        put_number(value_bytes as u64, &mut self.bytes);
        put_bytes(&record.inline[..record.len() - value_bytes], &mut self.bytes);
        self.next_seq = seq.checked_add(1)?;
        Some(())
    }

    /// Returns the entries of a list whose numbers count from `next_seq`. `None` is an invalid one.
    pub(super) fn entries(
        list: &[u8],
        mut next_seq: u64,
    ) -> impl Iterator<Item = Option<Listed<'_>>> {
        let mut list = Cursor(list);
        std::iter::from_fn(move || {
            (!list.is_empty()).then(|| {
                let seq = next_seq.checked_add(list.number()?).filter(|seq| *seq < u64::MAX)?;
                next_seq = seq + 1;
                Some(Listed { seq, value_bytes: list.number_u32()?, head: list.bytes()? })
            })
        })
    }
}

/// An entry of a key list.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed<'a> {
    /// The sequence number of the record in the value log.
    pub(super) seq: u64,
    pub(super) value_bytes: u32,
    /// The record without its value.
    pub(super) head: &'a [u8],
}
