//! [`Claim`]: keeps an emptied node with contacts from joining another cluster than its own.
//!
//! The address of a contact may belong to another cluster by now. So a cluster with a majority that
//! has met a member at the node's address *claims* the node. That is stored, and ends only when a
//! majority of that cluster no longer has such a member, or the operator says so.

use crate::cluster::Cluster;
use crate::intent::Intent;
use crate::marks::{Former, Marks, Resolution};
use crate::roster::Lineage;

/// A cluster that misses a member at this node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The member, its cluster, and the address of one of its nodes.
    pub member: Former,
    /// How much of the cluster runs now.
    pub presence: Presence,
}

/// How much of a cluster responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Presence {
    /// No node.
    Silent,
    /// Too few nodes to know its members.
    Minority,
    /// A node that is connected to a majority.
    Majority,
}

impl Claim {
    /// Returns true if the node may join this cluster.
    pub fn admits(
        &self,
        cluster_id: u64,
        timeline: Option<u64>,
        lineage: Option<&Lineage>,
    ) -> bool {
        let own = &self.member;
        // Every cluster that was founded alone at one address has the same id, and at first no
        // timeline.
        let is_same =
            cluster_id == own.cluster_id && own.timeline.is_none_or(|it| Some(it) == timeline);

        // Beside any node of the original, a successor is only a copy.
        is_same
            || self.presence == Presence::Silent
                && lineage.is_some_and(|it| it.predecessors.contains(&own.cluster_id))
    }
}

/// Returns the claims of the responding clusters, and the stored one.
pub(crate) fn claims(intent: &Intent, marks: &Marks, clusters: &[Cluster<'_>]) -> Vec<Claim> {
    // The operator has said that no such cluster is this node's.
    if marks.resolution == Some(Resolution::Separate) {
        return Vec::new();
    }

    let running = clusters.iter().filter(|it| it.reaches_majority());
    let current_claims = running.filter_map(|cluster| claim_of(cluster, intent));
    current_claims.chain(stored_claim(marks, clusters)).collect()
}

/// Returns the claim of a cluster with a majority, if it has met a member at this node's address.
fn claim_of(cluster: &Cluster<'_>, intent: &Intent) -> Option<Claim> {
    let address = intent.address.as_ref()?;
    let member = cluster.source.peers.iter().find(|peer| peer.was_met && peer.is_at(address))?;
    Some(Claim { member: cluster.former(member), presence: Presence::Majority })
}

/// Returns the claim in the marks, unless its cluster has a majority and can speak for itself.
fn stored_claim(marks: &Marks, clusters: &[Cluster<'_>]) -> Option<Claim> {
    // Without a timeline, the mark may only repeat what the flags say.
    let member = marks.former.as_ref().filter(|former| former.timeline.is_some())?;

    let mut same_timeline = clusters.iter().filter(|it| it.source.timeline == member.timeline);
    if same_timeline.clone().any(Cluster::reaches_majority) {
        return None;
    }

    let responds = same_timeline.any(|it| !it.current.is_empty());
    let presence = if responds { Presence::Minority } else { Presence::Silent };
    Some(Claim { member: member.clone(), presence })
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    #[test]
    fn only_the_same_timeline_or_the_successor_of_a_stopped_cluster_is_admitted() {
        let member = Former { timeline: Some(7), ..Former::new(NodeId::new(2), 1, "a:1") };
        let successor = Lineage { predecessors: vec![1], ..Lineage::default() };
        for presence in [Presence::Silent, Presence::Minority, Presence::Majority] {
            let claim = Claim { member: member.clone(), presence };
            assert!(claim.admits(1, Some(7), None));
            assert!(!claim.admits(1, Some(8), None) && !claim.admits(1, None, None));
            assert_eq!(claim.admits(9, Some(8), Some(&successor)), presence == Presence::Silent);
        }
    }
}
