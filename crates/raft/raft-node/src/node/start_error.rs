//! [`StartError`]: why a node does not start.

use std::path::PathBuf;
use std::{fmt, io};

use raft_core::{BootError, NodeId};
use raft_driver::lifecycle::{OpenLogError, RejoinError};

/// The reason why a node failed to start.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// The node is not in the member list.
    NoMember(NodeId),
    /// The node cannot listen on its address.
    Listen {
        /// The address.
        address: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The log cannot be used.
    Log(OpenLogError),
    /// The saved state cannot be read.
    State {
        /// The state file.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// No saved state reaches the beginning of the log.
    StateMissing {
        /// The state file.
        file: PathBuf,
    },
    /// A durable state has data, but the data directory has no log.
    StateWithoutLog {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory was restored from a backup, but the other members already run without it:
    /// they began empty, or with another backup.
    RestoredDifferently {
        /// The data directory.
        dir: PathBuf,
    },
    /// Data has appeared in the directory while the node waited, as after a mount or a restore.
    DirectoryChanged {
        /// The data directory.
        dir: PathBuf,
    },
    /// The node cannot rejoin after losing its data directory.
    Rejoin(RejoinError),
    /// The node has client data, in another history than that of the cluster that claims it. Either
    /// may be the original: see [`Superseded`](crate::Superseded).
    Superseded {
        /// The file that marks the directory.
        marker: PathBuf,
    },
    /// The data directory is empty, and no cluster has a place for the node. The text says why, and
    /// what to do.
    Undecided(String),
    /// The core rejects the settings or the contents of the log.
    Core(BootError),
    /// The network cannot be started, or a thread cannot be spawned.
    Network(raft_net_tcp::StartError),
    /// Another system call failed.
    Io(io::Error),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMember(id) => {
                write!(f, "{id} is not in the member list: add it, with its address")
            }
            Self::DirectoryChanged { dir } => write!(
                f,
                "data has appeared in {} while the node waited: restart the program once the mount \
                 or the copy is complete",
                dir.display()
            ),
            Self::Listen { address, source } => write!(f, "cannot listen on {address}: {source}"),
            Self::Log(error) => error.fmt(f),
            Self::State { file, source } => {
                write!(f, "the state in {} cannot be read: {source}", file.display())
            }
            Self::StateMissing { file } => write!(
                f,
                "{} does not reach the beginning of the log: restore the right file or, if all \
                 other nodes are running, start this one with an empty directory and \
                 Settings::rejoins",
                file.display()
            ),
            Self::StateWithoutLog { dir } => write!(
                f,
                "the state's database has data, but {} has no log: use the right directory, or \
                 remove the database and set Settings::rejoins",
                dir.display()
            ),
            Self::RestoredDifferently { dir } => write!(
                f,
                "{} was restored from a backup, but the other members already run without that \
                 backup. To use it, stop them, and restore it on each into an empty directory, \
                 which discards their commands. To keep their state, remove this directory",
                dir.display()
            ),
            Self::Rejoin(error) => error.fmt(f),
            Self::Superseded { marker } => write!(
                f,
                "this data directory conflicts with a second cluster with the same id, or a leader \
                 has contradicted it ({} marks it). Either history may be the original: back up \
                 both and compare them. Then keep this one with raft_node::resolve, or move it \
                 away and set Settings::rejoins",
                marker.display()
            ),
            Self::Undecided(why) => write!(f, "this empty node has not started: {why}"),
            Self::Core(error) => error.fmt(f),
            Self::Network(error) => error.fmt(f),
            Self::Io(error) => write!(f, "a system call failed during startup: {error}"),
        }
    }
}

// Not derived: `thiserror` would return each field `source` as a cause, which the message includes.
impl std::error::Error for StartError {}

impl From<OpenLogError> for StartError {
    fn from(error: OpenLogError) -> Self {
        Self::Log(error)
    }
}

impl From<RejoinError> for StartError {
    fn from(error: RejoinError) -> Self {
        Self::Rejoin(error)
    }
}

impl From<BootError> for StartError {
    fn from(error: BootError) -> Self {
        Self::Core(error)
    }
}

impl From<raft_net_tcp::StartError> for StartError {
    fn from(error: raft_net_tcp::StartError) -> Self {
        Self::Network(error)
    }
}

impl From<io::Error> for StartError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
