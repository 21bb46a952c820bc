//! When an empty node founds a cluster or rejoins one, and when it waits.

use std::fs;
use std::net::TcpListener;
use std::sync::mpsc::channel;
use std::time::Duration;

use raft_core::Rejection;
use raft_node::{
    Node, NodeId, Problem, RejoinError, RequestError, Resolution, Settings, StartError,
    permit_bootstrap, resolve,
};

use crate::problems::without_exit;
use crate::{Cluster, TIMEOUT, Text, calm, ports, settings, wait_until};

const FOR_FOUNDERS: &str = "all initial members";
const FOR_PERMISSION: &str = "raft_node::permit_bootstrap";
const FOR_CONFIRMATION: &str = "Resolution::Rejoin";

/// Waits until the node waits for something that `text` names. It must not run before.
#[track_caller]
pub(crate) fn wait_for_reason(node: &Node<Text>, text: &str) {
    wait_until(text, || node.waits_for().expect("the node still waits").contains(text));
}

fn text(node: &Node<Text>) -> String {
    node.read(|text| String::from_utf8(text.0.clone()).unwrap()).unwrap()
}

/// Returns three nodes with the text `x`, each of which has met the others.
fn cluster_with_data() -> Cluster {
    let cluster = Cluster::start(3);
    cluster.write("x");
    for (id, node) in &cluster.nodes {
        assert_eq!(text(node), "x");
        wait_until("the node has met the others", || {
            let file = fs::read(cluster.dir(*id).join(raft_net_tcp::PEERS_FILE));
            let peers = raft_net_tcp::peers_file::decode(&file.unwrap_or_default());
            peers.is_ok_and(|peers| peers.met.len() == 2)
        });
    }
    cluster
}

fn empty(cluster: &mut Cluster, id: u64) {
    cluster.nodes.remove(&id);
    fs::remove_dir_all(cluster.dir(id)).unwrap();
}

#[test]
fn nodes_that_start_in_turn_form_their_cluster_with_the_last_one() {
    for are_ports_bound in [true, false] {
        let mut cluster = Cluster::unstarted(3, |_| Text::default());
        cluster.listeners.retain(|_, _| are_ports_bound);
        for id in 1..=2 {
            cluster.start_node(id, |settings| settings.timeout = TIMEOUT);
            wait_for_reason(&cluster.nodes[&id], &cluster.members[&3]);
        }

        let early = cluster.nodes[&1].submit(b"early");
        cluster.start_node(3, |_| {});
        assert_eq!(cluster.nodes[&2].status().unwrap().members.len(), 3);
        assert_eq!(early.wait(), Ok(5));
    }
}

#[test]
fn nodes_with_different_member_lists_do_not_found_a_cluster() {
    let mut cluster = Cluster::unstarted(3, |_| Text::default());
    cluster.start_node(1, |settings| {
        settings.members.retain(|id, _| id.get() == 1);
        settings.is_production = true;
    });
    wait_for_reason(&cluster.nodes[&1], FOR_PERMISSION);

    for id in [2, 3] {
        cluster.start_node(id, |_| {});
        wait_for_reason(&cluster.nodes[&id], FOR_FOUNDERS);
    }

    cluster.stop(1);
    cluster.start_node(1, |_| {});
    cluster.wait_until_all_run();
}

#[test]
fn a_waiting_node_fails_its_requests_with_the_reason_and_can_be_stopped() {
    let mut cluster = Cluster::unstarted(2, |_| Text::default());
    cluster.listeners.remove(&2);
    cluster.start_node(1, |settings| settings.timeout = Duration::from_millis(100));
    let node = &cluster.nodes[&1];

    // Any one request times out if the machine stalls until its deadline.
    wait_until("a request names the reason", || {
        let error = node.submit(b"x").wait().unwrap_err();
        assert!(!error.may_be_applied(), "{error}");
        matches!(error, RequestError::Waiting(why) if why.contains(FOR_FOUNDERS))
    });
    wait_until("a single attempt finds no leader", || {
        let (sender, result) = channel();
        node.propose_then(b"x", move |it| _ = sender.send(it));
        result.recv().unwrap() == Err(RequestError::Rejected(Rejection::NotLeader { leader: None }))
    });

    let changes = node.changes();
    cluster.stop(1);
    assert!(changes.last().unwrap().is_stopped);
    assert_eq!(cluster.dir(1).read_dir().unwrap().count(), 0);
    TcpListener::bind(&cluster.members[&1]).expect("the port is free");
}

