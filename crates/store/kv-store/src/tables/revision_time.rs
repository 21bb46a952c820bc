//! The table that dates a backup.

use kv_proto::Revision;
use kv_proto::standby::Standby;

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
    /// Extends the bound to the source of a closed standby. Clients have seen the revisions of
    /// that source, which may have gone on long after the mirror stopped.
    #[must_use]
    pub fn including_source(self, standby: Option<&Standby>) -> Self {
        let Some(standby) = standby.filter(|it| it.is_closed()) else { return self };

        let lag_micros = standby.lag_millis(self.unix_micros / 1000) * 1000;
        Self {
            revision: self.revision.max(standby.source_revision),
            unix_micros: self.unix_micros - lag_micros,
        }
    }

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
