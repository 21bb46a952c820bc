//! Compares the states of the nodes of a cluster by their digests.
//!
//! A digest is a running hash of everything that a node has applied, and equal input keeps
//! different digests different. So two digests that differ at one index differ at all later ones,
//! and the last index at which both are known decides for each pair of nodes.
//!
//! Rules:
//! 1. The state of a node is corrupt (*outvoted* in the wire format) if a majority of all members,
//!    without this node, has the same other digest at some index. Two that agree are a majority of
//!    three.
//! 2. One other node is never enough, not even the leader: with two different states, nothing tells
//!    which one is correct.
//! 3. A node that does not respond does not count.
//! 4. A difference stays known until it is disproved: until this node is equal again to all nodes
//!    from which it differed, because a state was replaced.

use std::collections::BTreeMap;

use kv_proto::{Difference, DigestsReply, StateDigest};

/// The known digests of one node, by their indexes.
type Digests = BTreeMap<u64, u64>;

/// The result of comparing this node with the others once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    difference: Option<Difference>,
    /// The nodes with the same state as this one.
    equal: Vec<u64>,
}

impl Comparison {
    /// Returns the difference to remember: the `known` one until this result disproves it (rule 4),
    /// or the one that this comparison has found.
    pub fn after(self, known: Option<&Difference>) -> Option<Difference> {
        let stays = |known: &Difference| match &self.difference {
            None => !known.others.iter().all(|id| self.equal.contains(id)),
            // A corrupt node must not be cleared merely because fewer nodes have responded.
            Some(found) => known.is_outvoted && !found.is_outvoted,
        };
        known.filter(|known| stays(known)).cloned().or(self.difference)
    }
}

/// Compares the state of node `own` with that of the others, in a cluster of `members` nodes.
/// `replies` has the digests of each node that has responded, including `own`.
pub fn compare(own: u64, members: usize, replies: &BTreeMap<u64, DigestsReply>) -> Comparison {
    let Some(mine) = replies.get(&own).map(digests) else { return Comparison::default() };
    let others: BTreeMap<u64, Digests> =
        replies.iter().filter(|(id, _)| **id != own).map(|(id, it)| (*id, digests(it))).collect();

    let mut equal = Vec::new();
    let mut differing = Vec::new();
    let mut latest_difference = None;
    for (&id, theirs) in &others {
        let Some(index) = mine.keys().rfind(|index| theirs.contains_key(index)) else { continue };
        if mine[index] == theirs[index] {
            equal.push(id);
        } else {
            differing.push(id);
            latest_difference = latest_difference.max(Some(*index));
        }
    }

    let corrupt_at = last_outvoted_index(&mine, &others, members);
    let difference = latest_difference.map(|latest| Difference {
        index: corrupt_at.unwrap_or(latest),
        others: differing,
        is_outvoted: corrupt_at.is_some(),
    });
    Comparison { difference, equal }
}

/// Returns the last index at which a majority of the members agrees on another digest (rule 1).
fn last_outvoted_index(
    mine: &Digests,
    others: &BTreeMap<u64, Digests>,
    members: usize,
) -> Option<u64> {
    for (index, own_digest) in mine.iter().rev() {
        let votes = others.values().filter_map(|theirs| theirs.get(index));
        for digest in votes.clone().filter(|digest| *digest != own_digest) {
            let agreeing = votes.clone().filter(|vote| *vote == digest).count();
            if agreeing > members / 2 {
                return Some(*index);
            }
        }
    }
    None
}

