//! The data directory of a node. Its peers detect by the directory's id that a node lost its data.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The id of a data directory: a random number that is created with the directory and never reused.
/// The id of the log in it is a good choice, because the node's votes and acknowledged entries are
/// lost together with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DirectoryId(u64);

impl DirectoryId {
    /// Creates the id with this number.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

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
