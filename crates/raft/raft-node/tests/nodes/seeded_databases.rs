//! Databases that had data before they were replicated. A probe's count stands for their rows.

use std::sync::mpsc::channel;

use raft_node::replica::LogRetention;
use raft_node::{Node, NodeId, Problem, ProblemHandler, Settings};

use crate::probe::Probe;
use crate::{Cluster, TIMEOUT, wait_until};

type Databases = Cluster<Probe<true>>;

const SEED: u64 = 200;

fn keep_the_log(settings: &mut Settings) {
    settings.log_retention = LogRetention::default();
    settings.save_after_bytes = u64::MAX;
    settings.timeout = TIMEOUT;
}

/// Starts two or all of three founders, and applies one command on all of them.
fn founders(count: u64) -> Databases {
    let mut cluster = Cluster::unstarted(3, |_| Probe::with_count(SEED));
    if count == 3 {
        (1..=3).for_each(|id| cluster.start_node(id, keep_the_log));
    } else {
        cluster.start_all_but(3, keep_the_log);
    }
    cluster.nodes[&1].submit(b"x").wait().unwrap();
    assert!(cluster.nodes.values().all(|node| rows(node) == SEED + 1));
    cluster
}

fn rows(node: &Node<Probe<true>>) -> u64 {
    let mut rows = None;
    wait_until("it serves reads", || {
        rows = node.read(|probe| probe.count).ok();
        rows.is_some()
    });
    rows.unwrap()
}

/// Adds a member with an empty database, which makes the founders compact their logs.
fn add_empty_member(cluster: &mut Databases) {
    cluster.empty = Box::new(|_| Probe::with_count(0));
    let address = cluster.start_new(4);
    cluster.change(|leader| leader.add_learner(NodeId::new(4), &*address));
    assert_eq!(rows(&cluster.nodes[&4]), SEED + 1);

    // A founder is started with the list of the founders.
    cluster.members.remove(&4);
    wait_until("all logs are compacted", || {
        cluster.nodes.values().all(|it| it.status().unwrap().node.raft.start.index.get() > 0)
    });
}

/// Starts the third founder with 7 rows, and waits for the problem that it must report.
fn start_differing_founder(cluster: &mut Databases, is_expected: fn(&Problem) -> bool) {
    let (sender, problems) = channel();
    cluster.empty = Box::new(|_| Probe::with_count(7));
    cluster.start_node(3, |settings| {
        keep_the_log(settings);
        settings.problems = ProblemHandler::without_exit(move |it| _ = sender.send(it.clone()));
    });
    wait_until("it reports the difference", || problems.try_iter().any(|it| is_expected(&it)));
}

fn rejoin(cluster: &mut Databases, id: u64) {
    std::fs::remove_dir_all(cluster.dir(id)).unwrap();
    cluster.empty = Box::new(|_| Probe::with_count(0));
    cluster.start_node(id, |settings| {
        keep_the_log(settings);
        settings.rejoins = true;
    });
}

#[test]
fn a_rejoining_member_gets_the_rows_that_were_never_in_the_log() {
    // A new leader finds the end of the member's log by probing, and the old one is told.
    for was_leader in [true, false] {
        let mut cluster = founders(3);
        let leader = cluster.leader().id().get();
        let id = if was_leader { leader } else { leader % 3 + 1 };

        cluster.stop(id);
        rejoin(&mut cluster, id);
        assert_eq!(rows(&cluster.nodes[&id]), SEED + 1);
    }
}

#[test]
fn a_late_initial_member_whose_database_may_be_equal_continues_with_it() {
    let mut cluster = founders(2);
    start_differing_founder(&mut cluster, |it| matches!(it, Problem::FirstStateInDoubt));
    assert_eq!(rows(&cluster.nodes[&3]), 7 + 1);
}

#[test]
fn a_snapshot_replaces_the_equal_database_of_a_late_initial_member() {
    let mut cluster = founders(2);
    add_empty_member(&mut cluster);

    cluster.empty = Box::new(|_| Probe::with_count(SEED));
    cluster.start_node(3, keep_the_log);
    assert_eq!(rows(&cluster.nodes[&3]), SEED + 1);
}

#[test]
fn no_snapshot_replaces_the_differing_database_of_a_late_initial_member() {
    let mut cluster = founders(2);
    add_empty_member(&mut cluster);

    start_differing_founder(&mut cluster, |it| matches!(it, Problem::SnapshotRejected(_)));
    assert_eq!(cluster.nodes[&3].read_local(|probe| probe.count), Ok(7));

    // This is the remedy that the problem names.
    cluster.stop(3);
    rejoin(&mut cluster, 3);
    assert_eq!(rows(&cluster.nodes[&3]), SEED + 1);
}