fn digests(reply: &DigestsReply) -> Digests {
    let known = reply.checkpoints.iter().chain([&reply.applied]);
    known.map(|StateDigest { index, digest }| (*index, *digest)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The replies of nodes 1, 2, ...: `(applied index, digest there)`, and that at checkpoint 64.
    fn said(nodes: &[((u64, u64), u64)]) -> BTreeMap<u64, DigestsReply> {
        let digest = |(index, digest)| StateDigest { index, digest };
        let reply = |(applied, at_64): &((u64, u64), u64)| DigestsReply {
            applied: digest(*applied),
            checkpoints: vec![digest((64, *at_64))],
            difference: None,
        };
        (1..).zip(nodes.iter().map(reply)).collect()
    }

    fn is_corrupt(found: Comparison) -> bool {
        found.difference.expect("they differ").is_outvoted
    }

    fn differs_from(others: &[u64], is_outvoted: bool) -> Difference {
        Difference { index: 64, others: others.to_vec(), is_outvoted }
    }

    /// A node whose state was replaced must become free of suspicion, and so must the nodes that
    /// had found the difference. A missing response proves nothing.
    #[test]
    fn a_difference_stays_known_until_the_states_are_equal_again() {
        let one = Some(differs_from(&[3], false));
        let two = Some(differs_from(&[1, 2], true));

        let silence = Comparison::default;
        assert_eq!(silence().after(None), None);
        assert_eq!(silence().after(one.as_ref()), one);

        let equal = |ids: &[u64]| Comparison { difference: None, equal: ids.to_vec() };
        assert_eq!(equal(&[2]).after(one.as_ref()), one, "node 3 is still to be compared");
        assert_eq!(equal(&[2, 3]).after(one.as_ref()), None);
        assert_eq!(equal(&[1]).after(two.as_ref()), two);
        assert_eq!(equal(&[1, 2]).after(two.as_ref()), None);

        // The state was corrupt, and now fewer nodes answer.
        let differs = |difference| Comparison { difference: Some(difference), equal: vec![] };
        let fewer = differs(differs_from(&[1], false));
        assert_eq!(fewer.clone().after(two.as_ref()), two);
        assert_eq!(fewer.clone().after(None), fewer.difference);
        assert_eq!(differs(differs_from(&[1, 2], true)).after(one.as_ref()), two);
    }

    #[test]
    fn equal_states_at_different_indexes_do_not_differ() {
        let all = said(&[((70, 5), 1), ((90, 6), 1), ((90, 6), 1)]);
        for own in 1..=3 {
            let found = compare(own, 3, &all);
            assert_eq!((found.difference, found.equal.len()), (None, 2));
        }
    }

    #[test]
    fn a_node_that_differs_from_two_equal_ones_is_corrupt_and_they_are_not() {
        let all = said(&[((70, 5), 1), ((80, 6), 1), ((90, 7), 2)]);
        let odd = Difference { index: 64, others: vec![1, 2], is_outvoted: true };
        assert_eq!(compare(3, 3, &all).difference, Some(odd));
        for own in 1..=2 {
            let sound = Difference { index: 64, others: vec![3], is_outvoted: false };
            assert_eq!(compare(own, 3, &all).difference, Some(sound));
        }
    }

    /// If one node were enough, a leader with a corrupt state could stop the whole cluster.
    #[test]
    fn one_other_node_is_never_enough() {
        let mut all = said(&[((70, 5), 1), ((80, 6), 2), ((90, 7), 3)]);
        for own in 1..=3 {
            assert!(!is_corrupt(compare(own, 3, &all)), "three states, no two alike");
        }
        all.remove(&3);
        for own in 1..=2 {
            assert!(!is_corrupt(compare(own, 3, &all)), "the third does not answer");
            assert!(!is_corrupt(compare(own, 2, &all)), "a cluster of two");
        }
    }

    #[test]
    fn nodes_without_a_common_index_do_not_differ() {
        let mut all = said(&[((70, 5), 1), ((90, 6), 1)]);
        all.get_mut(&2).unwrap().checkpoints.clear();
        assert_eq!(compare(1, 3, &all), Comparison::default(), "no index in common");
        all.remove(&1);
        assert_eq!(
            compare(1, 3, &all),
            Comparison::default(),
            "nothing is known of this node itself"
        );
        assert_eq!(compare(2, 3, &all), Comparison::default(), "no other node answers");
    }

    #[test]
    fn at_rest_the_last_index_is_enough() {
        let mut all = said(&[((50, 1), 0), ((50, 1), 0), ((50, 2), 0)]);
        for reply in all.values_mut() {
            reply.checkpoints.clear();
        }
        let odd = Difference { index: 50, others: vec![1, 2], is_outvoted: true };
        assert_eq!(compare(3, 3, &all).difference, Some(odd));
    }
}
