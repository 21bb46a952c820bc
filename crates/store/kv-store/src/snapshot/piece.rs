//! The format of a snapshot piece. The fixed-size numbers are little-endian.
//!
//! ```text
//! CRC-32C of the rest (4) | length of the rest (4) | kind (1) | piece number (8) | content
//! ```
//!
//! The *journal* holds the changes of the clock, leases and write outcomes (`tables::journal`).

use std::io::{self, Read};

use super::SnapshotError;
use crate::codec::{Cursor, put_number};
use crate::digest::Digest;
use crate::value_log::{BadState, StateRow};

pub(crate) const FORMAT: u16 = 1;

/// The size at which a chunk ends, before compression. It may exceed this by one record of any
/// size.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// Most chunks fit into this, so a buffer of this size is not copied while it fills.
pub(crate) const USUAL_CHUNK_BYTES: usize = 2 * CHUNK_BYTES;

/// The maximum size of the records in a chunk. Enough for a full chunk and the largest record.
const MAX_CHUNK_BYTES: usize = 15 << 20;

pub const MAX_PIECE_BYTES: usize = 16 << 20;

/// The first bytes of a header.
const MAGIC: [u8; 8] = *b"KVSNAP\0\0";

/// Returns whether a file that starts with these bytes is a snapshot, intact or not. The first 32
/// bytes are enough.
pub fn is_snapshot(start: &[u8]) -> bool {
    // The header's content follows its kind and its number.
    start.get(FRONT_BYTES + 9..).is_some_and(|content| content.starts_with(&MAGIC))
}

/// The bytes of the checksum and the length.
const FRONT_BYTES: usize = 8;

/// The kinds of pieces: the byte after the length.
const HEADER: u8 = 0;
const CHUNK: u8 = 1;
const END: u8 = 2;
const JOURNAL: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// The first piece: the state of the store besides its records.
    Header(StateRow),
    /// Records, as [`put_record`] writes them.
    Chunk(Vec<u8>),
    End(Totals),
    /// Rows of the journal of the timed tables (clock, leases and write outcomes), as
    /// [`put_record`] writes records. They follow the chunks, in a cluster that has leases.
    Journal(Vec<u8>),
}

/// Sums over all records, to detect missing ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) records: u64,
    pub(crate) digest: u64,
}

/// The content of a snapshot besides its state, as far as it was read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) records: u64,
    /// Covers the records.
    pub(crate) digest: Digest,
    /// Covers the rows of the journal.
    pub(crate) journal: Digest,
}

impl Content {
    pub(crate) const NONE: Self =
        Self { records: 0, digest: Digest::EMPTY, journal: Digest::EMPTY };

    pub(crate) fn add_record(&mut self, seq: u64, record: &[u8]) {
        self.digest.number(seq);
        self.digest.bytes(record);
        self.records += 1;
    }

    pub(crate) fn totals(&self) -> Totals {
        let mut digest = self.digest;
        // Version 0.1.0 knows no journal.
        if self.journal != Digest::EMPTY {
            digest.number(self.journal.get());
        }
        Totals { records: self.records, digest: digest.get() }
    }
}

pub(crate) fn put_record(seq: u64, record: &[u8], chunk: &mut Vec<u8>) {
    put_number(seq, chunk);
    put_number(record.len() as u64, chunk);
    chunk.extend_from_slice(record);
}

/// Removes the first record of a chunk.
pub(crate) fn take_record<'a>(chunk: &mut Cursor<'a>) -> Option<(u64, &'a [u8])> {
    Some((chunk.number()?, chunk.bytes()?))
}

/// Returns the records of a valid chunk, or the rows of a piece of the journal.
pub(crate) fn rows(chunk: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut cursor = Cursor(chunk);
    std::iter::from_fn(move || take_record(&mut cursor))
}

