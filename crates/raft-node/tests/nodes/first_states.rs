//! Nodes that are started with different first states.

use raft_node::{Node, Problem, ProblemHandler};

use crate::{Cluster, TIMEOUT, Text, settings, wait_until};

/// Too large for the log.
const LARGE_BYTES: usize = 100_000;

/// Starts founders whose first state has this many bytes, of the value that `byte` gives their id.
fn founders(size_bytes: usize, byte: fn(u64) -> u8) -> Cluster {
    let first = move |it: &raft_node::Settings| Text(vec![byte(it.id.get()); size_bytes]);
    Cluster::of(3, first, |settings| {
        settings.log_retention = raft_node::replica::LogRetention::default();
        settings.save_after_bytes = u64::MAX;
        settings.timeout = TIMEOUT;
        settings.may_have_old_members = false;
        settings.problems = ProblemHandler::without_exit(|_| {});
    })
}

fn text(node: &Node<Text>) -> Vec<u8> {
    node.read(|text| text.0.clone()).unwrap()
}

#[test]
fn founders_adopt_the_first_state_of_their_leader() {
    let cluster = founders(3, |id| id.to_le_bytes()[0]);
    assert_eq!(cluster.nodes[&2].submit(b"a").wait(), Ok(4));
    assert!(cluster.nodes.values().all(|node| text(node) == text(&cluster.nodes[&1])));
}

#[test]
fn a_founder_never_continues_with_another_large_first_state() {
    let cluster = founders(LARGE_BYTES, |id| u8::from(id == 3));
    wait_until("each node has halted, or has the state of the others", || {
        let halted = |node: &&Node<Text>| matches!(node.problem(), Some(Problem::OtherFirstState));
        let running = cluster.nodes.values().filter(|node| !halted(node));
        let first: Vec<_> = running.map(|node| node.read_local(|text| text.0[0])).collect();
        first.iter().all(|byte| byte.is_ok() && *byte == first[0])
    });
}

#[test]
fn an_emptied_member_gets_the_first_state_of_its_cluster() {
    for size_bytes in [3, LARGE_BYTES] {
        let mut cluster = founders(size_bytes, |_| 7);
        cluster.nodes[&3].submit(b"a").wait().unwrap();
        let expected = text(&cluster.nodes[&1]);
        wait_until("the logs are cut if they must be", || {
            let is_cut = |it: &Node<Text>| it.status().unwrap().node.raft.start.index.get() > 0;
            size_bytes < LARGE_BYTES || cluster.nodes.values().all(is_cut)
        });
        cluster.stop(3);
        std::fs::remove_dir_all(cluster.dir(3)).unwrap();
        let mut settings = settings(3, cluster.members.clone(), cluster.dir.path());
        settings.timeout = TIMEOUT;
        let node = Node::start(settings, Text::default()).unwrap();
        wait_until("it recovers", || {
            node.read_local(|text| text.0.clone()) == Ok(expected.clone())
        });
    }
}
