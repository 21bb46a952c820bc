//! [`Rejections`]: decides whether a node with history continues when peers reject it.
//!
//! A peer can be wrong: its own directory may be old. So a majority decides. Neither one peer nor
//! the silence of the rest stops a node, which can do no harm until a majority accepts it.

use std::collections::BTreeSet;

use raft_core::NodeId;

/// The latest response of each peer. A rejected node connects again and again, so a lasting
/// rejection is reported repeatedly.
#[derive(Debug, Default)]
pub struct Rejections {
    accepted_by: BTreeSet<NodeId>,
    /// The peers that know this node with another data directory.
    replaced_for: BTreeSet<NodeId>,
    /// The peers for which this node is no member.
    unknown_to: BTreeSet<NodeId>,
}

/// The decision about a node that a peer knows with another data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A majority accepts it.
    Continue,
    /// A majority may still accept it.
    Wait,
    /// No majority can accept it. It may have lost acknowledged entries or votes.
    Stop,
}

impl Rejections {
    /// Notes that a peer has accepted the node.
    pub fn accepted(&mut self, peer: NodeId) {
        self.accepted_by.insert(peer);
        self.replaced_for.remove(&peer);
        // A new member is not known everywhere immediately; a removed one is known nowhere.
        self.unknown_to.clear();
    }

    /// Notes that this node is no member for a peer. Returns true if that is news from a majority:
    /// then it [was removed](Self::is_removed), unless one of them accepts it soon.
    pub fn unknown(&mut self, peer: NodeId, members: usize) -> bool {
        let was_majority = self.is_removed(members);
        self.unknown_to.insert(peer);
        !was_majority && self.is_removed(members)
    }

    /// Returns true if this node is no member for a majority of the others.
    pub fn is_removed(&self, members: usize) -> bool {
        2 * self.unknown_to.len() > members - 1
    }

    /// Notes that a peer knows another data directory, and returns the decision. There are this
    /// many `members`, including this node.
    pub fn replaced(&mut self, peer: NodeId, members: usize) -> Verdict {
        self.accepted_by.remove(&peer);
        self.replaced_for.insert(peer);

        let majority = members / 2 + 1;
        if members.saturating_sub(self.replaced_for.len()) < majority {
            Verdict::Stop
        } else if 1 + self.accepted_by.len() >= majority {
            Verdict::Continue
        } else {
            Verdict::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64) -> NodeId {
        NodeId::new(id)
    }

    #[test]
    fn a_node_stops_only_when_no_majority_can_know_it() {
        let mut node = Rejections::default();
        assert_eq!(node.replaced(peer(2), 5), Verdict::Wait);
        assert_eq!(node.replaced(peer(2), 5), Verdict::Wait, "the same one again");
        assert_eq!(node.replaced(peer(3), 5), Verdict::Wait);
        assert_eq!(node.replaced(peer(4), 5), Verdict::Stop);
        assert_eq!(Rejections::default().replaced(peer(2), 2), Verdict::Stop);
    }

    #[test]
    fn the_last_response_of_a_peer_counts() {
        let mut node = Rejections::default();
        assert_eq!(node.replaced(peer(2), 3), Verdict::Wait);
        node.accepted(peer(2));
        assert_eq!(node.replaced(peer(3), 3), Verdict::Continue);
        assert_eq!(node.replaced(peer(2), 3), Verdict::Stop);
    }

    #[test]
    fn a_node_that_most_peers_do_not_know_was_removed() {
        let mut node = Rejections::default();
        assert!(!node.unknown(peer(2), 3), "one of two says so");
        assert!(!node.unknown(peer(2), 3), "the same one");
        assert!(node.unknown(peer(3), 3));
        assert!(!node.unknown(peer(3), 3), "it is no news");
        assert!(node.is_removed(3));
        node.accepted(peer(3));
        assert!(!node.is_removed(3), "one of them knows it again");
    }
}
