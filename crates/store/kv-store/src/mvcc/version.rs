//! The id of a key, and one version of a key. Nothing here knows of an index or a history.

use kv_proto::{LeaseId, Revision};

use crate::value_log::Record;

/// Identifies a key in memory: the index of its history in a table.
///
/// A key keeps its id as long as any version of it is retained. After that, another key may get
/// the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyId(u32);

impl KeyId {
    /// Returns the id for an index of the table.
    ///
    /// # Panics
    ///
    /// If the index is 2^32 or more. That many histories take a quarter of a terabyte; two keys
    /// with one id would be worse than the end of the process.
    pub(crate) fn at(place: usize) -> Self {
        Self(u32::try_from(place).expect("fewer than 2^32 keys"))
    }

    pub(crate) fn place(self) -> usize {
        self.0 as usize
    }

    #[cfg(test)]
    pub(crate) fn new(number: u32) -> Self {
        Self(number)
    }
}

/// One version of a key: the result of one put or delete.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    /// The revision of that put or delete.
    pub(crate) modified: Revision,
    /// The number of its record in the value log, which holds the value.
    pub(crate) seq: u64,
    pub(crate) state: VersionState,
}

/// Whether the key exists in a version.
#[derive(Clone, Debug)]
pub(crate) enum VersionState {
    Live(LiveVersion),
    Deleted,
}

/// The metadata of a key that exists.
#[derive(Clone, Debug)]
pub(crate) struct LiveVersion {
    /// The revision of the put that created the key.
    pub(crate) created: Revision,
    /// The number of puts since then, including that one.
    pub(crate) version: u64,
    /// The lease that the key is attached to.
    pub(crate) lease: Option<LeaseId>,
    pub(crate) value_bytes: u32,
}

impl Version {
    /// Returns the version that the record `seq` stands for.
    pub(crate) fn of(record: &Record<'_>, seq: u64) -> Self {
        // Requests are shorter than 4 GiB, and so are values.
        let value_bytes = record.put.map_or(0, |put| put.value.len());
        Self::with_length(record, seq, u32::try_from(value_bytes).unwrap_or(u32::MAX))
    }

    /// Returns the version of a record whose value is left out.
    pub(crate) fn with_length(record: &Record<'_>, seq: u64, value_bytes: u32) -> Self {
        let state = record.put.map_or(VersionState::Deleted, |put| {
            VersionState::Live(LiveVersion {
                created: put.created,
                version: put.version,
                lease: put.lease,
                value_bytes,
            })
        });
        Self { modified: record.modified, seq, state }
    }

    pub(crate) fn is_live(&self) -> bool {
        matches!(self.state, VersionState::Live(_))
    }

    /// The length of the value; 0 for a deletion.
    pub(crate) fn value_bytes(&self) -> usize {
        match &self.state {
            VersionState::Live(live) => live.value_bytes as usize,
            VersionState::Deleted => 0,
        }
    }

    /// Returns the version with its metadata, or `None` for a deletion.
    pub(crate) fn live(&self) -> Option<(&Self, &LiveVersion)> {
        match &self.state {
            VersionState::Live(live) => Some((self, live)),
            VersionState::Deleted => None,
        }
    }
}