impl Piece {
    pub(crate) fn encode(&self, number: u64) -> Vec<u8> {
        let mut out = vec![0; FRONT_BYTES];
        out.push(match self {
            Self::Header(_) => HEADER,
            Self::Chunk(_) => CHUNK,
            Self::End(_) => END,
            Self::Journal(_) => JOURNAL,
        });
        out.extend_from_slice(&number.to_le_bytes());

        match self {
            Self::Header(state) => {
                out.extend_from_slice(&MAGIC);
                out.extend_from_slice(&FORMAT.to_le_bytes());
                out.extend_from_slice(&state.encode());
            }
            Self::Chunk(rows) | Self::Journal(rows) => {
                out.extend_from_slice(&lz4_flex::block::compress_prepend_size(rows));
            }
            Self::End(totals) => {
                out.extend_from_slice(&totals.records.to_le_bytes());
                out.extend_from_slice(&totals.digest.to_le_bytes());
            }
        }

        // Fill in the length first, because the checksum covers it.
        let rest = u32::try_from(out.len() - FRONT_BYTES).unwrap_or(u32::MAX);
        out[4..FRONT_BYTES].copy_from_slice(&rest.to_le_bytes());
        let checksum = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Decodes a piece, which must be number `due`.
    pub(crate) fn decode(due: u64, bytes: &[u8]) -> Result<Self, SnapshotError> {
        let damaged = |what| SnapshotError::Damaged { due, what };
        let mut cursor = Cursor(bytes);

        let stored = cursor.array().ok_or(damaged("it is too short"))?;
        if bytes.len() > MAX_PIECE_BYTES || u32::from_le_bytes(stored) != crc32c::crc32c(cursor.0) {
            return Err(damaged("its checksum does not match"));
        }

        let length = cursor.array().map(u32::from_le_bytes);
        if length.is_none_or(|length| length as usize != cursor.0.len()) {
            return Err(damaged("its length does not match"));
        }

        let kind = cursor.byte();
        let came = cursor.array().map(u64::from_le_bytes).ok_or(damaged("it is too short"))?;
        if came != due {
            return Err(SnapshotError::OutOfOrder { due, came });
        }

        match kind {
            Some(HEADER) => decode_header(due, cursor),
            Some(CHUNK) => {
                unpack(cursor.0).map(Self::Chunk).ok_or(damaged("it cannot be decompressed"))
            }
            Some(JOURNAL) => {
                unpack(cursor.0).map(Self::Journal).ok_or(damaged("it cannot be decompressed"))
            }
            Some(END) => {
                let totals = decode_totals(cursor).ok_or(damaged("its totals are truncated"))?;
                Ok(Self::End(totals))
            }
            _ => Err(damaged("it has an unknown type")),
        }
    }
}

fn decode_header(due: u64, mut cursor: Cursor<'_>) -> Result<Piece, SnapshotError> {
    let damaged = |what| SnapshotError::Damaged { due, what };
    if cursor.array() != Some(MAGIC) {
        return Err(damaged("this is not a snapshot"));
    }

    match cursor.array().map(u16::from_le_bytes) {
        None => return Err(damaged("its header is truncated")),
        Some(found) if found > FORMAT => {
            return Err(SnapshotError::TooNew { found, known: FORMAT });
        }
        Some(_) => {}
    }

    StateRow::decode(cursor.0).map(Piece::Header).map_err(|bad| match bad {
        BadState::Damaged => damaged("its state does not match its checksum"),
        BadState::TooNew(found) => SnapshotError::TooNew { found, known: FORMAT },
    })
}

fn decode_totals(mut cursor: Cursor<'_>) -> Option<Totals> {
    let records = u64::from_le_bytes(cursor.array()?);
    let digest = u64::from_le_bytes(cursor.array()?);
    cursor.is_empty().then_some(Totals { records, digest })
}

fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    let (length, rest) = lz4_flex::block::uncompressed_size(packed).ok()?;
    if length > MAX_CHUNK_BYTES {
        return None;
    }
    let unpacked = lz4_flex::block::decompress(rest, length).ok()?;
    (unpacked.len() == length).then_some(unpacked)
}

