//! [`Options`]: the owner and the settings of a log.

use raft_core::NodeId;

use crate::error::OpenError;
use crate::meta::MAX_DESCRIPTION_BYTES;
use crate::sector::SECTOR_BYTES;

/// The owner and the settings of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The node that the log belongs to.
    pub node_id: NodeId,
    /// The cluster that the node belongs to.
    pub cluster_id: u64,
    /// A human-readable description of the cluster, such as its initial members. It is stored when
    /// the log is created, and shown when another cluster tries to open the log. At most
    /// [`MAX_DESCRIPTION_BYTES`].
    pub description: String,
    /// The size of a segment in bytes: a multiple of 512, from [`Options::MIN_SEGMENT_BYTES`] to
    /// [`Options::MAX_SEGMENT_BYTES`]. A larger record gets a larger segment.
    pub segment_bytes: u64,
    /// The size in bytes of the file that is reserved for a full disk (see [`Room`](crate::Room)):
    /// a multiple of 512 from [`Options::MIN_SEGMENT_BYTES`] to [`Options::MAX_SEGMENT_BYTES`], or
    /// 0 for none.
    pub reserve_bytes: u64,
    /// Whether other threads preallocate segments and sync the second copy of the term and vote.
    /// Otherwise the caller's thread does that work, which keeps tests deterministic.
    pub background: bool,
}

impl Options {
    /// The minimum segment size: 1 KiB.
    pub const MIN_SEGMENT_BYTES: u64 = 1 << 10;
    /// The maximum segment size: 1 GiB.
    pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;
    /// The default size of a segment: 16 MiB.
    pub const DEFAULT_SEGMENT_BYTES: u64 = 16 << 20;

    /// The default size of the reserve: 16 MiB.
    pub const DEFAULT_RESERVE_BYTES: u64 = 16 << 20;

    /// Returns the default settings for this node of this cluster.
    pub fn new(node_id: NodeId, cluster_id: u64, description: impl Into<String>) -> Self {
        Self {
            node_id,
            cluster_id,
            description: description.into(),
            segment_bytes: Self::DEFAULT_SEGMENT_BYTES,
            reserve_bytes: Self::DEFAULT_RESERVE_BYTES,
            background: true,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        let min = Self::MIN_SEGMENT_BYTES;
        let max = Self::MAX_SEGMENT_BYTES;
        let bad = |sentence| Err(OpenError::BadOption { sentence });
        let is_possible =
            |size: u64| size.is_multiple_of(SECTOR_BYTES as u64) && (min..=max).contains(&size);

        let size = self.segment_bytes;
        if !is_possible(size) {
            return bad(format!(
                "invalid segment size of {size} bytes: choose a multiple of 512 from {min} to \
                 {max}"
            ));
        }

        let size = self.reserve_bytes;
        if size != 0 && !is_possible(size) {
            return bad(format!(
                "invalid reserve size of {size} bytes: choose a multiple of 512 from {min} to \
                 {max}, or 0 for none"
            ));
        }

        let length = self.description.len();
        if length > MAX_DESCRIPTION_BYTES {
            return bad(format!(
                "the cluster description has {length} bytes: shorten it to {MAX_DESCRIPTION_BYTES}"
            ));
        }
        Ok(())
    }

    /// Returns the size of a segment in sectors: at most 2^21 if the options are valid.
    pub(crate) fn segment_sectors(&self) -> u32 {
        u32::try_from(self.segment_bytes / SECTOR_BYTES as u64).unwrap_or(u32::MAX)
    }

    /// Returns the size of the reserve in sectors, with the same limit.
    pub(crate) fn reserve_sectors(&self) -> u32 {
        u32::try_from(self.reserve_bytes / SECTOR_BYTES as u64).unwrap_or(u32::MAX)
    }
}
