//! [`StartError`]: the reasons why a server does not start.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use addresses::Address;
use kv_store::StoreError;
use raft_core::BootError;
use raft_lifecycle::Reason;
use raft_net_tcp::StartError as NetworkError;
use raft_node::RejoinError;
use raft_storage::{Damage, OpenError, RepairError};

use crate::config::SettingsError;

/// The remedy for a missing or damaged file that the node needs.
const REPLACE: &str = "Nothing was changed. Put the right file back or, if all other nodes are \
                       running, move the data directory aside and start this node with --rejoin";

/// The reason why a server did not start.
///
/// The message includes the cause and the remedy, so there is no separate `source`.
#[derive(Debug)]
pub enum StartError {
    /// The options are invalid, or contradict each other.
    Flags(SettingsError),
    /// The port for clients cannot be opened.
    ClientPort {
        /// Its address, or its path.
        address: String,
        source: io::Error,
    },
    /// The port of `--metrics-bind` cannot be opened.
    MetricsPort {
        address: SocketAddr,
        source: io::Error,
    },
    /// A certificate of `--auto-tls` or `--secure` cannot be used, for this reason.
    Certificate(String),
    /// The log cannot be opened.
    Open(OpenError),
    /// The log is damaged, and no other voter has a copy.
    Damaged {
        damage: Damage,
        dir: String,
    },
    /// A recovery of the data directory was interrupted.
    UnfinishedRecovery {
        dir: String,
    },
    /// A restore into the data directory was interrupted.
    UnfinishedRestore {
        dir: String,
    },
    /// The damaged log could not be repaired.
    Repair(RepairError),
    /// The state cannot be opened.
    Store(StoreError),
    /// The state is damaged or missing, and the log no longer has the entries to create it again.
    StateLost {
        damage: StoreError,
        /// The log begins after this index.
        log_start: u64,
    },
    /// The directory has this state file, but no log.
    LogMissing {
        file: PathBuf,
    },
    /// With `--rejoin`, the node does not wait for this any longer.
    CannotRejoin(Reason),
    /// A member did not give its term to a node that rejoins.
    Rejoin(RejoinError),
    /// A member did not name the others to a node that rejoins.
    NoMemberList {
        contact: Address,
        why: String,
    },
    /// Another reason: a sentence with the remedy.
    Other(String),
    /// The members of the cluster in the state cannot be decoded.
    Members(String),
    /// Raft cannot be restored from the log and the state.
    Boot(BootError),
    /// The network for the other nodes cannot be started.
    Network(NetworkError),
    Io(io::Error),
}

impl StartError {
    /// Returns true if the cause is another node, which may respond at the next attempt.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::Rejoin(_) | Self::NoMemberList { .. })
    }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}

impl From<RepairError> for StartError {
    fn from(error: RepairError) -> Self {
        Self::Repair(error)
    }
}

impl From<StoreError> for StartError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<BootError> for StartError {
    fn from(error: BootError) -> Self {
        Self::Boot(error)
    }
}

impl From<NetworkError> for StartError {
    fn from(error: NetworkError) -> Self {
        Self::Network(error)
    }
}

impl From<String> for StartError {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl From<io::Error> for StartError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClientPort { address, source } if source.kind() == io::ErrorKind::AddrInUse => {
                write!(
                    f,
                    "cannot listen for clients on {address}: the address is already in use; stop \
                     the process that uses it, or choose another --client-bind or \
                     --client-port-offset"
                )
            }
            Self::ClientPort { address, source } => write!(
                f,
                "cannot listen for clients on {address}: {source}; choose another --client-bind"
            ),
            Self::MetricsPort { address, source } => write!(
                f,
                "cannot listen for probes on {address}: {source}; choose another --metrics-bind"
            ),

            Self::Flags(error) => error.fmt(f),
            Self::Certificate(why) | Self::Other(why) => f.write_str(why),

