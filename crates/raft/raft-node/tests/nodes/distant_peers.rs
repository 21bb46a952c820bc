//! An empty node whose peers need much longer to respond than its Raft timing suggests.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, io, thread};

use raft_net_tcp::{PEERS_FILE, peers_file};
use raft_node::{Node, Settings};

use crate::founding::wait_for_reason;
use crate::{Cluster, Text, ports, settings, wait_until};

const DELAY: Duration = Duration::from_millis(500);

#[test]
fn an_emptied_node_does_not_bootstrap_beside_a_distant_member() {
    let mut cluster = cluster_with_emptied_second_node();
    cluster.stop(3);

    // At its old address, the node would also learn of the cluster from the calls of node 1.
    cluster.members.insert(2, ports::free_address());
    let node = Node::start(distant_settings(&cluster, 0), Text::default()).unwrap();

    wait_for_reason(&node, "Resolution::Rejoin");
}

#[test]
fn an_emptied_node_rejoins_distant_members() {
    let cluster = cluster_with_emptied_second_node();
    let mut settings = distant_settings(&cluster, 0);
    settings.rejoins = true;

    Node::start(settings, Text::default()).unwrap().stop();
}

#[test]
fn a_rejoin_asks_again_after_a_round_that_has_outlasted_its_timeout() {
    let mut cluster = cluster_with_emptied_second_node();

    // At its old address, the node would not depend on the responses.
    cluster.members.insert(2, ports::free_address());
    let mut settings = distant_settings(&cluster, 1);
    settings.rejoins = true;

    Node::start(settings, Text::default()).unwrap().stop();
}

fn cluster_with_emptied_second_node() -> Cluster {
    let mut cluster = Cluster::start(3);
    cluster.change(|leader| leader.propose(b"a".as_slice()).map(drop));
    for (id, node) in &cluster.nodes {
        wait_until("the node has the command", || node.read_local(|it| !it.0.is_empty()).unwrap());
        wait_until("the node has met the others", || {
            let file = fs::read(cluster.dir(*id).join(PEERS_FILE)).unwrap_or_default();
            peers_file::decode(&file).is_ok_and(|peers| peers.met.len() == 2)
        });
    }

    cluster.stop(2);
    fs::remove_dir_all(cluster.dir(2)).unwrap();
    cluster
}

/// Returns settings for node 2 with a proxy in front of each running node. Each proxy never
/// responds to its first `ignored` connections.
fn distant_settings(cluster: &Cluster, ignored: usize) -> Settings {
    let mut members = cluster.members.clone();
    for id in cluster.nodes.keys() {
        members.insert(*id, start_delaying_proxy(cluster.members[id].clone(), ignored));
    }

    // Even twenty election timeouts are shorter than the delay.
    let mut settings = settings(2, members, cluster.dir.path());
    settings.heartbeat_interval = Duration::from_millis(5);
    settings.election_timeout = (Duration::from_millis(15), Duration::from_millis(20));
    settings
}

/// Returns the address of a proxy that holds each connection for [`DELAY`] before it forwards it.
fn start_delaying_proxy(target: String, ignored: usize) -> String {
    let address = ports::free_address();
    let listener = TcpListener::bind(&address).unwrap();

    thread::spawn(move || {
        let mut callers = listener.incoming().map_while(Result::ok);
        let _kept_open: Vec<_> = callers.by_ref().take(ignored).collect();

        for caller in callers {
            let target = target.clone();
            thread::spawn(move || {
                thread::sleep(DELAY);
                let Ok(node) = TcpStream::connect(target) else { return };
                thread::scope(|scope| {
                    scope.spawn(|| forward(&caller, &node));
                    forward(&node, &caller);
                });
            });
        }
    });

    address
}

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    // Either side may reset its connection.
    let _ = io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Write);
}
