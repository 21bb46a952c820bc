//! Answers without a result: refusals, redirects to the leader, timeouts, and the status of the
//! node.

use std::time::Duration;

use kv_gateway::{RaftReport, Report};
use kv_proto::{DiskState, Error, NodeStatus, Outcome, Part, Role, StatusReply};
use raft_core::{NodeId, Rejection, RoleKind};
use raft_node::{RequestError, replica};

use super::MemberAddresses;

/// Returns the answer of node `own` to a request that has failed.
pub(super) fn explain(own: NodeId, addresses: &MemberAddresses, why: RequestError) -> Error {
    match why {
        RequestError::Rejected(why) => rejected(addresses, why),
        RequestError::Elsewhere(leader) => not_leader(addresses, leader),
        RequestError::Busy => Error::Busy,
        RequestError::NoSpace => Error::NoSpace { node: own.get() },
        RequestError::ShuttingDown => Error::ShuttingDown,
        RequestError::Overwritten => Error::Overwritten,
        RequestError::LeadershipLost => Error::LeadershipLost,
        RequestError::TimedOut { waited, may_be_applied } => {
            let outcome = if may_be_applied { Outcome::Unknown } else { Outcome::NotApplied };
            timed_out(waited, outcome)
        }
        other => Error::Internal { reason: format!("the request has failed: {other:?}") },
    }
}

/// Returns the answer to a read that has failed after consensus: it has timed out.
pub fn read_error(why: &RequestError) -> Error {
    let waited = match why {
        RequestError::TimedOut { waited, .. } => *waited,
        _ => Duration::ZERO,
    };
    timed_out(waited, Outcome::NotApplied)
}

/// Returns the answer to a request that the core has refused.
fn rejected(addresses: &MemberAddresses, why: Rejection) -> Error {
    match why {
        // The client should try again: another node will probably lead soon.
        Rejection::NotLeader { leader: None }
        | Rejection::TransferUnderWay { .. }
        | Rejection::Leaving => Error::NoLeader,
        Rejection::NotLeader { leader: Some(leader) } => not_leader(addresses, leader),
        Rejection::Busy => Error::Busy,
        Rejection::ChangeUnderWay
        | Rejection::NotReady
        | Rejection::NotCaughtUp { .. }
        | Rejection::NoVoters
        | Rejection::NoChange => Error::Internal {
            reason: "a change of the members was refused that no client can ask for".to_owned(),
        },
        // These two answer a transfer of leadership.
        Rejection::TransferFailed { .. } => Error::InvalidOptions {
            reason: "that node did not take over, because it is down or behind, or its disk is \
                     full or was recently slow: see 'kv-cli status'"
                .to_owned(),
        },
        Rejection::UnknownMember { node } => Error::InvalidOptions {
            reason: format!("node {} has no vote, so it cannot lead", node.get()),
        },
        Rejection::TooLarge { size_bytes, limit_bytes } => Error::TooLarge {
            part: Part::Request,
            size_bytes: size_bytes as u64,
            limit_bytes: limit_bytes as u64,
        },
    }
}

/// Redirects a client to the leader.
fn not_leader(addresses: &MemberAddresses, leader: NodeId) -> Error {
    let client_address = addresses.client_address(leader.get());
    Error::NotLeader { leader: leader.get(), client_address }
}

/// Returns the answer to a request that has timed out.
fn timed_out(waited: Duration, outcome: Outcome) -> Error {
    let waited_millis = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
    Error::Timeout { waited_millis, outcome }
}

/// Returns the replica's part of the status. The apply thread adds the rest.
pub(super) fn status(status: &replica::NodeStatus, addresses: &MemberAddresses) -> StatusReply {
    let raft = &status.raft;
    let disk = match status.disk {
        replica::DiskState::Full => DiskState::Full,
        replica::DiskState::Slow => DiskState::Slow,
        _ => DiskState::Fine,
    };
    let node = NodeStatus {
        member: addresses.member(raft.id.get()),
        role: match raft.role {
            RoleKind::Follower => Role::Follower,
            RoleKind::PreCandidate | RoleKind::Candidate => Role::Candidate,
            RoleKind::Leader => Role::Leader,
        },
        term: raft.term.get(),
        leader: raft.leader.map(NodeId::get),
        commit_index: raft.commit.get(),
        applied_index: 0,
        last_index: raft.last.index.get(),
        state_digest: 0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk,
        sending: Vec::new(),
    };
    StatusReply { node, members: addresses.members() }
}

/// Adds the replica's part to the numbers of the node. The apply thread adds the rest.
pub(super) fn report(status: &replica::NodeStatus, is_corrupt: bool, report: &mut Report) {
    let (raft, counters) = (&status.raft, &status.counters);
    report.raft = RaftReport {
        is_leader: raft.role == RoleKind::Leader,
        is_learner: !raft.cluster.voters.contains(&raft.id),
        leader: raft.leader.map(NodeId::get),
        term: raft.term.get(),
        last_index: raft.last.index.get(),
        commit_index: raft.commit.get(),
        applied_index: 0,
        pending_proposals: raft.pending_proposals as u64,
        failed_proposals: counters.overwritten + counters.unknown,
        leader_changes: counters.leader_changes,
        elections: counters.campaigns,
        elections_won: counters.elections_won,
        quorums_lost: counters.quorums_lost,
        dropped_messages: raft.dropped_messages,
    };
    report.store.is_disk_full = status.disk == replica::DiskState::Full;
    report.store.is_corrupt = is_corrupt;
    report.log.written_bytes = counters.entry_bytes_written;
    for peer in &mut report.peers {
        peer.is_learner = raft.cluster.learners.contains(&NodeId::new(peer.id));
        let known = raft.peers.iter().find(|known| known.id.get() == peer.id);
        peer.lag_entries =
            known.map(|known| raft.last.index.get().saturating_sub(known.matched.get()));
    }
}
