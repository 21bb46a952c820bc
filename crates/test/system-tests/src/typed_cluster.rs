//! A cluster of a program with a typed state, in which one node has the `raft-node` of the latest
//! release. The program is `crates/raft/raft-node/tests/released/typed-node.rs`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use kv_testkit::{free_ports, wait_until};
use tempfile::TempDir;

/// Version 1 of the program, with the released crate.
const RELEASED: u64 = 1;
/// Version 1 with the current crate.
const CURRENT: u64 = 2;
/// Version 2 with the current crate. Its commands have a field that the others skip.
const WIDE: u64 = 3;
const NODES: [u64; 3] = [RELEASED, CURRENT, WIDE];

/// The load during a stop or a start. The requests and their responses each fit into a pipe.
const QUEUED_COMMANDS: usize = 200;

/// Runs the test with these two builds of the program, and panics if it fails.
pub(crate) fn run(released: &Path, current: &Path) {
    a_released_cluster_upgrades_without_a_failed_call(released, current);

    let mut cluster = Cluster::new();
    cluster.start(RELEASED, released, "narrow-1");
    cluster.start(CURRENT, current, "narrow-1");
    cluster.start(WIDE, current, "wide-2");

    a_current_leader_accepts_every_key(&mut cluster);
    a_released_leader_accepts_every_key(&mut cluster);
    all_nodes_forget_the_same_keys(&mut cluster);
    a_skipped_field_halts_no_released_node(&mut cluster);

    // An upgrade, its rollback, and the upgrade again.
    for binary in [current, released, current] {
        cluster.start(RELEASED, binary, "narrow-1");
        cluster.assert_applied(RELEASED, "execute");
        cluster.assert_agreement();
    }

    cluster.start(WIDE, current, "wide-1");
    a_forgotten_version_is_noticed_after_the_upgrade(&mut cluster);

    println!("a typed state of raft-node has passed in a cluster with a released node");
}

fn a_released_cluster_upgrades_without_a_failed_call(released: &Path, current: &Path) {
    let mut cluster = Cluster::new();
    for node in NODES {
        cluster.start(node, released, "narrow-1");
    }

    // A released node leads while the first one is down, and a current node from then on.
    for (node, leader) in [(1, 2), (2, 1), (3, 1)] {
        cluster.elect(leader);
        cluster.while_executing(leader, |cluster| _ = cluster.nodes.remove(&node));
        for other in NODES.into_iter().filter(|other| *other != node) {
            cluster.assert_applied(other, &format!("once at {other} without {node}"));
        }

        cluster.while_executing(leader, |cluster| cluster.start(node, current, "narrow-1"));
    }
    cluster.assert_agreement();
}

fn a_current_leader_accepts_every_key(cluster: &mut Cluster) {
    cluster.elect(CURRENT);
    for (key, node) in (0..30).zip(NODES.into_iter().cycle()) {
        cluster.assert_applied(node, &format!("once {key}"));
    }

    assert_keeps_the_last_results(cluster, RELEASED);
    assert_keeps_the_last_results(cluster, CURRENT);
    cluster.assert_agreement();
}

#[track_caller]
fn assert_keeps_the_last_results(cluster: &mut Cluster, node: u64) {
    assert!(cluster.ask(node, "once 0").starts_with("ResultLost"));
    assert_eq!(cluster.ask(node, "once 28"), "29");
}

fn a_released_leader_accepts_every_key(cluster: &mut Cluster) {
    cluster.elect(RELEASED);
    for node in NODES {
        cluster.assert_applied(node, &format!("once late at {node}"));
    }

    // A retry at any node returns the result, and is not applied.
    for node in NODES {
        let result = cluster.ask(node, &format!("once late at {WIDE}"));
        assert_eq!(result, cluster.count.to_string(), "at node {node}");
    }
    cluster.assert_agreement();
}

