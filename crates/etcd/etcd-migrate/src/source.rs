//! [`Source`]: what a migration needs from etcd.

use etcd_file::Auth;
use kv_client::kv_proto::{ImportedPut, LeaseId, Revision};

use crate::error::Result;
use crate::etcd::Etcd;

/// A key with its value and its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pair {
    pub key: Vec<u8>,
    /// Empty if only the keys were requested.
    pub value: Vec<u8>,
    /// The revision that created the key.
    pub created: u64,
    /// The revision of the key's last change.
    pub modified: u64,
    pub version: u64,
    /// 0 without a lease.
    pub lease: u64,
}

impl Pair {
    /// Returns the value and the metadata as part of an import.
    pub fn imported(&self) -> ImportedPut<'_> {
        let lease = (self.lease != 0).then_some(LeaseId::new(self.lease));
        ImportedPut::new(Revision::new(self.created), self.version, lease, &self.value)
    }
}

/// A lease, with the TTL that it was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: u64,
    pub ttl_seconds: u64,
}

/// Which pairs to read from a source.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// The state of the store at this revision.
    pub at: u64,
    /// Only pairs that were changed at this revision or later.
    pub since: u64,
    pub keys_only: bool,
}

impl Selection {
    /// Selects every key at a revision, without the values.
    pub fn all_keys(at: u64) -> Self {
        Self { at, since: 0, keys_only: true }
    }
}

/// How a read of a source's pairs has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    Complete,
    /// The selected revision can no longer be read, so pairs may be missing.
    Compacted,
}

/// Receives pairs in the order of their keys.
pub type TakePair<'a> = dyn FnMut(Pair) -> Result<()> + 'a;

/// The store that a migration copies.
pub trait Source {
    /// Returns the current revision.
    fn revision(&mut self) -> Result<u64>;

    /// Calls `take` with the selected pairs.
    fn pairs(&mut self, selected: Selection, take: &mut TakePair<'_>) -> Result<Scan>;

    /// Returns the leases that exist now.
    fn leases(&mut self) -> Result<Vec<Lease>>;

    /// Returns the users and roles, with the password hashes.
    fn auth(&mut self) -> Result<Auth>;

    /// Returns the client of a source that runs, and so can be read range by range.
    fn as_running(&mut self) -> Option<&mut Etcd> {
        None
    }
}
