//! The garbage of a segment: one bit for each record.
//!
//! A segment is [`SEGMENT_RECORDS`] consecutive record numbers. In the file, its bits are in rows
//! of [`ROW_RECORDS`] each, under the number of the row. A row without a set bit may be missing.

use std::ops::Range;

/// The record numbers of a segment. Large enough that the live records of an old segment still fill
/// a few blocks, and that there are not too many segments.
pub(crate) const SEGMENT_RECORDS: u64 = 4096;

/// The record numbers of a row.
const ROW_RECORDS: u64 = 1024;

const ROWS: usize = (SEGMENT_RECORDS / ROW_RECORDS) as usize;

const ROW_WORDS: usize = (ROW_RECORDS / 64) as usize;

/// The bytes of a row: a checksum and the bits.
const ROW_BYTES: usize = 4 + 8 * ROW_WORDS;

/// A bit for each record of a segment, set if it is garbage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GarbageBitmap([[u64; ROW_WORDS]; ROWS]);

impl GarbageBitmap {
    pub(crate) fn is_garbage(&self, seq: u64) -> bool {
        let (word, bit) = place(seq);
        self.0.as_flattened()[word] & bit != 0
    }

    pub(crate) fn discard(&mut self, seq: u64) {
        let (word, bit) = place(seq);
        self.0.as_flattened_mut()[word] |= bit;
    }

    /// Counts the numbers of a range within this segment that are not marked.
    pub(crate) fn count_live(&self, seqs: Range<u64>) -> u64 {
        let words = self.0.as_flattened();
        let (mut seq, mut live) = (seqs.start, 0);
        while seq < seqs.end {
            let (word, _) = place(seq);
            let in_word = (64 - seq % 64).min(seqs.end - seq);
            let bits = (words[word] >> (seq % 64)) << (64 - in_word);
            live += in_word - u64::from(bits.count_ones());
            seq += in_word;
        }
        live
    }

    /// The index of the last marked record.
    pub(crate) fn last(&self) -> Option<u64> {
        let words = self.0.as_flattened();
        let at = words.iter().rposition(|word| *word != 0)?;
        Some(at as u64 * 64 + u64::from(words[at].ilog2()))
    }

    /// Adds the bits of another bitmap of the same segment.
    pub(crate) fn add(&mut self, others: &Self) {
        for (word, other) in self.0.as_flattened_mut().iter_mut().zip(others.0.as_flattened()) {
            *word |= other;
        }
    }

    /// Returns the rows of this bitmap with their numbers, without the empty ones.
    pub(crate) fn to_rows(self, segment: u64) -> impl Iterator<Item = (u64, [u8; ROW_BYTES])> {
        let marked = row_numbers(segment).zip(self.0).filter(|(_, words)| *words != [0; ROW_WORDS]);
        marked.map(|(number, words)| (number, to_row(number, words)))
    }

    /// Adds the bits of a row of this segment. Returns `None` if the row is damaged.
    pub(crate) fn add_row(&mut self, number: u64, row: &[u8]) -> Option<()> {
        let row: &[u8; ROW_BYTES] = row.try_into().ok()?;
        let (stored, words) = row.split_first_chunk::<4>()?;
        if u32::from_le_bytes(*stored) != checksum(number, words) {
            return None;
        }
        let bitmap = &mut self.0[usize::try_from(number).ok()? % ROWS];
        for (bits, word) in bitmap.iter_mut().zip(words.as_chunks::<8>().0) {
            *bits |= u64::from_le_bytes(*word);
        }
        Some(())
    }
}

/// The numbers of the rows of a segment.
pub(crate) fn row_numbers(segment: u64) -> Range<u64> {
    let rows = SEGMENT_RECORDS / ROW_RECORDS;
    segment * rows..(segment + 1) * rows
}

/// The segment that a row belongs to.
pub(crate) fn segment_of_row(number: u64) -> u64 {
    number / (SEGMENT_RECORDS / ROW_RECORDS)
}

/// The error text for a damaged row.
pub(crate) fn bad_bitmap(number: u64) -> String {
    format!("row {number} of the garbage bitmap does not match its checksum")
}

fn to_row(number: u64, words: [u64; ROW_WORDS]) -> [u8; ROW_BYTES] {
    let mut row = [0; ROW_BYTES];
    for (place, word) in row[4..].chunks_exact_mut(8).zip(words) {
        place.copy_from_slice(&word.to_le_bytes());
    }
    let checksum = checksum(number, &row[4..]);
    row[..4].copy_from_slice(&checksum.to_le_bytes());
    row
}

/// The word of a record, and its bit in there.
fn place(seq: u64) -> (usize, u64) {
    let number = seq % SEGMENT_RECORDS;
    // Below 64.
    (usize::try_from(number / 64).unwrap_or(0), 1 << (number % 64))
}

fn checksum(number: u64, words: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bitmap_of(garbage: &[u64]) -> GarbageBitmap {
        let mut bitmap = GarbageBitmap::default();
        for seq in garbage {
            bitmap.discard(*seq);
        }
        bitmap
    }

    #[test]
    fn rows_come_back_and_damage_is_noticed() {
        let bitmap = bitmap_of(&[0, 63, 64, 1023, 3072, 4095]);
        let rows: Vec<_> = bitmap.to_rows(9).collect();
        assert_eq!(rows.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [36, 39]);
        let mut read = GarbageBitmap::default();
        for (number, row) in &rows {
            assert_eq!(segment_of_row(*number), 9);
            read.add_row(*number, row).expect("it is whole");
        }
        assert_eq!(read, bitmap);
        assert_eq!((read.last(), GarbageBitmap::default().last()), (Some(4095), None));
        assert_eq!(bitmap_of(&[0, 64]).last(), Some(64));
        assert_eq!(read.add_row(37, &rows[0].1), None, "another row's");
        assert_eq!(read.add_row(36, &rows[0].1[1..]), None);
        for bit in 0..8 * ROW_BYTES {
            let mut flipped = rows[0].1;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read.add_row(36, &flipped), None, "bit {bit}");
        }
        assert_eq!(read, bitmap, "nothing came of them");
    }

    #[test]
    fn live_records_are_counted_in_any_range() {
        let garbage: Vec<_> =
            (0..SEGMENT_RECORDS).filter(|seq| seq % 7 == 3 || seq / 100 == 9).collect();
        let (bitmap, first) = (bitmap_of(&garbage), 5 * SEGMENT_RECORDS);
        for start in [0, 1, 3, 63, 64, 65, 899, 901, 1024, 4032, 4095, 4096] {
            for end in (start..start + 130).chain([1023, 1024, 4095, 4096]) {
                if end < start || end > SEGMENT_RECORDS {
                    continue;
                }
                let live = (start..end).filter(|seq| !bitmap.is_garbage(*seq)).count() as u64;
                assert_eq!(bitmap.count_live(first + start..first + end), live, "{start}..{end}");
            }
        }
    }
}