#[test]
fn invalid_settings_fail_the_start_of_a_node_that_would_wait() {
    let cluster = Cluster::unstarted(2, |_| Text::default());
    let mut members = cluster.members.clone();
    members.insert(1, ports::free_address());
    let start = |change: &dyn Fn(&mut Settings)| {
        let mut settings = settings(1, members.clone(), cluster.dir.path());
        change(&mut settings);
        Node::start(settings, Text::default()).unwrap_err()
    };

    let error = start(&|it| it.heartbeat_interval = it.election_timeout.0);
    assert!(matches!(error, StartError::Core(_)), "{error}");

    fs::write(cluster.dir(9), "a file").unwrap();
    let error = start(&|it| it.dir = cluster.dir(9).join("data"));
    assert!(error.to_string().contains("9/data"), "{error}");
}

#[test]
fn a_waiting_node_does_not_start_on_data_that_appears_under_it() {
    let mut cluster = cluster_with_data();
    cluster.nodes.remove(&1);
    let volume = cluster.dir(9);
    fs::rename(cluster.dir(1), &volume).unwrap();
    cluster.start_node(1, |settings| settings.problems = without_exit().0);
    wait_for_reason(&cluster.nodes[&1], FOR_CONFIRMATION);

    // As with a copy, the files arrive one by one.
    fs::rename(volume.join("meta"), cluster.dir(1).join("meta")).unwrap();

    wait_until("the start fails", || cluster.nodes[&1].problem().is_some());
    let problem = cluster.nodes[&1].problem().unwrap().to_string();
    assert!(problem.contains("data has appeared"), "{problem}");
}

#[test]
fn a_restored_node_does_not_found_a_cluster_under_another_name() {
    let cluster = Cluster::start(1);
    cluster.write("x");
    let backup = cluster.dir.path().join("backup");
    cluster.nodes[&1].backup(&backup).unwrap();

    let old = || settings(1, [(1, ports::free_address())].into(), &cluster.dir(9));
    let mut new = old();
    new.cluster = "restored".into();
    raft_node::restore(&backup, &new).unwrap();

    let error = Node::start(old(), Text::default()).unwrap_err();
    assert!(error.to_string().contains("the name that the restore had"), "{error}");
    assert_eq!(text(&Node::start(new, Text::default()).unwrap()), "x");
}

#[test]
fn two_emptied_nodes_of_three_found_no_second_cluster() {
    let mut cluster = cluster_with_data();
    cluster.nodes.clear();
    (1..=2).for_each(|id| empty(&mut cluster, id));

    for _restart in 0..2 {
        cluster.nodes.clear();
        (1..=2).for_each(|id| cluster.start_node(id, |_| {}));
        cluster.nodes.values().for_each(|node| wait_for_reason(node, &cluster.members[&3]));
    }

    cluster.start_node(3, |_| {});
    (1..=2).for_each(|id| wait_for_reason(&cluster.nodes[&id], FOR_CONFIRMATION));
}

#[test]
fn in_production_one_permission_founds_a_cluster_once() {
    let mut cluster = Cluster::unstarted(3, |_| Text::default());
    let start_and_wait = |cluster: &mut Cluster| {
        (1..=3).for_each(|id| cluster.start_node(id, |it| it.is_production = true));
        cluster.nodes.values().for_each(|node| wait_for_reason(node, FOR_PERMISSION));
    };
    start_and_wait(&mut cluster);

    permit_bootstrap(cluster.dir(2)).unwrap();
    cluster.wait_until_all_run();
    cluster.write("x");

    // Neither that permission nor one for a node with data outlasts the logs.
    permit_bootstrap(cluster.dir(1)).unwrap();
    cluster.nodes.clear();
    for file in (1..=3).flat_map(|id| cluster.dir(id).read_dir().unwrap()) {
        let path = file.unwrap().path();
        if !path.ends_with(raft_driver::lifecycle::IDENTITY) {
            fs::remove_file(path).unwrap();
        }
    }
    start_and_wait(&mut cluster);
}

