//! [`verify`]: reads all of a log, and reports whether it is intact. Changes nothing, and needs no
//! lock.

use raft_core::NodeId;

use crate::disk::Disk;
use crate::error::OpenError;
use crate::inspect::InspectError;
use crate::meta::{FILE, Meta};
use crate::record::{EntryMeta, Header};
use crate::recovery::{Collector, Recovered};
use crate::scan::{Visitor, examine};
use crate::sector::SectorAddress;
use crate::segment::SegmentHeader;

/// The owner of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogIdentity {
    /// The node that the log belongs to.
    pub node_id: NodeId,
    /// The cluster that the node belongs to.
    pub cluster_id: u64,
    /// A human-readable description of the cluster, such as its initial members.
    pub description: String,
}

/// The result of verifying a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The owner of the log.
    pub identity: LogIdentity,
    /// The number of files that hold records.
    pub segments: u64,
    /// The number of intact records. In a corrupt log, only those before the corruption.
    pub records: u64,
    /// The result that opening the log would return.
    pub recovered: Recovered,
}

/// Returns the owner of the log in `disk`; `None` if there is no log.
///
/// # Errors
///
/// If the `meta` file cannot be read, is corrupt, or has another version.
pub fn identity<D: Disk>(disk: &D) -> Result<Option<LogIdentity>, OpenError> {
    Ok(Meta::read(disk)?.map(LogIdentity::from))
}

impl From<Meta> for LogIdentity {
    fn from(meta: Meta) -> Self {
        let Meta { identity, description, .. } = meta;
        Self { node_id: identity.node, cluster_id: identity.cluster, description }
    }
}

/// Reads and checks every record of the log in `disk`.
///
/// # Errors
///
/// If there is no log, or it cannot be read. Corruption is a result, not an error: see
/// [`Recovered::damage`].
pub fn verify<D: Disk>(disk: &D) -> Result<Verified, InspectError> {
    let meta = Meta::read(disk)?.ok_or_else(|| InspectError::NoLog { file: disk.path(FILE) })?;

    let mut counter = Counter::default();
    let (scanned, copy) = examine(disk, &meta, &mut counter)?;

    let Counter { collector, segments, records } = counter;
    let recovered = collector.recovered(disk, &meta, &scanned, copy);
    Ok(Verified { identity: meta.into(), segments, records, recovered })
}

/// Counts the segments and records of a scan, and passes them on to a [`Collector`].
#[derive(Default)]
struct Counter {
    collector: Collector,
    segments: u64,
    records: u64,
}

impl Visitor for Counter {
    fn segment(&mut self, header: &SegmentHeader) {
        self.segments += 1;
        self.collector.segment(header);
    }

    fn record(
        &mut self,
        address: SectorAddress,
        header: &Header,
        metas: &[EntryMeta],
    ) -> Result<(), &'static str> {
        self.collector.record(address, header, metas)?;
        self.records += 1;
        Ok(())
    }
}
