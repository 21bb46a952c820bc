//! [`StartError`]: the reasons why a server does not start.

use std::fmt::{self, Display};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use addresses::Address;
use kv_store::StoreError;
use raft_core::BootError;
use raft_driver::lifecycle::RejoinError;
use raft_lifecycle::Reason;
use raft_net_tcp::{RefusalCode, StartError as NetworkError};
use raft_storage::{Damage, OpenError, RepairError};

use crate::config::SettingsError;

/// The remedy for a missing or damaged file that the node needs.
const REPLACE: &str = "Nothing was changed. Put the right file back or, if all other nodes are \
                       running, move the data directory aside and start this node with --rejoin";

/// The reason why a server did not start.
///
/// The message includes the cause and the remedy, so there is no separate `source`.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The options are invalid, or contradict each other.
    #[error("{0}")]
    Flags(SettingsError),
    /// The port for clients cannot be opened.
    #[error(fmt = write_client_port)]
    ClientPort {
        /// Its address, or its path.
        address: String,
        cause: io::Error,
    },
    /// The port of `--metrics-bind` cannot be opened.
    #[error("cannot listen for probes on {address}: {cause}; choose another --metrics-bind")]
    MetricsPort { address: SocketAddr, cause: io::Error },
    /// A certificate of `--auto-tls` or `--secure` cannot be used, for this reason.
    #[error("{0}")]
    Certificate(String),
    /// The log cannot be opened.
    #[error(fmt = write_open)]
    Open(OpenError),
    /// The log is damaged, and no other voter has a copy.
    #[error(
        "{damage}. Writes that this node acknowledged may be lost, and the cluster has no \
         other voter to get them from, so the node cannot start. No data was removed. \
         Examine the log with 'kv-server log inspect {word}'. Then restore a backup, or \
         keep what precedes the damage with 'kv-server recover --data-dir {word}'",
        word = flags::shell_path(.dir)
    )]
    Damaged { damage: Damage, dir: String },
    /// A recovery of the data directory was interrupted.
    #[error(
        "the recovery of {dir} was interrupted, so the node cannot start: finish it with \
         'kv-server recover --data-dir {word}'",
        word = flags::shell_path(.dir)
    )]
    UnfinishedRecovery { dir: String },
    /// A restore into the data directory was interrupted.
    #[error(
        "the restore into {dir} was interrupted, so the node cannot start: remove the \
         directory and run 'kv-server restore' again"
    )]
    UnfinishedRestore { dir: String },
    /// The damaged log could not be repaired.
    #[error(fmt = write_repair)]
    Repair(RepairError),
    /// The state cannot be opened.
    #[error(fmt = write_store)]
    Store(StoreError),
    /// The state is damaged or missing, and the log no longer has the entries to create it again.
    #[error(
        "{damage}. The log, which begins after index {log_start}, cannot rebuild the \
         state, and no other member has a copy. No data was removed. Put the right file \
         back, or restore a backup. As a last resort, 'kv-server recover --skip-damaged' \
         saves what is intact, and lists what is lost"
    )]
    StateLost {
        damage: StoreError,
        /// The log begins after this index.
        log_start: u64,
    },
    /// The directory has this state file, but no log.
    #[error(
        "{} is missing, so {} is a state without a log. {REPLACE}",
        .file.with_file_name(raft_storage::META_FILE).display(),
        .file.display()
    )]
    LogMissing { file: PathBuf },
    /// With `--rejoin`, the node does not wait for this any longer.
    #[error("--rejoin has failed: {0}: {remedy}", remedy = rejoin_remedy(.0))]
    CannotRejoin(Reason),
    /// A member did not give its term to a node that rejoins.
    #[error("this node cannot rejoin yet: {0}")]
    Rejoin(RejoinError),
    /// A member did not name the others to a node that rejoins.
    #[error("this node cannot rejoin yet: {contact} did not list the members: {why}")]
    NoMemberList { contact: Address, why: String },
    /// Another reason: a sentence with the remedy.
    #[error("{0}")]
    Other(String),
    /// The members of the cluster in the state cannot be decoded.
    #[error("{0}; move all files state.* aside, or use the release that wrote it")]
    Members(String),
    /// Raft cannot be restored from the log and the state.
    #[error("{0}")]
    Boot(BootError),
    /// The network for the other nodes cannot be started.
    #[error(fmt = write_network)]
    Network(NetworkError),
    #[error("the node cannot start: {0}")]
    Io(io::Error),
}

impl StartError {
    /// Returns true if the cause is another node, which may respond at the next attempt.
    pub(super) fn is_temporary(&self) -> bool {
        match self {
            Self::Rejoin(RejoinError::Refused { refusal, .. }) => {
                refusal.code != RefusalCode::Certificate
            }
            Self::Rejoin(_) | Self::NoMemberList { .. } => true,
            _ => false,
        }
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

fn write_client_port(address: &str, cause: &io::Error, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if cause.kind() == io::ErrorKind::AddrInUse {
        write!(
            f,
            "cannot listen for clients on {address}: the address is already in use; stop \
             the process that uses it, or choose another --client-bind or \
             --client-port-offset"
        )
    } else {
        write!(f, "cannot listen for clients on {address}: {cause}; choose another --client-bind")
    }
}

fn write_open(error: &OpenError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match error {
        OpenError::DamagedMeta { file, rule } => {
            write!(f, "{file} is damaged ({rule}), so the owner of this log is unknown. {REPLACE}")
        }
        OpenError::MissingMeta { file } => {
            write!(f, "{file} is missing, so the owner of the log next to it is unknown. {REPLACE}")
        }
        OpenError::OtherCluster { directory, founded_as, cluster } => write!(
            f,
            "{directory} belongs to the cluster founded as '{founded_as}', not to '{cluster}': \
             use the same IDs in --cluster, with the current addresses, or give this node its \
             own directory"
        ),
        error => error.fmt(f),
    }
}

fn write_repair(error: &RepairError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match error {
        RepairError::HardStateLost { damage, file } => write!(
            f,
            "{damage}; and {file} is missing or damaged too, so this node no longer knows \
             whom it voted for. {REPLACE}"
        ),
        RepairError::Open(_) => error.fmt(f),
    }
}

fn write_store(error: &StoreError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if error.is_damage() { write!(f, "{error}. {REPLACE}") } else { error.fmt(f) }
}

fn write_network(error: &NetworkError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match error {
        NetworkError::PeersOfAnother { file } => write_other_log(f, file),
        error => error.fmt(f),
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

fn rejoin_remedy(reason: &Reason) -> &'static str {
    match reason {
        Reason::Alone => {
            "restore a backup, or start an empty node without --rejoin. If other nodes \
             have joined since, add --join with the address of one of them"
        }
        Reason::OtherCluster { .. } => "correct --cluster and --cluster-id",
        Reason::NoMember { .. } => "it can only join with a new ID, with --join",
        Reason::InUse { .. } => "stop that process, or give this node its own ID",
        Reason::NoLeaderWithout => "put its volume back, or recover another node",
        _ => "start the others first, then try again",
    }
}
