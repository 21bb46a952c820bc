//! Responses without a result: rejections, redirects to the leader, timeouts, and the status of the
//! node.

use std::time::Duration;

use kv_proto::{DiskState, NodeStatus, Outcome, Part, Role, RpcError, StatusReply};
use raft_core::{NodeId, Rejection, RoleKind};
use raft_driver::{RequestError, replica};

use super::MemberAddresses;

/// Returns the response of node `own` to a request that has failed.
pub(super) fn explain(own: NodeId, addresses: &MemberAddresses, why: RequestError) -> RpcError {
    match why {
        RequestError::Rejected(why) => rejected(addresses, why),
        RequestError::Elsewhere(leader) => not_leader(addresses, leader),
        RequestError::Busy => RpcError::Busy,
        RequestError::NoSpace => RpcError::NoSpace { node: own.get() },
        RequestError::PeerHasNoSpace(peer) => RpcError::NoSpace { node: peer.get() },
        RequestError::ShuttingDown => RpcError::ShuttingDown,
        RequestError::Overwritten => RpcError::Overwritten,
        RequestError::LeadershipLost => RpcError::LeadershipLost,
        RequestError::TimedOut { waited, may_be_applied } => {
            let outcome = if may_be_applied { Outcome::Unknown } else { Outcome::NotApplied };
            timed_out(waited, outcome)
        }
        other => RpcError::Internal { reason: format!("the request failed: {other:?}") },
    }
}

/// Returns the response to a read that has failed after consensus: it has timed out.
pub fn read_error(why: &RequestError) -> RpcError {
    let waited = match why {
        RequestError::TimedOut { waited, .. } => *waited,
        _ => Duration::ZERO,
    };
    timed_out(waited, Outcome::NotApplied)
}

/// Returns the response to a request that the core has rejected.
fn rejected(addresses: &MemberAddresses, why: Rejection) -> RpcError {
    match why {
        // The client should try again: another node will probably lead soon.
        Rejection::NotLeader { leader: None }
        | Rejection::TransferUnderWay { .. }
        | Rejection::Leaving => RpcError::NoLeader,
        Rejection::NotLeader { leader: Some(leader) } => not_leader(addresses, leader),
        Rejection::Busy => RpcError::Busy,
        Rejection::ChangeUnderWay
        | Rejection::NotReady
        | Rejection::NotCaughtUp { .. }
        | Rejection::NoVoters
        | Rejection::NoChange => {
            RpcError::Internal { reason: "an internal membership change was rejected".to_owned() }
        }
        // Only a leadership transfer gets the next two rejections.
        Rejection::TransferFailed { .. } => RpcError::invalid(
            "the target did not take over: it is down or lagging, runs with --never-lead, or its \
             disk is full or was recently slow; see 'kv-cli status'",
        ),
        Rejection::UnknownMember { node } => {
            RpcError::invalid(format!("node {} is not a voter, so it cannot lead", node.get()))
        }
        Rejection::TooLarge { size_bytes, limit_bytes } => RpcError::TooLarge {
            part: Part::Request,
            size_bytes: size_bytes as u64,
            limit_bytes: limit_bytes as u64,
        },
    }
}

fn not_leader(addresses: &MemberAddresses, leader: NodeId) -> RpcError {
    let client_address = addresses.client_address(leader.get());
    RpcError::NotLeader { leader: leader.get(), client_address }
}

fn timed_out(waited: Duration, outcome: Outcome) -> RpcError {
    let waited_millis = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
    RpcError::Timeout { waited_millis, outcome }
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
        version: crate::VERSION.to_owned(),
        disk,
        sending: Vec::new(),
    };
    StatusReply { node, members: addresses.members() }
}
