//! The data directory of a node. Its peers detect by the directory's id that a node lost its data.

use std::path::PathBuf;

pub use raft_lifecycle::DirectoryId;
use serde::{Deserialize, Serialize};

/// The data directory of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    /// The id of the directory. It must be durable already.
    pub id: DirectoryId,
    /// The path of the directory. The file [`PEERS_FILE`](crate::PEERS_FILE) in it belongs to the
    /// network; one network at a time may use it.
    pub path: PathBuf,
    /// Whether this node was a member with another directory, which is lost. It has not voted or
    /// acknowledged entries with this one, and does neither until it knows that this cannot
    /// contradict its earlier votes and acknowledgements. Peers record this directory in place of
    /// the old one, and reject the old one from then on.
    pub rejoins: bool,
}

/// The data directory that a node declares in the handshake.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// `None` if the node does not use directory ids.
    pub(crate) directory: Option<DirectoryId>,
    /// The directory replaces the node's earlier one.
    pub(crate) rejoins: bool,
}

impl Claim {
    pub(crate) fn of(directory: Option<&Directory>) -> Self {
        match directory {
            Some(Directory { id, rejoins, .. }) => Self { directory: Some(*id), rejoins: *rejoins },
            None => Self::default(),
        }
    }
}
