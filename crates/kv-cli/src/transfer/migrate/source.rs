//! What is taken over: the content of another store, read from it or from its snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use etcd_file::{Auth, ReadError, Reader};
use kv_client::kv_proto::{ImportedPut, LeaseId, Revision};

use crate::failure::Failure;
use crate::output;
use crate::transfer::kind::Kind;

/// A key with its value and its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) key: Vec<u8>,
    /// Empty if only the keys were requested.
    pub(super) value: Vec<u8>,
    pub(super) created: u64,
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

/// A lease, with its time to live in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) id: u64,
    pub(super) ttl_seconds: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Selection {
    /// The state of the store at this revision.
    pub(super) at: u64,
    /// Only pairs that were changed at this revision or later.
    pub(super) since: u64,
    pub(super) keys_only: bool,
}

/// Receives pairs in the order of their keys.
pub(super) type TakePair<'a> = dyn FnMut(Pair) -> Result<(), Failure> + 'a;

/// Another store.
pub(super) trait Source {
    fn revision(&mut self) -> Result<u64, Failure>;

    /// Calls `take` with the selected pairs. `None` if that revision can no longer be read.
    fn pairs(
        &mut self,
        selected: Selection,
        take: &mut TakePair<'_>,
    ) -> Result<Option<()>, Failure>;

    fn leases(&mut self) -> Result<Vec<Lease>, Failure>;

    fn auth(&mut self) -> Result<Auth, Failure>;
}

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
        Kind::EtcdSnapshot.expect(path, &start)?;
        let mut reader = Reader::open(file).map_err(failed)?;
        if !reader.has_checksum() {
            output::warn(&format!(
                "{} has no checksum, so damage to it may go unnoticed. If it is the database of an \
                 etcd member that did not shut down cleanly, the latest writes may be missing",
                path.display()
            ));
        }
        let auth = reader.auth().map_err(failed)?;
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
                    None => drop(pairs.remove(version.key)),
                }
                Ok(())
            })
            .map_err(failed)?;
        let leases = reader.leases().map_err(failed)?;
        let lease =
            |lease: &etcd_file::Lease| Lease { id: lease.id, ttl_seconds: lease.ttl_seconds };
        Ok(Self { revision, pairs, leases: leases.iter().map(lease).collect(), auth })
    }
}

impl Source for Snapshot {
    fn revision(&mut self) -> Result<u64, Failure> {
        Ok(self.revision)
    }

    fn pairs(
        &mut self,
        selected: Selection,
        take: &mut TakePair<'_>,
    ) -> Result<Option<()>, Failure> {
        let mut pairs = self.pairs.values().filter(|pair| pair.modified >= selected.since);
        pairs.try_for_each(|pair| take(pair.clone())).map(Some)
    }

    fn leases(&mut self) -> Result<Vec<Lease>, Failure> {
        Ok(self.leases.clone())
    }

    fn auth(&mut self) -> Result<Auth, Failure> {
        Ok(self.auth.clone())
    }
}
