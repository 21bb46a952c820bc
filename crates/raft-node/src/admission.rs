//! [`Admission`]: decides whether a node continues when peers refuse its data directory.
//!
//! A peer refuses a directory if this node connected with another one before. Then this node may
//! have lost entries and votes that it acknowledged with that one, and must not take part. But the
//! peer can be wrong: its own directory may be old, or belong to another restore of the same
//! backup. So a majority decides, and one peer alone cannot stop a node that the others know.
//!
//! Rules for a refused node whose directory has history; the first that matches applies:
//! 1. If the members that have not refused it, itself included, are no majority, it stops at once.
//! 2. If a majority, including the node itself, accepts it, the node continues.
//! 3. Otherwise the peers have [`GRACE`] to accept it, because they may be starting as well.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raft_core::NodeId;

/// How long a refused node waits for a majority to accept it.
pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// The peers' answers about this node's data directory. A refused node connects again and again, so
/// a lasting refusal is reported repeatedly.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    accepted_by: BTreeSet<NodeId>,
    refused_by: BTreeSet<NodeId>,
    refused_since: Option<Instant>,
    /// The nodes for which this one is no member.
    unknown_to: BTreeSet<NodeId>,
}

/// The decision about a refused node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A majority accepts it.
    Continue,
    /// A majority may still accept it.
    Wait,
    /// It may have lost acknowledged entries or votes.
    Stop,
}

impl Admission {
    /// Notes that a peer has accepted the node.
    pub(crate) fn accepted(&mut self, peer: NodeId) {
        self.accepted_by.insert(peer);
        self.refused_by.remove(&peer);
        if self.refused_by.is_empty() {
            self.refused_since = None;
        }
        // A new member is not known everywhere at once; a removed one is known nowhere.
        self.unknown_to.clear();
    }

    /// Notes that this node is no member for a peer. Returns true if that is news from a majority:
    /// then it [was removed](Self::is_removed), unless one of them accepts it within [`GRACE`].
    pub(crate) fn unknown(&mut self, peer: NodeId, members: usize) -> bool {
        let was_majority = self.is_removed(members);
        self.unknown_to.insert(peer);
        !was_majority && self.is_removed(members)
    }

    /// Returns true if this node is no member for a majority of the others.
    pub(crate) fn is_removed(&self, members: usize) -> bool {
        2 * self.unknown_to.len() > members - 1
    }

    /// Notes that a peer has refused the data directory, and returns the decision. There are this
    /// many `members`, including this node.
    pub(crate) fn refused(&mut self, peer: NodeId, members: usize, now: Instant) -> Verdict {
        self.accepted_by.remove(&peer);
        self.refused_by.insert(peer);
        let since = *self.refused_since.get_or_insert(now);
        let majority = members / 2 + 1;
        if members.saturating_sub(self.refused_by.len()) < majority {
            Verdict::Stop
        } else if 1 + self.accepted_by.len() >= majority {
            Verdict::Continue
        } else if now.saturating_duration_since(since) < GRACE {
            Verdict::Wait
        } else {
            Verdict::Stop
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn peer(id: u64) -> NodeId {
        NodeId::new(id)
    }

    #[test]
    fn one_peer_does_not_stop_a_node_that_a_majority_knows() {
        let (mut node, start) = (Admission::default(), Instant::now());
        node.accepted(peer(3));
        for later in [SECOND, 100 * GRACE] {
            assert_eq!(node.refused(peer(2), 3, start + later), Verdict::Continue);
        }
    }

    #[test]
    fn a_node_stops_as_soon_as_no_majority_can_know_it() {
        let (mut node, start) = (Admission::default(), Instant::now());
        assert_eq!(node.refused(peer(2), 5, start), Verdict::Wait);
        assert_eq!(node.refused(peer(2), 5, start), Verdict::Wait, "the same one again");
        assert_eq!(node.refused(peer(3), 5, start), Verdict::Wait);
        assert_eq!(node.refused(peer(4), 5, start), Verdict::Stop);
        assert_eq!(Admission::default().refused(peer(2), 2, start), Verdict::Stop);
    }

    #[test]
    fn the_others_have_a_while_to_accept_it() {
        let (mut node, start) = (Admission::default(), Instant::now());
        assert_eq!(node.refused(peer(2), 3, start), Verdict::Wait);
        assert_eq!(node.refused(peer(2), 3, start + SECOND), Verdict::Wait);
        assert_eq!(node.refused(peer(2), 3, start + GRACE), Verdict::Stop);
        node.accepted(peer(3));
        assert_eq!(node.refused(peer(2), 3, start + GRACE), Verdict::Continue);
    }

    #[test]
    fn the_last_answer_of_a_peer_counts() {
        let (mut node, start) = (Admission::default(), Instant::now());
        assert_eq!(node.refused(peer(2), 3, start), Verdict::Wait);
        node.accepted(peer(2));
        assert_eq!(node.refused(peer(3), 3, start + 2 * GRACE), Verdict::Continue);
        // A peer that had accepted the node now refuses it.
        assert_eq!(node.refused(peer(2), 3, start + 2 * GRACE), Verdict::Stop);
    }

    #[test]
    fn a_node_that_most_peers_do_not_know_was_removed() {
        let mut node = Admission::default();
        assert!(!node.unknown(peer(2), 3), "one of two says so");
        assert!(!node.unknown(peer(2), 3), "the same one");
        assert!(node.unknown(peer(3), 3));
        assert!(!node.unknown(peer(3), 3), "it is no news");
        assert!(node.is_removed(3));
        node.accepted(peer(3));
        assert!(!node.is_removed(3), "one of them knows it again");
    }
}
