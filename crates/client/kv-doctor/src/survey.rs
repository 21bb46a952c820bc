//! [`Survey`]: the health that each endpoint reports, and the problems that show only in that.
//!
//! The status of a cluster has one row for each id, so it hides a second cluster with the same ids.
//! The survey asks every endpoint by itself.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::ClusterStatus;
use kv_client::kv_proto::admin::Health;
use kv_client::kv_proto::levels::MIN_FEATURE_LEVEL;
use kv_client::kv_proto::{NodeStatus, Role};

use crate::finding::{Availability, Finding};

pub(crate) const WAITING_REMEDY: &str =
    "the node starts by itself when that is resolved; a restart does not help";

#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: String,
    pub cluster_id: u64,
    pub status: NodeStatus,
    /// `None` if the node has rejected that request.
    pub health: Option<Health>,
}

impl Endpoint {
    fn id(&self) -> u64 {
        self.status.member.id
    }

    fn name(&self) -> String {
        format!("node {} at {}", self.id(), self.address)
    }

    /// Returns the health, if what it says about the cluster is reliable.
    fn complete(&self) -> Option<&Health> {
        self.health.as_ref().filter(|health| health.has_complete_state)
    }
}

#[derive(Debug, Default)]
pub struct Survey {
    /// The id of the cluster that the status shows.
    pub cluster_id: u64,
    pub endpoints: Vec<Endpoint>,
    /// The addresses of the nodes that have not started, each with the reason why it waits.
    pub waiting: Vec<(String, String)>,
    /// The addresses of nodes of another cluster, which report nothing without a login.
    pub foreign: Vec<String>,
}

impl Survey {
    /// Returns true if two nodes claim to lead. During a leader change, that is only because they
    /// were asked one after the other.
    pub fn has_two_leaders(&self) -> bool {
        self.two_leaders().is_some()
    }

    /// Returns the health of the best informed node: the leader, if it reports one.
    pub fn reference(&self) -> Option<&Health> {
        let complete = self.own().filter(|it| it.complete().is_some());
        complete.max_by_key(|it| (it.status.term, it.status.role == Role::Leader))?.complete()
    }

    /// Returns the endpoints with the cluster id of the status.
    fn own(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|it| it.cluster_id == self.cluster_id)
    }

    pub(crate) fn findings(&self, cluster: &ClusterStatus) -> Vec<Finding> {
        let of_cluster = [self.two_clusters(), self.two_leaders()];
        let mut findings: Vec<_> = of_cluster.into_iter().flatten().collect();

        // Two addresses may lead to one node.
        let nodes: BTreeMap<_, _> =
            self.own().filter_map(|it| Some((it.id(), it.health.as_ref()?))).collect();
        for (id, health) in nodes {
            if !health.has_complete_state {
                findings.push(Finding::new(
                    Some(id),
                    "it has not caught up with a leader yet, so stale reads and watches are \
                     unavailable",
                    "wait for the node to catch up, and check that it can reach the leader",
                ));
            }
        }

        for (address, reason) in &self.waiting {
            // A member that was also reached under another name has been reported.
            if cluster.nodes.iter().all(|row| row.waiting_reason() != Some(reason)) {
                let problem = format!("the node at {address} is waiting: {reason}");
                findings.push(Finding::new(None, problem, WAITING_REMEDY));
            }
        }

        findings.extend(self.held_back_level());
        findings
    }

    fn two_clusters(&self) -> Option<Finding> {
        let mut clusters = BTreeMap::<_, Vec<String>>::new();
        for endpoint in &self.endpoints {
            let timeline = endpoint.health.as_ref().and_then(|health| health.timeline);
            clusters.entry((endpoint.cluster_id, timeline)).or_default().push(endpoint.name());
        }

        // A node without a timeline may only be behind the others with its cluster id.
        let with_timeline: BTreeSet<_> =
            clusters.keys().filter(|(_, timeline)| timeline.is_some()).map(|(id, _)| *id).collect();
        clusters.retain(|(id, timeline), _| timeline.is_some() || !with_timeline.contains(id));

        let described = clusters.iter().map(|((id, timeline), nodes)| {
            let timeline = timeline.map_or_default(|it| format!(", timeline {it:016x}"));
            format!("{} (cluster {id:016x}{timeline})", nodes.join(", "))
        });
        let foreign = self.foreign.iter().map(|at| format!("the node at {at} (another cluster)"));
        let described = described.chain(foreign).collect::<Vec<_>>().join(" and ");

        (clusters.len() > 1 || !self.foreign.is_empty()).then(|| {
            Finding::new(
                None,
                format!("the endpoints belong to different clusters: {described}"),
                "correct the endpoints, or stop the nodes that do not belong here and keep their \
                 data directories: a client may write to either cluster",
            )
            .causing(Availability::Split)
        })
    }

    fn two_leaders(&self) -> Option<Finding> {
        let leading = self.own().filter(|it| it.status.role == Role::Leader);
        let mut leaders: BTreeSet<_> = leading.map(|it| (it.id(), it.status.term)).collect();

        // A follower may name a leader that is not among the endpoints. That is a conflict only in
        // a term in which an endpoint leads. Otherwise one of the reports is out of date.
        let terms: BTreeSet<_> = leaders.iter().map(|(_, term)| *term).collect();
        let named = self.own().filter_map(|it| Some((it.status.leader?, it.status.term)));
        leaders.extend(named.filter(|(_, term)| terms.contains(term)));

        let described = leaders.iter().map(|(id, term)| format!("node {id} in term {term}"));
        let described = described.collect::<Vec<_>>().join(" and ");

        (leaders.len() > 1).then(|| {
            Finding::new(
                None,
                format!("there is more than one leader: {described}"),
                "if this persists, the cluster has split: stop the nodes that were started on an \
                 empty or old data directory, and keep their directories",
            )
            .causing(Availability::Split)
        })
    }

    pub(crate) fn import(&self) -> Option<Finding> {
        self.reference()?.is_importing.then(|| {
            Finding::new(
                None,
                "an import is in progress, so writes are rejected",
                "wait for it to finish; if it was interrupted, run the same 'kv-cli import' again, \
                 or give up with 'kv-cli import --abort'",
            )
            .causing(Availability::RejectsWrites)
        })
    }

    /// Reports the members that keep the feature level below what another member supports.
    fn held_back_level(&self) -> Option<Finding> {
        let reference = self.reference()?;
        // Every member supports the floor, even while a leader of 0.5.0 stays below it.
        let level = reference.feature_level.max(MIN_FEATURE_LEVEL);

        // A node's own report overrides what the reference node knows about it.
        let reports = self.own().filter_map(|it| Some((it.id(), it.health.as_ref()?)));
        let mut members = reference.member_levels.clone();
        members.extend(reports.map(|(id, health)| (id, Some(health.supported_level))));
        let highest = members.values().flatten().copied().max().filter(|it| *it > level)?;

        let holders = members.iter().filter_map(|(id, supported)| match supported {
            None => Some(format!("node {id} has not connected")),
            Some(supported) if *supported <= level => {
                Some(format!("node {id} runs an earlier release"))
            }
            Some(_) => None,
        });
        let holders = holders.collect::<Vec<_>>().join(", ");

        // If no member holds the level back, the leader is about to raise it.
        (!holders.is_empty()).then(|| {
            Finding::new(
                None,
                format!(
                    "the feature level is held back at {level} of {highest}, so newer features are \
                     rejected: {holders}"
                ),
                "upgrade, start or remove these nodes",
            )
        })
    }
}