#[test]
fn an_address_beyond_loopback_means_production() {
    let dir = tempfile::tempdir().unwrap();
    let settings_at = |address: &str| Settings::new("test", 1, [(1, address)], dir.path());

    for local in ["127.0.0.1:0", "[::1]:7000", "localhost:7000"] {
        assert_eq!(settings_at(local).election_timeout.0, Duration::from_millis(150));
    }

    // A single node calls nobody, and listens on loopback here.
    for remote in ["192.0.2.1:7000", "0.0.0.0:7000", "node1:7000"] {
        let settings = settings_at(remote);
        assert_eq!(settings.heartbeat_interval, Duration::from_millis(100));
        assert_eq!(settings.election_timeout.0, Duration::from_secs(1));

        let mut settings = calm(settings);
        settings.listener = Some(TcpListener::bind("127.0.0.1:0").unwrap());
        wait_for_reason(&Node::start(settings, Text::default()).unwrap(), FOR_PERMISSION);
    }
}

#[test]
fn an_emptied_member_rejoins_when_that_is_confirmed() {
    let mut cluster = cluster_with_data();
    empty(&mut cluster, 2);
    cluster.start_node(2, |settings| settings.timeout = TIMEOUT);
    wait_for_reason(&cluster.nodes[&2], FOR_CONFIRMATION);

    resolve(cluster.dir(2), Resolution::Rejoin).unwrap();
    assert_eq!(text(&cluster.nodes[&2]), "x");
}

#[test]
fn a_copy_does_not_take_the_seat_of_a_member_that_restarts() {
    let mut cluster = cluster_with_data();
    cluster.stop(3);

    let mut members = cluster.members.clone();
    members.insert(3, ports::free_address());
    let copy = Node::start(settings(3, members, &cluster.dir(9)), Text::default()).unwrap();
    wait_for_reason(&copy, FOR_CONFIRMATION);

    cluster.start_node(3, |_| {});
    assert_eq!(text(&cluster.nodes[&3]), "x");
    wait_for_reason(&copy, "give this node its own id");
}

#[test]
fn a_longer_member_list_does_not_split_the_cluster_of_a_single_node() {
    let mut cluster = Cluster::unstarted(3, |_| Text::default());
    cluster.start_node(1, |settings| settings.members.retain(|id, _| *id == NodeId::new(1)));
    cluster.write("x");
    cluster.stop(1);

    let (handler, _problems) = without_exit();
    for id in 2..=3 {
        cluster.start_node(id, |settings| settings.problems = handler.clone());
        wait_for_reason(&cluster.nodes[&id], FOR_FOUNDERS);
    }

    cluster.start_node(1, |_| {});
    for id in 2..=3 {
        let node = &cluster.nodes[&id];
        let problem = node.changes().last().unwrap().problem.unwrap();
        assert!(matches!(problem, Problem::StartFailed(_)), "{problem}");
        assert!(problem.to_string().contains("Node::add_learner"), "{problem}");
        assert_eq!(node.read_local(|_| ()), Err(RequestError::ShuttingDown));
    }
    assert_eq!(text(&cluster.nodes[&1]), "x");
}

#[test]
fn an_emptied_node_remembers_that_it_was_a_member_until_it_is_told_otherwise() {
    let mut cluster = cluster_with_data();
    cluster.stop(3);
    empty(&mut cluster, 2);

    let mut settings = settings(2, cluster.members.clone(), cluster.dir.path());
    settings.rejoins = true;
    // A rejoin gives up after twenty of these.
    settings.heartbeat_interval = Duration::from_millis(20);
    settings.election_timeout = (Duration::from_millis(60), Duration::from_millis(100));
    let waited = Node::start(settings, Text::default()).unwrap_err();
    assert!(matches!(waited, StartError::Rejoin(RejoinError::Unanswered { .. })), "{waited}");

    cluster.stop(1);
    cluster.start_node(2, |_| {});
    wait_for_reason(&cluster.nodes[&2], "Resolution::Separate");

    resolve(cluster.dir(2), Resolution::Separate).unwrap();
    wait_for_reason(&cluster.nodes[&2], FOR_FOUNDERS);
}
