//! [`Source`]: what a migration needs from etcd, and its implementation for a [`Snapshot`] file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use etcd_file::{Auth, ReadError, Reader};
use kv_client::kv_proto::{ImportedPut, LeaseId, Revision};

use crate::failure::Failure;
use crate::output;
use crate::transfer::file_kind::FileKind;

/// A key with its value and its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) key: Vec<u8>,
    /// Empty if only the keys were requested.
    pub(super) value: Vec<u8>,
    /// The revision that created the key.
    pub(super) created: u64,
    /// The revision of the key's last change.
    pub(super) modified: u64,
    pub(super) version: u64,
    /// 0 without a lease.
    pub(super) lease: u64,
}

impl Pair {
    /// Returns the value and the metadata as part of an import.
    pub(super) fn imported(&self) -> ImportedPut<'_> {
        let lease = (self.lease != 0).then_some(LeaseId::new(self.lease));
        ImportedPut::new(Revision::new(self.created), self.version, lease, &self.value)
    }
}

/// A lease, with the TTL that it was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) id: u64,
    pub(super) ttl_seconds: u64,
}

/// Which pairs to read from a source.
#[derive(Clone, Copy, Debug)]
pub(super) struct Selection {
    /// The state of the store at this revision.
    pub(super) at: u64,
    /// Only pairs that were changed at this revision or later.
    pub(super) since: u64,
    pub(super) keys_only: bool,
}

impl Selection {
    /// Selects every key at a revision, without the values.
    pub(super) fn all_keys(at: u64) -> Self {
        Self { at, since: 0, keys_only: true }
    }
}

/// How a read of a source's pairs has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scan {
    Complete,
    /// The selected revision can no longer be read, so pairs may be missing.
    Compacted,
}

/// Receives pairs in the order of their keys.
pub(super) type TakePair<'a> = dyn FnMut(Pair) -> Result<(), Failure> + 'a;

/// The store that a migration copies.
pub(super) trait Source {
    /// Returns the current revision.
    fn revision(&mut self) -> Result<u64, Failure>;

    /// Calls `take` with the selected pairs.
    fn pairs(&mut self, selected: Selection, take: &mut TakePair<'_>) -> Result<Scan, Failure>;

    /// Returns the leases that exist now.
    fn leases(&mut self) -> Result<Vec<Lease>, Failure>;

    /// Returns the users and roles, with the password hashes.
    fn auth(&mut self) -> Result<Auth, Failure>;
}

/// The latest state in an etcd snapshot, held in memory.
#[derive(Debug)]
pub(super) struct Snapshot {
    revision: u64,
    pairs: BTreeMap<Vec<u8>, Pair>,
    leases: Vec<Lease>,
    auth: Auth,
}

impl Snapshot {
    /// Reads a file that `etcdctl snapshot save` has written, or the database of a member.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let failed = |error: ReadError| Failure::Usage(format!("{}: {error}", path.display()));
        let file = File::open(path).map_err(|error| failed(error.into()))?;

        let mut start = Vec::new();
        (&file).take(32).read_to_end(&mut start).map_err(|error| failed(error.into()))?;
        FileKind::EtcdSnapshot.expect(path, &start)?;

        let mut reader = Reader::open(file).map_err(failed)?;
        if !reader.has_checksum() {
            output::warn(&format!(
                "{} has no checksum, so damage to it may go unnoticed. If it is the database of an \
                 etcd member that did not shut down cleanly, the latest writes may be missing",
                path.display()
            ));
        }
        let auth = reader.auth().map_err(failed)?;

        // Replays the history, so that only the latest version of each key remains.
        let mut pairs = BTreeMap::new();
        let mut revision = reader.compacted().map_err(failed)?.max(1);
        reader
            .versions::<ReadError>(|version| {
                revision = revision.max(version.revision);
                match version.put {
                    Some(put) => {
                        let pair = Pair {
                            key: version.key.to_vec(),
                            value: put.value.to_vec(),
                            created: put.create_revision,
                            modified: version.revision,
                            version: put.version,
                            lease: put.lease,
                        };
                        pairs.insert(version.key.to_vec(), pair);
                    }
                    None => {
                        pairs.remove(version.key);
                    }
                }
                Ok(())
            })
            .map_err(failed)?;

        let leases = reader.leases().map_err(failed)?;
        let leases = leases
            .iter()
            .map(|lease| Lease { id: lease.id, ttl_seconds: lease.ttl_seconds })
            .collect();
        Ok(Self { revision, pairs, leases, auth })
    }
}

impl Source for Snapshot {
    fn revision(&mut self) -> Result<u64, Failure> {
        Ok(self.revision)
    }

    fn pairs(&mut self, selected: Selection, take: &mut TakePair<'_>) -> Result<Scan, Failure> {
        for pair in self.pairs.values().filter(|pair| pair.modified >= selected.since) {
            take(pair.clone())?;
        }
        Ok(Scan::Complete)
    }

    fn leases(&mut self) -> Result<Vec<Lease>, Failure> {
        Ok(self.leases.clone())
    }

    fn auth(&mut self) -> Result<Auth, Failure> {
        Ok(self.auth.clone())
    }
}
