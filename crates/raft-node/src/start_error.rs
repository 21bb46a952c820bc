//! [`StartError`]: why a node does not start.

use std::fmt;
use std::io;
use std::path::PathBuf;

use raft_core::{BootError, NodeId};

use crate::rejoin::RejoinError;
use crate::startup::OpenLogError;

/// Why a node does not start.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// The node is not among the members.
    NoMember(NodeId),
    /// It cannot listen at its address.
    Listen {
        /// The address.
        address: String,
        /// The error of the system.
        source: io::Error,
    },
    /// The log cannot be used.
    Log(OpenLogError),
    /// The saved state cannot be read.
    State {
        /// Its file.
        file: PathBuf,
        /// What is wrong.
        source: io::Error,
    },
    /// There is no saved state up to the beginning of the log.
    StateMissing {
        /// Its file.
        file: PathBuf,
    },
    /// The node cannot return without its data directory.
    Rejoin(RejoinError),
    /// The node has founded a second cluster after it lost its data directory, and clients have
    /// written to that: see [`Superseded`](crate::Superseded).
    Superseded {
        /// The file that marks the directory.
        marker: PathBuf,
    },
    /// The core refuses the settings, or what the log holds.
    Core(BootError),
    /// The network cannot be started, or the system refuses a thread.
    Network(raft_net_tcp::StartError),
    /// Another system call has failed.
    Io(io::Error),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMember(id) => {
                write!(f, "{id} is not among the members: add it to them, with its address")
            }
            Self::Listen { address, source } => write!(f, "cannot listen at {address}: {source}"),
            Self::Log(error) => error.fmt(f),
            Self::State { file, source } => {
                write!(f, "the state in {} cannot be read: {source}", file.display())
            }
            Self::StateMissing { file } => write!(
                f,
                "{} does not hold the state up to the beginning of the log: put the right file \
                 back; or, if all other nodes run, let this node rejoin with an empty directory",
                file.display()
            ),
            Self::Rejoin(error) => error.fmt(f),
            Self::Superseded { marker } => write!(
                f,
                "this data directory belongs to a second founding of the cluster, and holds \
                 writes that the first one lacks: move it away to rejoin the first cluster; or \
                 stop that cluster for good, and remove {}",
                marker.display()
            ),
            Self::Core(error) => error.fmt(f),
            Self::Network(error) => error.fmt(f),
            Self::Io(error) => write!(f, "a system call failed at the start: {error}"),
        }
    }
}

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
