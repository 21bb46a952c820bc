//! The table that dates a backup.

use kv_proto::Revision;

use crate::codec::{Cursor, put_number};

/// States that the cluster had not passed a revision at a time. That stays true for ever, so it
/// bounds how far the cluster can have come since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionTime {
    pub revision: Revision,
    /// The time, in microseconds since 1970.
    pub unix_micros: u64,
}

impl RevisionTime {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        put_number(self.revision.get(), &mut out);
        put_number(self.unix_micros, &mut out);
        out
    }

    /// Decodes the table. Returns `None` if it is missing or invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut cursor = Cursor(bytes);
        Some(Self { revision: Revision::new(cursor.number()?), unix_micros: cursor.number()? })
    }
}
