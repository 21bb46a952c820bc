//! Which votes elect a leader.
//!
//! A quorum of granted votes does. A vote that a recovering node has only reserved vouches for no
//! log, so it counts only where the granted votes prove that the candidate is missing nothing
//! (`docs/internals/design/recovery.md`, "Recovery with two voters"). In every configuration that
//! may be in force:
//!
//! 1. each set of voters has at most two members, and one of them has granted its vote;
//! 2. every learner has granted its vote.
//!
//! These rules do not replace Leader Completeness, which is checked for every leader.

use raft_core::{ClusterConfig, NodeId};

use super::is_quorum;

/// What a node has told the candidate that it voted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Vote {
    /// The node votes for no other node in this term.
    Reserved,
    /// The candidate's log is also at least as up to date as its own.
    Granted,
}

/// Whether these votes elect a candidate whose latest configuration is `latest`. `in_force` has
/// all of its configurations from the last committed one on.
pub(super) fn is_elected<'a>(
    latest: &ClusterConfig,
    mut in_force: impl Iterator<Item = &'a ClusterConfig>,
    vote_of: impl Fn(NodeId) -> Option<Vote>,
) -> bool {
    let has_granted = |id: &NodeId| vote_of(*id) == Some(Vote::Granted);
    let counts_reserved = |cluster: &ClusterConfig| {
        let mut halves = std::iter::once(&cluster.voters).chain(&cluster.outgoing);
        halves.all(|voters| voters.len() <= 2 && voters.iter().any(has_granted))
            && cluster.learners.iter().all(has_granted)
    };
    is_quorum(latest, |id| has_granted(&id))
        || is_quorum(latest, |id| vote_of(id).is_some()) && in_force.all(counts_reserved)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(ids: &[u64]) -> ClusterConfig {
        ClusterConfig::of_voters(ids.iter().copied().map(NodeId::new))
    }

    /// The last of `in_force` is the latest configuration.
    fn elects(in_force: &[ClusterConfig], granted: &[u64], reserved: &[u64]) -> bool {
        let vote_of = |id: NodeId| {
            let granted = granted.contains(&id.get()).then_some(Vote::Granted);
            granted.or(reserved.contains(&id.get()).then_some(Vote::Reserved))
        };
        is_elected(in_force.last().unwrap(), in_force.iter(), vote_of)
    }

    #[test]
    fn a_reserved_vote_counts_beside_the_granted_one_of_the_only_other_voter() {
        let two = [voters(&[1, 2])];
        assert!(elects(&two, &[1], &[2]));
        assert!(!elects(&two, &[1], &[]));
        assert!(!elects(&two, &[], &[1, 2]));
    }

    #[test]
    fn a_reserved_vote_needs_the_granted_votes_of_all_learners() {
        let cluster = [ClusterConfig { learners: voters(&[3, 4]).voters, ..voters(&[1, 2]) }];
        assert!(elects(&cluster, &[1, 3, 4], &[2]));
        assert!(!elects(&cluster, &[1, 3], &[2]));
        assert!(!elects(&cluster, &[1, 3], &[2, 4]));
        assert!(elects(&cluster, &[1, 2], &[]));
    }

    #[test]
    fn a_reserved_vote_does_not_count_while_three_voters_may_be_in_force() {
        let two = voters(&[1, 2]);
        let three = voters(&[1, 2, 3]);
        let joint = ClusterConfig { outgoing: Some(three.voters.clone()), ..two.clone() };
        assert!(!elects(std::slice::from_ref(&three), &[1], &[2]));
        assert!(!elects(&[joint], &[1], &[2]));
        assert!(!elects(&[three, two], &[1], &[2]));
    }
}
