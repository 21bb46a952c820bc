//! Identifiers of the data model: revisions and leases.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Version number of the whole store. Every command that changes the store increments it.
///
/// A new store is at revision 1. Its first write creates revision 2.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Revision(u64);

impl Revision {
    /// Lower than every revision: the revision of a key that does not exist.
    pub const ZERO: Self = Self(0);

    /// The revision of a store that has never been written to.
    pub const FRESH: Self = Self(1);

    /// Creates the revision with this number.
    pub const fn new(revision: u64) -> Self {
        Self(revision)
    }

    /// Returns the number.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next revision, saturating at the maximum, which is unreachable in practice.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A lease ID. The keys attached to a lease are deleted when it expires or is revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(u64);

impl LeaseId {
    /// Creates the ID with this number.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// In hexadecimal, as in the keys of locks and in etcd's programs.
impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}
