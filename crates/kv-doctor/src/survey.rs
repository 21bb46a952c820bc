//! [`Survey`]: the problems that both `status` and `doctor` report, beyond the status of each node.
//!
//! The status of a cluster has one row for each id, so it hides a second cluster with the same ids.
//! The survey asks every endpoint by itself.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::ClusterStatus;
use kv_client::kv_proto::admin::Health;
use kv_client::kv_proto::{DiskState, NodeStatus, Role};

use crate::finding::Finding;

pub(crate) const WAITING_REMEDY: &str =
    "the node starts by itself when that is resolved; a restart does not help";

#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: String,
    pub cluster_id: u64,
    pub status: NodeStatus,
    /// `None` for a node of an earlier release.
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
    /// The addresses of those that have not started, each with what it waits for.
    pub waiting: Vec<(String, String)>,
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
        complete.max_by_key(|it| (it.status.role == Role::Leader, it.status.term))?.complete()
    }

    /// Returns the endpoints with the cluster id of the status.
    fn own(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|it| it.cluster_id == self.cluster_id)
    }

    /// Returns the problems, the worst first.
    pub fn findings(&self, cluster: &ClusterStatus) -> Vec<Finding> {
        let of_cluster =
            [self.two_clusters(), self.two_leaders(), self.import(), full_disks(cluster)];
        let mut findings: Vec<_> = of_cluster.into_iter().flatten().collect();
        // Two addresses may lead to one node.
        let nodes: BTreeMap<_, _> =
            self.own().filter_map(|it| Some((it.id(), it.health.as_ref()?))).collect();
        let alarms: BTreeSet<_> = nodes.values().flat_map(|it| &it.alarms).collect();
        findings.extend(alarms.into_iter().map(|alarm| {
            let problem = format!("the alarm {} rejects writes that add data", alarm.name());
            let remedy = "delete keys and compact, raise the quota with 'kv-cli config set', or \
                          add memory if the nodes' logs ask for it; if the alarm stays, run \
                          'etcdctl alarm disarm'";
            Finding::critical(None, problem, remedy)
        }));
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
        // A node without a timeline may only be behind.
        let named: BTreeSet<_> = clusters.keys().filter_map(|(id, it)| it.map(|_| *id)).collect();
        clusters.retain(|(id, timeline), _| timeline.is_some() || !named.contains(id));
        let described = clusters.iter().map(|((id, timeline), nodes)| {
            let timeline = timeline.map(|it| format!(", timeline {it:016x}")).unwrap_or_default();
            format!("{} (cluster {id:016x}{timeline})", nodes.join(", "))
        });
        let described = described.collect::<Vec<_>>().join(" and ");
        (clusters.len() > 1).then(|| {
            Finding::critical(
                None,
                format!("the endpoints belong to different clusters: {described}"),
                "correct the endpoints, or stop the nodes that do not belong here and keep their \
                 data directories: a client may write to either cluster",
            )
        })
    }

    fn two_leaders(&self) -> Option<Finding> {
        // A follower may name a leader that is not among the endpoints. In another term, that is
        // only out of date.
        let leading = self.own().filter(|it| it.status.role == Role::Leader);
        let mut leaders: BTreeSet<_> = leading.map(|it| (it.id(), it.status.term)).collect();
        let terms: BTreeSet<_> = leaders.iter().map(|(_, term)| *term).collect();
        let named = self.own().filter_map(|it| Some((it.status.leader?, it.status.term)));
        leaders.extend(named.filter(|(_, term)| terms.contains(term)));
        let described = leaders.iter().map(|(id, term)| format!("node {id} in term {term}"));
        let described = described.collect::<Vec<_>>().join(" and ");
        (leaders.len() > 1).then(|| {
            Finding::critical(
                None,
                format!("there is more than one leader: {described}"),
                "if this persists, the cluster has split: stop the nodes that were started on an \
                 empty or old data directory, and keep their directories",
            )
        })
    }

    fn import(&self) -> Option<Finding> {
        self.reference()?.is_importing.then(|| {
            Finding::critical(
                None,
                "an import is in progress, so writes are rejected",
                "wait for it to finish; if it was interrupted, run the same 'kv-cli import' again, \
                 or give up with 'kv-cli import --abort'",
            )
        })
    }

    fn held_back_level(&self) -> Option<Finding> {
        let reference = self.reference()?;
        let level = reference.feature_level;
        let supported = || self.own().filter_map(|it| Some((it.id(), it.health.as_ref()?)));
        let mut members = reference.member_levels.clone();
        members.extend(supported().map(|(id, health)| (id, Some(health.supported_level))));
        let highest = members.values().flatten().copied().max().filter(|it| *it > level)?;
        let holders = members.iter().filter_map(|(id, supported)| match supported {
            None => Some(format!("node {id} has not connected")),
            Some(supported) if *supported <= level => {
                Some(format!("node {id} runs an earlier release"))
            }
            Some(_) => None,
        });
        let holders = holders.collect::<Vec<_>>().join(", ");
        // Without one, the leader is about to raise the level.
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

/// Finds out whether full disks stop the writes of the whole cluster.
fn full_disks(cluster: &ClusterStatus) -> Option<Finding> {
    let up = || cluster.nodes.iter().filter_map(|row| row.status.as_ref().ok());
    let full: Vec<_> = up().filter(|node| node.disk == DiskState::Full).collect();
    let lacks_majority = !full.is_empty() && up().count() - full.len() <= cluster.nodes.len() / 2;
    (lacks_majority || full.iter().any(|node| node.role == Role::Leader)).then(|| {
        Finding::critical(
            None,
            "writes fail because the leader or a majority of nodes is out of disk space",
            "delete keys and compact, or free disk space: writes resume automatically",
        )
    })
}

#[cfg(test)]
mod tests {
    use kv_client::NodeRow;
    use kv_client::kv_proto::Member;

    use super::*;

    /// Returns three healthy nodes, of which the first leads.
    fn healthy() -> Vec<Endpoint> {
        let endpoint = |id: u64| {
            let status = NodeStatus {
                member: Member { id, raft_address: String::new(), client_address: None },
                role: if id == 1 { Role::Leader } else { Role::Follower },
                term: 2,
                leader: Some(1),
                commit_index: 9,
                applied_index: 9,
                last_index: 9,
                state_digest: 0,
                version: String::new(),
                disk: DiskState::Fine,
                sending: Vec::new(),
            };
            let mut health = Health::default();
            (health.timeline, health.feature_level, health.supported_level) = (Some(10), 4, 4);
            health.member_levels = (1..=3).filter(|it| *it != id).map(|it| (it, Some(4))).collect();
            health.has_complete_state = true;
            Endpoint { address: format!("host:{id}"), cluster_id: 7, status, health: Some(health) }
        };
        (1..=3).map(endpoint).collect()
    }

    fn health(endpoint: &mut Endpoint) -> &mut Health {
        endpoint.health.as_mut().expect("it runs this release")
    }

    /// Returns the problems after a change, with "!" before those that are critical.
    fn problems(change: impl FnOnce(&mut Vec<Endpoint>)) -> String {
        let mut endpoints = healthy();
        change(&mut endpoints);
        let row = |Endpoint { status, .. }: &Endpoint| NodeRow {
            member: status.member.clone(),
            status: Ok(status.clone()),
            difference: None,
        };
        let cluster = ClusterStatus { cluster_id: 7, nodes: endpoints.iter().map(row).collect() };
        let findings =
            Survey { cluster_id: 7, endpoints, ..Survey::default() }.findings(&cluster).into_iter();
        findings.map(|it| if it.is_critical { "!" } else { "" }.to_owned() + &it.problem).collect()
    }

    #[test]
    fn nodes_that_are_only_behind_or_listed_twice_are_no_problem() {
        assert_eq!(problems(|all| all.push(all[0].clone())), "");
        assert_eq!(problems(|all| health(&mut all[2]).timeline = None), "");
        assert_eq!(problems(|all| (all[2].status.term, all[2].status.leader) = (1, Some(2))), "");
        assert_eq!(problems(|all| all[2].status.disk = DiskState::Full), "");
    }

    #[test]
    fn a_split_is_found_by_ids_timelines_or_leaders() {
        let different = "!the endpoints belong to different clusters";
        assert!(problems(|all| all[2].cluster_id = 8).starts_with(different));
        let found = problems(|all| health(&mut all[2]).timeline = Some(11));
        assert!(found.starts_with(different), "{found}");
        assert!(found.ends_with("host:3 (cluster 0000000000000007, timeline 000000000000000b)"));
        let two = "!there is more than one leader: node 1 in term 2 and node 3 in term";
        let leads = |all: &mut Vec<Endpoint>| {
            let status = &mut all[2].status;
            (status.role, status.leader, status.term) = (Role::Leader, Some(3), 1);
        };
        assert_eq!(problems(leads), format!("{two} 1"));
        assert_eq!(problems(|all| all[1].status.leader = Some(3)), format!("{two} 2"));
    }

    #[test]
    fn the_members_that_hold_the_feature_level_back_are_named() {
        let found = problems(|all| {
            all.truncate(2);
            all[1].health = None;
            health(&mut all[0]).feature_level = 3;
            health(&mut all[0]).member_levels = [(2, Some(3)), (3, None)].into();
        });
        assert!(found.starts_with("the feature level is held back at 3 of 4"), "{found}");
        assert!(found.ends_with("node 2 runs an earlier release, node 3 has not connected"));
    }

    #[test]
    fn states_that_reject_writes_are_critical() {
        assert!(problems(|all| health(&mut all[0]).is_importing = true).starts_with("!an import"));
        assert!(problems(|all| all[0].status.disk = DiskState::Full).starts_with("!writes fail"));
        let followers = |all: &mut Vec<Endpoint>| {
            all[1..].iter_mut().for_each(|it| it.status.disk = DiskState::Full);
        };
        assert!(problems(followers).starts_with("!writes fail"));
    }
}
