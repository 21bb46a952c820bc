use kv_client::ClusterStatus;
use kv_client::kv_proto::admin::Health;
use kv_client::kv_proto::{Difference, Member, Role};
use kv_report::PeerReport;

use super::*;
use crate::{Details, Endpoint, Survey, diagnose};

/// A cluster in which node 1 leads, until a test changes that.
struct Cluster {
    /// The nodes that respond.
    nodes: Vec<Endpoint>,
    size: u64,
    details: Vec<Details>,
    difference: Option<(u64, Difference)>,
    cut_off: Vec<u64>,
    serves_reads: bool,
}

fn member(id: u64) -> Member {
    Member { id, raft_address: format!("host:{id}"), client_address: None }
}

impl Cluster {
    fn healthy(size: u64) -> Self {
        let endpoint = |id: u64| {
            let status = NodeStatus {
                member: member(id),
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
            health.timeline = Some(10);
            health.feature_level = 10;
            health.supported_level = 10;
            health.member_levels =
                (1..=size).filter(|it| *it != id).map(|it| (it, Some(4))).collect();
            health.has_complete_state = true;
            health.size_in_use = 100 << 10;

            Endpoint { address: format!("host:{id}"), cluster_id: 7, status, health: Some(health) }
        };

        let nodes = (1..=size).map(endpoint).collect();
        Self {
            nodes,
            size,
            details: (1..=size).map(|id| Details::with(id, |_| {})).collect(),
            difference: None,
            cut_off: Vec::new(),
            serves_reads: false,
        }
    }

    fn status(&mut self, id: usize) -> &mut NodeStatus {
        &mut self.nodes[id - 1].status
    }

    fn health(&mut self, id: usize) -> &mut Health {
        self.nodes[id - 1].health.as_mut().expect("it has reported its health")
    }

    fn report(&mut self, id: usize) -> &mut Report {
        self.details[id - 1].report.as_mut().expect("it has sent its report")
    }

    fn follow(&mut self, id: usize, leader: Option<u64>, term: u64) {
        let status = self.status(id);
        status.role = if leader == Some(status.member.id) { Role::Leader } else { Role::Follower };
        status.leader = leader;
        status.term = term;
    }

    fn observe(self) -> Observation {
        let row = |id| NodeRow {
            member: member(id),
            status: (self.nodes.iter().find(|it| it.status.member.id == id))
                .map(|it| it.status.clone())
                .ok_or_else(|| "connection refused".to_owned().into()),
            difference: self.difference.clone().filter(|it| it.0 == id).map(|it| it.1),
        };

        let cluster = ClusterStatus { cluster_id: 7, nodes: (1..=self.size).map(row).collect() };
        let survey = Survey { cluster_id: 7, endpoints: self.nodes, ..Survey::default() };

        let mut details = self.details;
        details.retain(|node| survey.endpoints.iter().any(|it| it.status.member.id == node.id));

        let mut seen = Observation::new(cluster, survey, details);
        seen.cut_off = self.cut_off;
        seen.has_read = seen.needs_read() && self.serves_reads;
        seen
    }
}

/// Checks the state of three nodes after a change, and a part of the worst finding.
#[track_caller]
fn expect(state: Availability, text: &str, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::healthy(3);
    change(&mut cluster);

    let seen = cluster.observe();
    let verdict = Verdict::of(&seen);

    let worst = verdict.findings.first().map(|it| format!("{}; {}", it.problem, it.remedy));
    assert_eq!(verdict.state, state, "{verdict:?}");
    assert!(worst.unwrap_or_default().contains(text), "{verdict:?}");
    assert!(diagnose(&seen).starts_with(&verdict.findings), "the doctor must agree");
}

#[test]
fn a_healthy_cluster_needs_no_read_and_no_settings() {
    let seen = Cluster::healthy(3).observe();
    assert!(!seen.needs_read() && !seen.needs_settings());
    assert_eq!(Verdict::of(&seen).leader, Some(Leader { id: 1, term: 2 }));
}

#[test]
fn nodes_that_are_only_behind_or_listed_twice_are_no_problem() {
    expect(Availability::Available, "", |it| it.nodes.push(it.nodes[0].clone()));
    expect(Availability::Available, "", |it| it.health(3).timeline = None);
    expect(Availability::Available, "", |it| it.follow(3, Some(2), 1));
    // The alarm was cleared.
    expect(Availability::Available, "", |it| it.health(3).alarms = vec![Alarm::NoSpace]);
}

#[test]
fn trouble_on_a_minority_only_degrades() {
    let degraded = |text, change: fn(&mut Cluster)| expect(Availability::Degraded, text, change);
    degraded("unreachable: connection refused", |it| it.nodes.truncate(2));
    degraded("the disk is full", |it| it.status(3).disk = DiskState::Full);
    degraded("a disk write took longer", |it| it.status(3).disk = DiskState::Slow);
    degraded("it has no leader, unlike the others; wait for", |it| it.follow(3, None, 2));
    degraded("has not caught up", |it| it.health(3).has_complete_state = false);
    degraded("lagging by 19991", |it| it.status(1).commit_index = 20_000);
    degraded("cannot connect to node 2", |it| {
        it.report(3).peers = vec![PeerReport { id: 2, is_connected: false, ..Default::default() }];
    });
    degraded("the demo has cut it off", |it| it.cut_off = vec![3]);
    degraded("refuses new clients", |it| {
        it.report(3).clients.accepted_connections = 8;
        it.report(3).clients.max_connections = 8;
    });
}

#[test]
fn a_node_without_a_report_never_passes_for_healthy() {
    let degraded = |text, change: fn(&mut Cluster)| expect(Availability::Degraded, text, change);
    degraded("not examined: it runs an earlier release; upgrade it", |it| {
        it.details[2].report = Err(Unexamined::EarlierRelease);
    });
    degraded("not examined: timed out", |it| {
        it.details[2].report = Err(Unexamined::Failed("timed out".into()));
    });
    degraded("not examined: its client address", |it| it.details.truncate(2));

    expect(Availability::RejectsWrites, "unless this is a standby", |it| {
        it.details.clear();
        it.health(1).is_importing = true;
    });
}

#[test]
fn a_standby_without_reports_is_judged_by_its_own_state() {
    use kv_client::kv_proto::standby::{Phase, Standby};

    let state_in = |phase, is_copying| {
        let mut cluster = Cluster::healthy(3);
        cluster.details.clear();
        cluster.health(1).is_importing = is_copying;

        let mut seen = cluster.observe();
        let progress = kv_report::StandbyProgress::of(&Standby::default(), None, 0);
        seen.standby = Some(kv_report::StandbyProgress { phase, is_copying, ..progress });
        Verdict::of(&seen).state
    };

    assert_eq!(state_in(Phase::Mirroring, true), Availability::Degraded);
    assert_eq!(state_in(Phase::Drained, false), Availability::RejectsWrites);
}

#[test]
fn a_leader_without_a_quorum_is_no_leader() {
    let unavailable =
        |text, change: fn(&mut Cluster)| expect(Availability::Unavailable, text, change);
    unavailable("a quorum needs 2 voters", |it| it.nodes.truncate(1));
    // The followers respond here, but have lost their leader.
    unavailable("wait for the election", |it| (2..=3).for_each(|id| it.follow(id, None, 2)));
    // The followers have not noticed yet that their leader is down.
    unavailable("wait for the election", |it| drop(it.nodes.remove(0)));
    unavailable("wait for the election", |it| it.cut_off = vec![1]);
    unavailable("no leader with a quorum", |it| {
        it.nodes.truncate(2);
        it.report(2).raft.awaited_members = vec![3];
    });
    unavailable("a quorum needs 2 voters", |it| {
        it.nodes.truncate(2);
        it.report(2).raft.is_learner = true;
    });
}

#[test]
fn a_read_shows_that_nodes_are_unreachable_only_from_here() {
    expect(Availability::Degraded, "unreachable", |it| {
        it.nodes.truncate(1);
        it.serves_reads = true;
    });
}

#[test]
fn a_split_is_found_by_ids_timelines_or_leaders() {
    expect(Availability::Split, "belong to different clusters", |it| it.nodes[2].cluster_id = 8);
    let third = "host:3 (cluster 0000000000000007, timeline 000000000000000b)";
    expect(Availability::Split, third, |it| it.health(3).timeline = Some(11));
    let two = "more than one leader: node 1 in term 2 and node 3 in term";
    expect(Availability::Split, &format!("{two} 1"), |it| it.follow(3, Some(3), 1));
    expect(Availability::Split, &format!("{two} 2"), |it| {
        it.follow(2, Some(3), 2);
        it.serves_reads = true;
    });
}

#[test]
fn the_members_that_hold_the_feature_level_back_are_named() {
    let text = "held back at 9 of 10, so newer features are rejected: node 2 runs an earlier \
                release, node 3 has not connected";
    expect(Availability::Degraded, text, |it| {
        it.nodes.truncate(2);
        it.nodes[1].health = None;
        it.health(1).feature_level = 9;
        it.health(1).member_levels = [(2, Some(9)), (3, None)].into();
    });
}

#[test]
fn an_upgraded_follower_of_a_leader_below_the_floor_is_no_problem() {
    let mut cluster = Cluster::healthy(3);
    for (id, supported_level) in [(1, 6), (2, 6), (3, 9)] {
        cluster.health(id).feature_level = 6;
        cluster.health(id).supported_level = supported_level;
    }

    assert_eq!(Verdict::of(&cluster.observe()).state, Availability::Available);
}

#[test]
fn imports_and_full_disks_reject_writes() {
    let rejects =
        |text, change: fn(&mut Cluster)| expect(Availability::RejectsWrites, text, change);
    rejects("an import is in progress", |it| it.health(1).is_importing = true);
    rejects("out of disk space", |it| it.status(1).disk = DiskState::Full);
    rejects("out of disk space", |it| (2..=3).for_each(|id| it.status(id).disk = DiskState::Full));
    rejects("out of disk space", |it| {
        it.nodes.truncate(2);
        it.status(2).disk = DiskState::Full;
    });
    // The space of learners does not help.
    rejects("out of disk space", |it| {
        *it = Cluster::healthy(5);
        (2..=3).for_each(|id| it.status(id).disk = DiskState::Full);
        (4..=5).for_each(|id| it.report(id).raft.is_learner = true);
    });
}

#[test]
fn slow_disks_that_commit_have_not_stalled() {
    let observe = |commits| {
        let mut cluster = Cluster::healthy(1);
        cluster.status(1).disk = DiskState::Slow;
        cluster.status(1).commit_index += commits;
        cluster.observe()
    };

    for (commits, state) in [(0, Availability::RejectsWrites), (1, Availability::Degraded)] {
        let seen = observe(0).recheck_stall(|_| Ok::<_, ()>(observe(commits))).unwrap();
        assert_eq!(Verdict::of(&seen).state, state);
    }
}

#[test]
fn writes_hang_if_a_majority_needs_a_stalled_disk() {
    let hangs =
        |change: fn(&mut Cluster)| expect(Availability::RejectsWrites, "writes hang", change);
    hangs(|it| (2..=3).for_each(|id| it.status(id).disk = DiskState::Slow));
    hangs(|it| {
        *it = Cluster::healthy(1);
        it.status(1).disk = DiskState::Slow;
    });
}

#[test]
fn learners_that_are_down_are_not_missed() {
    let mut cluster = Cluster::healthy(5);
    cluster.nodes.truncate(3);
    cluster.status(3).disk = DiskState::Full;
    let mut seen = cluster.observe();
    seen.learners = vec![4, 5];

    assert_eq!(Verdict::of(&seen).state, Availability::Degraded);
}

#[test]
fn a_corrupt_alarm_may_be_the_freeze_of_a_migration() {
    expect(Availability::RejectsWrites, "'kv-cli migrate'", |it| {
        it.health(1).alarms = vec![Alarm::Corrupt];
    });
}

#[test]
fn leases_that_fill_the_memory_are_named() {
    for (leases, text) in [(20, "max-leases"), (2, "delete keys and compact")] {
        expect(Availability::RejectsWrites, text, |it| {
            it.health(1).alarms = vec![Alarm::NoSpace];
            it.report(1).store.memory_bytes = 2048;
            it.report(1).store.memory_limit_bytes = 1024;
            it.report(1).leases.live = leases;
        });
    }
}

#[test]
fn an_alarm_is_explained_by_its_cause() {
    let no_space = |text, quota_bytes: u64, memory_bytes: u64| {
        expect(Availability::RejectsWrites, text, |it| {
            it.health(1).alarms = vec![Alarm::NoSpace];
            let store = &mut it.report(1).store;
            store.in_use_bytes = 100 << 10;
            store.quota_bytes = Some(quota_bytes);
            store.memory_bytes = memory_bytes;
            store.memory_limit_bytes = 1024;
        });
    };

    no_space("takes 100.0 KiB, and its quota is 64.0 KiB", 64 << 10, 10);
    no_space("take 2.0 KiB of memory, and the smallest voter allows 1.0 KiB", 1 << 30, 2048);
    no_space("within its quota and its memory limit; run 'etcdctl alarm disarm'", 1 << 30, 10);
    for (alarm, text) in [(Alarm::NoSpace, "raise the quota"), (Alarm::Corrupt, "alarm list")] {
        expect(Availability::RejectsWrites, text, |it| it.health(1).alarms = vec![alarm]);
    }
}

#[test]
fn a_divergence_is_found_without_roots_digests_and_stops_writes_on_the_leader() {
    let difference = |is_outvoted| Difference { index: 64, others: vec![1, 2], is_outvoted };
    let text = "nodes 1, 2 at index 64, so it has stopped serving";

    expect(Availability::Degraded, text, |it| it.difference = Some((3, difference(true))));
    expect(Availability::Degraded, "compare them", |it| {
        it.difference = Some((3, difference(false)));
    });
    expect(Availability::Degraded, "--rejoin", |it| it.report(3).store.is_corrupt = true);
    expect(Availability::RejectsWrites, "--rejoin", |it| it.report(1).store.is_corrupt = true);
}