/// Reads the next piece of a snapshot file. Returns `None` at the end.
///
/// # Errors
///
/// If the file cannot be read, ends within a piece, or announces a piece of more than
/// [`MAX_PIECE_BYTES`].
pub fn read_piece(from: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    from.by_ref().take(FRONT_BYTES as u64).read_to_end(&mut bytes)?;
    let Some(front) = bytes.first_chunk::<FRONT_BYTES>() else {
        return if bytes.is_empty() { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
    };

    let [.., l0, l1, l2, l3] = *front;
    let rest = u32::from_le_bytes([l0, l1, l2, l3]);
    if rest as usize > MAX_PIECE_BYTES - FRONT_BYTES {
        let what = format!("it announces a piece of {rest} bytes, which exceeds the maximum");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }

    // The announced length may be wrong, so a large buffer grows only with the data that arrives.
    bytes.reserve(USUAL_CHUNK_BYTES.min(rest as usize));
    from.by_ref().take(u64::from(rest)).read_to_end(&mut bytes)?;
    if bytes.len() < FRONT_BYTES + rest as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use kv_proto::Revision;

    use super::*;
    use crate::tables::Tables;
    use crate::value_log::{Checkpoint, Position};

    fn pieces() -> Vec<Piece> {
        let checkpoint = Checkpoint {
            position: Position { term: 2, index: 9 },
            revision: Revision::new(8),
            compacted: Revision::new(1),
            digest: 7,
            next_seq: 6,
        };
        let mut chunk = Vec::new();
        put_record(3, b"a record, a record, a record, a record", &mut chunk);
        put_record(5, b"", &mut chunk);
        vec![
            Piece::Header(StateRow { checkpoint, tables: Tables::of_members(b"three") }),
            Piece::Chunk(chunk),
            Piece::Chunk(Vec::new()),
            Piece::Journal(b"rows of the journal".to_vec()),
            Piece::End(Totals { records: 2, digest: 1 }),
        ]
    }

    #[test]
    fn every_piece_comes_back_by_itself_and_from_a_file() {
        let file: Vec<_> = (0..).zip(pieces()).flat_map(|(n, piece)| piece.encode(n)).collect();
        let mut from = file.as_slice();
        for (number, piece) in (0..).zip(pieces()) {
            let bytes = read_piece(&mut from).expect("readable").expect("one more");
            assert_eq!(bytes, piece.encode(number));
            assert_eq!(Piece::decode(number, &bytes).expect("whole"), piece);
        }
        assert!(read_piece(&mut from).expect("readable").is_none());
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        for (number, piece) in (0..).zip(pieces()) {
            let bytes = piece.encode(number);
            for bit in 0..8 * bytes.len() {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(Piece::decode(number, &flipped).is_err(), "{piece:?}, bit {bit}");
            }
            for cut in 0..bytes.len() {
                assert!(Piece::decode(number, &bytes[..cut]).is_err(), "{piece:?} cut at {cut}");
                let read = read_piece(&mut &bytes[..cut]);
                assert_eq!(read.is_ok_and(|piece| piece.is_none()), cut == 0);
            }
        }
    }

    #[test]
    fn records_come_back_from_a_chunk_and_lengths_beyond_its_end_are_refused() {
        let Piece::Chunk(chunk) = &pieces()[1] else { panic!("the second is a chunk") };
        let mut cursor = Cursor(chunk);
        assert_eq!(take_record(&mut cursor).map(|(seq, _)| seq), Some(3));
        assert_eq!(take_record(&mut cursor), Some((5, b"".as_slice())));
        assert!(cursor.is_empty());
        let mut cut = Cursor(&chunk[..chunk.len() - 3]);
        assert_eq!(take_record(&mut cut), None);
    }

    #[test]
    fn announced_lengths_take_no_memory_before_they_are_checked() {
        let mut huge = vec![0; 4];
        huge.extend_from_slice(&u32::MAX.to_le_bytes());
        assert!(read_piece(&mut huge.as_slice()).is_err());
        let packed = u32::MAX.to_le_bytes();
        assert_eq!(unpack(&packed), None);
    }
}
