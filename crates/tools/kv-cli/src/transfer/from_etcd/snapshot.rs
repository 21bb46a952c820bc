//! [`Snapshot`]: a snapshot file of etcd as the source of an import.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use etcd_file::{Auth, ReadError, Reader};
use etcd_migrate::Error;
use etcd_migrate::source::{Lease, Pair, Scan, Selection, Source, TakePair};

use crate::failure::Failure;
use crate::output;
use crate::transfer::file_kind::FileKind;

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
        let mut head = (&file).take(flags::SIGNATURE_BYTES);
        head.read_to_end(&mut start).map_err(|error| failed(error.into()))?;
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
    fn revision(&mut self) -> Result<u64, Error> {
        Ok(self.revision)
    }

    fn pairs(&mut self, selected: Selection, take: &mut TakePair<'_>) -> Result<Scan, Error> {
        for pair in self.pairs.values().filter(|pair| pair.modified >= selected.since) {
            take(pair.clone())?;
        }
        Ok(Scan::Complete)
    }

    fn leases(&mut self) -> Result<Vec<Lease>, Error> {
        Ok(self.leases.clone())
    }

    fn auth(&mut self) -> Result<Auth, Error> {
        Ok(self.auth.clone())
    }
}