fn all_nodes_forget_the_same_keys(cluster: &mut Cluster) {
    cluster.elect(WIDE);
    cluster.count += 1;
    let applied_again = cluster.count.to_string();

    wait_until("the first key to expire", || cluster.ask(RELEASED, "once 0") == applied_again);
    cluster.assert_agreement();
}

fn a_skipped_field_halts_no_released_node(cluster: &mut Cluster) {
    for leader in NODES {
        cluster.elect(leader);
        cluster.assert_applied(WIDE, "execute");
        cluster.assert_agreement();
    }
}

fn a_forgotten_version_is_noticed_after_the_upgrade(cluster: &mut Cluster) {
    cluster.elect(WIDE);
    wait_until("a follower to halt", || {
        cluster.assert_applied(WIDE, "execute");
        cluster.ask(CURRENT, "count") != cluster.count.to_string()
    });

    for node in [RELEASED, CURRENT] {
        wait_until("the reason", || cluster.ask(node, "problem").contains("the same `VERSION`"));
    }
}

struct Cluster {
    nodes: BTreeMap<u64, Node>,
    addresses: Vec<String>,
    directory: TempDir,
    /// How many commands should have been applied.
    count: u64,
}

impl Cluster {
    fn new() -> Self {
        let ports = free_ports(NODES.len());
        Self {
            nodes: BTreeMap::new(),
            addresses: ports.iter().map(|port| format!("127.0.0.1:{port}")).collect(),
            directory: TempDir::new().expect("a temporary directory"),
            count: 0,
        }
    }

    /// Starts a node, after killing its previous process.
    fn start(&mut self, id: u64, binary: &Path, program: &str) {
        self.nodes.remove(&id);

        let mut command = Command::new(binary);
        command.arg(program).arg(id.to_string());
        command.arg(self.directory.path().join(id.to_string())).args(&self.addresses);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());

        let mut process = command.spawn().expect("the node starts");
        let responses = BufReader::new(process.stdout.take().expect("the output is piped"));
        self.nodes.insert(id, Node { process, responses });
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node was started")
    }

    fn ask(&mut self, id: u64, request: &str) -> String {
        self.node(id).send(request);
        self.node(id).receive()
    }

    /// Runs a step while a node works through a queue of commands. Each must be applied once.
    #[track_caller]
    fn while_executing(&mut self, id: u64, step: impl FnOnce(&mut Self)) {
        for _ in 0..QUEUED_COMMANDS {
            self.node(id).send("execute");
        }

        step(self);

        for _ in 0..QUEUED_COMMANDS {
            self.count += 1;
            assert_eq!(self.node(id).receive(), self.count.to_string(), "at node {id}");
        }
    }

    fn elect(&mut self, leader: u64) {
        wait_until("the leader change", || {
            for node in NODES.into_iter().filter(|node| *node != leader) {
                self.ask(node, &format!("transfer {leader}"));
            }
            NODES.into_iter().all(|node| self.ask(node, "leader") == leader.to_string())
        });
    }

    #[track_caller]
    fn assert_applied(&mut self, node: u64, request: &str) {
        self.count += 1;
        assert_eq!(self.ask(node, request), self.count.to_string(), "{request:?} at node {node}");
    }

    /// Checks the count of each node, and their digests, which include the remembered keys.
    #[track_caller]
    fn assert_agreement(&mut self) {
        for node in NODES {
            assert_eq!(self.ask(node, "count"), self.count.to_string(), "at node {node}");
        }
        assert_eq!(self.ask(CURRENT, "compare"), "1 distinct among 3");
    }
}

struct Node {
    process: Child,
    responses: BufReader<ChildStdout>,
}

impl Node {
    fn send(&mut self, request: &str) {
        let requests = self.process.stdin.as_mut().expect("the input is piped");
        writeln!(requests, "{request}").expect("the node is running");
    }

    fn receive(&mut self) -> String {
        let mut response = String::new();
        self.responses.read_line(&mut response).expect("the node responds");
        response.trim_end().to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        _ = self.process.kill();
        _ = self.process.wait();
    }
}
