//! Nodes that are started with different first states.

use std::sync::mpsc::{Receiver, channel};

use raft_node::{Node, Problem, ProblemHandler};

use crate::{Cluster, TIMEOUT, Text, settings, wait_until};

/// Too large for the log.
const LARGE_BYTES: usize = 600_000;

/// Starts founders with the first states for their ids. Returns their problems too.
fn founders(first: impl Fn(u8) -> Vec<u8> + Send + Sync + 'static) -> (Cluster, Receiver<Problem>) {
    let first = move |it: &raft_node::Settings| Text(first(it.id.get().to_le_bytes()[0]));
    let (sender, problems) = channel();
    let handler = ProblemHandler::without_exit(move |problem| _ = sender.send(problem.clone()));
    let change = |settings: &mut raft_node::Settings| {
        settings.log_retention = raft_node::replica::LogRetention::default();
        settings.save_after_bytes = u64::MAX;
        settings.timeout = TIMEOUT;
        settings.problems = handler.clone();
    };

    // If one of the first two halts early, the third never runs.
    let mut cluster = Cluster::unstarted(3, first);
    (1..=3).for_each(|id| cluster.start_node(id, change));
    (cluster, problems)
}

fn text(node: &Node<Text>) -> Vec<u8> {
    node.read(|text| text.0.clone()).unwrap()
}

#[test]
fn initial_members_adopt_the_first_state_of_their_leader() {
    let (cluster, _) = founders(|id| vec![id; LARGE_BYTES * 3 / 4]);
    assert_eq!(cluster.nodes[&2].submit(b"a").wait(), Ok(LARGE_BYTES * 3 / 4 + 1));
    assert!(cluster.nodes.values().all(|node| text(node) == text(&cluster.nodes[&1])));
}

#[test]
fn an_initial_member_halts_with_a_large_first_state_that_is_clearly_another_one() {
    let (_cluster, problems) = founders(|id| vec![0; LARGE_BYTES * 3_usize.pow(u32::from(id) - 1)]);
    // Without a follower that has compared its state, nothing is committed.
    wait_until("one halts", || {
        problems.try_iter().any(|it| matches!(it, Problem::OtherFirstState))
    });
}

#[test]
fn large_first_states_that_may_be_equal_are_reported_and_halt_nobody() {
    let (cluster, problems) = founders(|id| vec![id; LARGE_BYTES]);
    cluster.write("a");
    wait_until("a report", || {
        problems.try_iter().any(|it| matches!(it, Problem::FirstStateInDoubt))
    });
    assert!(cluster.nodes.values().all(|node| node.read(|_| ()).is_ok()));
}

#[test]
fn an_emptied_member_gets_the_first_state_of_its_cluster() {
    for size_bytes in [3, LARGE_BYTES] {
        let (mut cluster, _) = founders(move |_| vec![7; size_bytes]);
        cluster.write("a");

        // Node 3 must have met the others, so that they notice the loss of its directory.
        text(&cluster.nodes[&3]);
        let expected = text(&cluster.nodes[&1]);
        wait_until("the logs are cut if they must be", || {
            let is_cut = |it: &Node<Text>| it.status().unwrap().node.raft.start.index.get() > 0;
            size_bytes < LARGE_BYTES || cluster.nodes.values().all(is_cut)
        });

        cluster.stop(3);
        std::fs::remove_dir_all(cluster.dir(3)).unwrap();
        let mut settings = settings(3, cluster.members.clone(), cluster.dir.path());
        settings.timeout = TIMEOUT;
        settings.rejoins = true;
        let node = Node::start(settings, Text::default()).unwrap();

        wait_until("it recovers", || {
            node.read_local(|text| text.0.clone()) == Ok(expected.clone())
        });
    }
}