            Self::Open(OpenError::DamagedMeta { file, rule }) => write!(
                f,
                "{file} is damaged ({rule}), so the owner of this log is unknown. {REPLACE}"
            ),
            Self::Open(OpenError::MissingMeta { file }) => write!(
                f,
                "{file} is missing, so the owner of the log next to it is unknown. {REPLACE}"
            ),
            Self::Open(OpenError::OtherCluster { directory, founded_as, cluster }) => write!(
                f,
                "{directory} belongs to the cluster founded as '{founded_as}', not to '{cluster}': \
                 use the same IDs in --cluster, with the current addresses, or give this node its \
                 own directory"
            ),
            Self::Open(error) => error.fmt(f),
            Self::Damaged { damage, dir } => write!(
                f,
                "{damage}. Writes that this node acknowledged may be lost, and the cluster has no \
                 other voter to get them from, so the node cannot start. No data was removed. \
                 Examine the log with 'kv-server log inspect {dir}'. Then restore a backup, or \
                 keep what precedes the damage with 'kv-server recover --data-dir {dir}'"
            ),

            Self::UnfinishedRecovery { dir } => write!(
                f,
                "the recovery of {dir} was interrupted, so the node cannot start: finish it with \
                 'kv-server recover --data-dir {dir}'"
            ),
            Self::UnfinishedRestore { dir } => write!(
                f,
                "the restore into {dir} was interrupted, so the node cannot start: remove the \
                 directory and run 'kv-server restore' again"
            ),
            Self::Repair(RepairError::HardStateLost { damage, file }) => write!(
                f,
                "{damage}; and {file} is missing or damaged too, so this node no longer knows \
                 whom it voted for. {REPLACE}"
            ),
            Self::Repair(error) => error.fmt(f),

            Self::Store(error) if error.is_damage() => write!(f, "{error}. {REPLACE}"),
            Self::Store(error) => error.fmt(f),
            Self::StateLost { damage, log_start } => write!(
                f,
                "{damage}. The log, which begins after index {log_start}, cannot rebuild the \
                 state, and no other member has a copy. No data was removed. Put the right file \
                 back, or restore a backup. As a last resort, 'kv-server recover --skip-damaged' \
                 saves what is intact, and lists what is lost"
            ),
            Self::LogMissing { file } => write!(
                f,
                "{} is missing, so {} is a state without a log. {REPLACE}",
                file.with_file_name(raft_storage::META_FILE).display(),
                file.display()
            ),

            Self::CannotRejoin(reason) => {
                let remedy = match reason {
                    Reason::Alone => {
                        "restore a backup, or start an empty node without --rejoin. If other nodes \
                         have joined since, add --join with the address of one of them"
                    }
                    Reason::OtherCluster { .. } => "correct --cluster and --cluster-id",
                    Reason::NoMember { .. } => "it can only join with a new ID, with --join",
                    Reason::InUse { .. } => "stop that process, or give this node its own ID",
                    Reason::NoLeaderWithout => "put its volume back, or recover another node",
                    _ => "start the others first, then try again",
                };
                write!(f, "--rejoin has failed: {reason}: {remedy}")
            }
            Self::Rejoin(error) => write!(f, "this node cannot rejoin yet: {error}"),
            Self::NoMemberList { contact, why } => {
                write!(f, "this node cannot rejoin yet: {contact} did not list the members: {why}")
            }

            Self::Members(why) => {
                write!(f, "{why}; move all files state.* aside, or use the release that wrote it")
            }
            Self::Boot(error) => error.fmt(f),
            Self::Network(NetworkError::PeersOfAnother { file }) => write_other_log(f, file),
            Self::Network(error) => error.fmt(f),
            Self::Io(error) => write!(f, "the node cannot start: {error}"),
        }
    }
}

/// Writes the error for a log that is not the one with which this node connected to its peers.
fn write_other_log(f: &mut fmt::Formatter<'_>, file: &Path) -> fmt::Result {
    write!(
        f,
        "{} belongs to a different log than the one next to it: entries that this node \
         acknowledged may be missing. Put the original log files back or, if all other nodes are \
         running, move the data directory aside and start this node with --rejoin",
        file.display()
    )
}

impl std::error::Error for StartError {}
