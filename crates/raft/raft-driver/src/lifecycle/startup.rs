//! Restores a node from its log.

use raft_core::{Boot, ClusterConfig, HardState, NodeId, Position};
use raft_storage::{Damage, FileDisk, Log, OpenError, Options, Recovered, RepairError, Repaired};

/// An open log.
#[derive(Debug)]
pub struct OpenedLog {
    /// The log.
    pub log: Log<FileDisk>,
    /// The state recovered from it.
    pub recovered: Recovered,
    /// The repair that was made, if the log was corrupt.
    pub repaired: Option<Repaired>,
}

/// Opens the log. Repairs a corrupt log if the cluster has other members: they resend the lost
/// entries, and this node does not vote until it has them.
///
/// # Errors
///
/// If the log cannot be opened, or is corrupt and there is no other member.
pub fn open_log(
    disk: &FileDisk,
    options: &Options,
    has_peers: bool,
) -> Result<OpenedLog, OpenLogError> {
    let (log, recovered) = Log::open(disk.clone(), options)?;
    let Some(damage) = recovered.damage.clone() else {
        return Ok(OpenedLog { log, recovered, repaired: None });
    };
    if !has_peers {
        return Err(OpenLogError::Damaged(damage));
    }

    // A damaged log is read-only, and it holds the lock that the repair needs.
    drop(log);
    let repaired = raft_storage::repair(disk, options)?;
    let (log, recovered) = Log::open(disk.clone(), options)?;
    Ok(OpenedLog { log, recovered, repaired })
}

/// Returns the core's initial state, given a recovered log and a state machine that has applied
/// everything up to `applied` and has these members.
pub fn boot(recovered: &Recovered, members: ClusterConfig, applied: Position) -> Boot {
    let mut boot = recovered.boot(members, applied);

    // The node may have installed a snapshot right after the first message of a new leader, and
    // lost power before the log had the new term. It has not voted in that term, because a vote is
    // written to the log before it is sent.
    let HardState { term, .. } = boot.hard_state;
    if boot.applied.term > term {
        boot.hard_state = HardState { term: boot.applied.term, vote: None, ..boot.hard_state };
    }
    boot
}

/// Returns a seed for election timeouts that differs between nodes and between starts.
pub fn seed(node: NodeId) -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(node.get())
}

/// The reason why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenLogError {
    /// The log is corrupt, and there is no other member to recover the lost entries from.
    #[error(
        "{0}. Entries that this node acknowledged may be lost, and there is no other member to get \
         them from"
    )]
    Damaged(Damage),
    /// The log cannot be opened.
    #[error("{0}")]
    Open(OpenError),
    /// The log cannot be repaired.
    #[error("{0}")]
    Repair(RepairError),
}

impl From<OpenError> for OpenLogError {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}

impl From<RepairError> for OpenLogError {
    fn from(error: RepairError) -> Self {
        Self::Repair(error)
    }
}
