//! The texts of log messages.

use std::collections::BTreeSet;

use raft_core::{Event, NodeId, RoleChange, RoleKind, VoteAnswer};

use crate::replica::ClusterVersion;

/// Describes a rollback: a sentence without its subject, the node.
pub(crate) const ROLLED_BACK: &str = "has lost log entries that it had acknowledged: its data \
    directory is an older copy, or its disk has lost synced writes. It may have lost a vote too";

/// Describes what a node waits for after a rollback: a sentence without its subject, the node.
pub(crate) fn awaited(members: &BTreeSet<NodeId>) -> String {
    if members.is_empty() {
        return "has the terms of the other members, and votes again once it has caught up".into();
    }
    let members: Vec<_> = members.iter().map(NodeId::to_string).collect();
    format!(
        "counts towards no quorum until it has a response from {}: start every member that is \
         down, or remove it if it is lost",
        members.join(", ")
    )
}

/// Returns a count of log entries, of this kind: "1 entry", "2 committed entries".
pub(crate) fn entries(count: usize, kind: &str) -> String {
    format!("{count} {kind}{}", if count == 1 { "entry" } else { "entries" })
}

/// Describes the feature level and the timeline of the cluster.
pub(crate) fn cluster(cluster: &ClusterVersion) -> String {
    let level = cluster.feature_level;
    let said = format!("the cluster now has feature level {level}");
    match cluster.timeline {
        Some(id) => format!("{said}, on timeline {id:016x}"),
        None => said,
    }
}

/// Describes a change of role: a sentence without its subject, the node.
pub(crate) fn role(change: &RoleChange, own: NodeId) -> String {
    let term = change.term;
    match (change.role, change.leader) {
        (RoleKind::Leader, _) => format!("is the leader in term {term}"),
        (RoleKind::Candidate, _) => format!("is a candidate in term {term}"),
        (RoleKind::PreCandidate, _) => format!("requests pre-votes in term {term}"),
        (RoleKind::Follower, Some(leader)) if leader != own => {
            format!("is following {leader} in term {term}")
        }
        (RoleKind::Follower, _) => format!("is waiting for a leader in term {term}"),
    }
}

/// Describes an event of the core: a sentence without its subject, the node.
pub(crate) fn event(event: &Event) -> String {
    match event {
        Event::ElectionTimeout { next_term } => {
            format!(
                "has not heard from a leader for an election timeout, and requests pre-votes for \
                 term {next_term}"
            )
        }
        Event::Campaign { term } => format!("campaigns in term {term}"),
        Event::VoteAsked { candidate, term, pre, answer } => {
            let vote = if *pre { "pre-vote" } else { "vote" };
            format!("was asked by {candidate} for its {vote} in term {term}: {}", reason(*answer))
        }
        Event::Elected { term } => format!("won the election of term {term}"),
        Event::QuorumLost { term } => {
            format!("lost contact with a majority; stepping down as leader of term {term}")
        }
        Event::AskedToLead { by } => {
            format!("was asked by {by} to take over as leader, and starts an election")
        }
        Event::DiskStalled { term } => {
            format!("has a stalled disk; stepping down as leader of term {term}")
        }
        Event::LeftOut { term } => {
            format!("is no longer a voter; stepping down as leader of term {term}")
        }
        Event::Truncated { from } => {
            format!("truncates its log from index {from}, because it conflicts with the leader's")
        }
        Event::Backtracked { peer, next } => {
            format!("finds that the log of {peer} diverges, and resends entries from index {next}")
        }
        Event::SnapshotNeeded { peer, next } => {
            format!("no longer has entry {next}, which {peer} needs, and sends a snapshot instead")
        }
        Event::SnapshotInstalled { at } => {
            format!("has replaced its log up to index {} with a snapshot", at.index)
        }
        Event::Recovered { last } => {
            format!(
                "has recovered its lost log entries up to index {}, and can vote again",
                last.index
            )
        }
        Event::MessageDropped { from, reason } => {
            format!("dropped an invalid message from {from}: {reason:?}")
        }
    }
}

fn reason(answer: VoteAnswer) -> &'static str {
    match answer {
        VoteAnswer::Granted => "yes",
        VoteAnswer::LogBehind => "no, the candidate's log is behind",
        VoteAnswer::AlreadyVoted => "no, it has voted for another candidate",
        VoteAnswer::LeaderAlive => "no, it is in contact with a leader",
        VoteAnswer::OldTerm => "no, the term is stale",
        VoteAnswer::Recovering => "no, its own log has lost entries and is still recovering them",
    }
}
