//! The state row: the position of the log that the file is at, and everything besides the records.

use std::path::Path;

use kv_proto::Revision;

use crate::codec::Cursor;
use crate::error::StoreError;
use crate::tables::Tables;

/// The format of the row. Earlier ones have only the table of the members.
const FORMAT: u16 = 3;

/// A position in the log. The store only records it, and does not interpret it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The term of the entry at `index`; 0 before the first.
    pub term: u64,
    /// The index of the entry; 0 before the first.
    pub index: u64,
}

/// The state after an entry, without the keys and tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The last applied entry.
    pub(crate) position: Position,
    pub(crate) revision: Revision,
    /// The oldest revision that can be read.
    pub(crate) compacted: Revision,
    /// The digest at `position`.
    pub(crate) digest: u64,
    /// The lowest sequence number that the next record can have.
    pub(crate) next_seq: u64,
}

/// A checkpoint and the tables: all content of the state row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StateRow {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) tables: Tables,
}

/// Why a state row cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadState {
    Damaged,
    TooNew(u16),
}

impl BadState {
    /// Returns the error for such a row in this file.
    pub(crate) fn in_file(self, file: &Path) -> StoreError {
        match self {
            Self::Damaged => StoreError::damaged(file, "its state row does not match its checksum"),
            Self::TooNew(found) => StoreError::TooNew { file: file.into(), found, known: FORMAT },
        }
    }
}

impl StateRow {
    /// Encodes the row for a state file or a snapshot, as `docs/internals/formats/state.md` says.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Checkpoint { position, revision, compacted, digest, next_seq } = self.checkpoint;

        // The first four bytes are for the checksum.
        let mut out = vec![0; 4];
        out.extend_from_slice(&FORMAT.to_le_bytes());
        let numbers =
            [position.term, position.index, revision.get(), compacted.get(), digest, next_seq];
        out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
        self.tables.encode(&mut out);

        let checksum = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, BadState> {
        let mut cursor = Cursor(row);
        let stored = cursor.array().ok_or(BadState::Damaged)?;
        if u32::from_le_bytes(stored) != crc32c::crc32c(cursor.0) {
            return Err(BadState::Damaged);
        }

        let format = u16::from_le_bytes(cursor.array().ok_or(BadState::Damaged)?);
        if format > FORMAT {
            return Err(BadState::TooNew(format));
        }

        let mut number = || cursor.array().map(u64::from_le_bytes).ok_or(BadState::Damaged);
        let checkpoint = Checkpoint {
            position: Position { term: number()?, index: number()? },
            revision: Revision::new(number()?),
            compacted: Revision::new(number()?),
            digest: number()?,
            next_seq: number()?,
        };
        if checkpoint.revision < Revision::FRESH || checkpoint.compacted > checkpoint.revision {
            return Err(BadState::Damaged);
        }

        let tables = if format == FORMAT {
            Tables::decode(cursor.0).ok_or(BadState::Damaged)?
        } else {
            Tables::of_members(cursor.0)
        };
        Ok(Self { checkpoint, tables })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::CLUSTER;

    fn state() -> StateRow {
        let checkpoint = Checkpoint {
            position: Position { term: 3, index: 400 },
            revision: Revision::new(300),
            compacted: Revision::new(200),
            digest: u64::MAX,
            next_seq: 512,
        };
        StateRow { checkpoint, tables: Tables::of_members(b"three of them") }
    }

    fn state_with_tables() -> StateRow {
        let mut state = state();
        state.tables.set(CLUSTER, vec![1, 2, 3]);
        state
    }

    #[test]
    fn it_comes_back_and_every_damage_is_noticed() {
        for state in [state(), state_with_tables()] {
            let row = state.encode();
            assert_eq!(StateRow::decode(&row), Ok(state));

            for cut in 0..row.len() {
                assert_eq!(StateRow::decode(&row[..cut]), Err(BadState::Damaged), "cut at {cut}");
            }

            for bit in 0..8 * row.len() {
                let mut flipped = row.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(StateRow::decode(&flipped), Err(BadState::Damaged), "bit {bit}");
            }
        }
    }

    #[test]
    fn the_formats_without_tables_end_with_the_members() {
        for format in [1, 2] {
            let mut row = [&state().encode()[..54], b"three of them"].concat();
            row[4] = format;
            let checksum = crc32c::crc32c(&row[4..]);
            row[..4].copy_from_slice(&checksum.to_le_bytes());

            assert_eq!(StateRow::decode(&row), Ok(state()));
        }
    }

    #[test]
    fn a_later_format_is_told_from_damage() {
        let mut row = state().encode();
        row[4] = 9;
        let checksum = crc32c::crc32c(&row[4..]);
        row[..4].copy_from_slice(&checksum.to_le_bytes());

        assert_eq!(StateRow::decode(&row), Err(BadState::TooNew(9)));
    }
}
