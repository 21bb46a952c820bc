//! When an empty node founds a cluster, and when it does not.

use std::fs;
use std::thread;

use raft_node::{Bootstrap, Node, RejoinError, Resolution, StartError, resolve};

use crate::{Cluster, Text, settings};

#[test]
fn with_all_the_nodes_bootstrap_together_and_one_that_never_bootstraps_follows() {
    let mut cluster = Cluster::unstarted(3, |_| Text::default());
    let start = |(id, listener)| {
        let mut settings = settings(id, cluster.members.clone(), cluster.dir.path());
        settings.listener = Some(listener);
        settings.bootstrap = if id == 3 { Bootstrap::Never } else { Bootstrap::All };
        (id, thread::spawn(|| Node::start(settings, Text::default()).unwrap()))
    };
    let starting: Vec<_> = std::mem::take(&mut cluster.listeners).into_iter().map(start).collect();
    cluster.nodes.extend(starting.into_iter().map(|(id, thread)| (id, thread.join().unwrap())));
    cluster.change(|leader| leader.propose(b"a".as_slice()).map(drop));
    crate::wait_until("the third follows", || {
        cluster.nodes[&3].read_local(|it| !it.0.is_empty()).unwrap()
    });
}

#[test]
fn an_emptied_node_remembers_that_it_was_a_member_until_it_is_told_otherwise() {
    let mut cluster = Cluster::start(3);
    cluster.change(|leader| leader.propose(b"a".as_slice()).map(drop));
    crate::wait_until("all have met", || {
        let file =
            |id| fs::read(cluster.dir(id).join(raft_net_tcp::PEERS_FILE)).unwrap_or_default();
        raft_net_tcp::peers_file::decode(&file(1)).is_ok_and(|peers| peers.met.len() == 2)
    });

    cluster.stop(2);
    cluster.stop(3);
    fs::remove_dir_all(cluster.dir(2)).unwrap();
    let start = |cluster: &Cluster| {
        let mut settings = settings(2, cluster.members.clone(), cluster.dir.path());
        // An empty node gives up after twenty of these.
        settings.heartbeat_interval = std::time::Duration::from_millis(20);
        settings.election_timeout =
            (settings.heartbeat_interval * 3, settings.heartbeat_interval * 5);
        Node::start(settings, Text::default())
    };

    let waited = start(&cluster).map(drop).unwrap_err();
    assert!(matches!(waited, StartError::Rejoin(RejoinError::Unanswered { .. })), "{waited}");

    cluster.stop(1);
    let remembered = start(&cluster).map(drop).unwrap_err();
    assert!(remembered.to_string().contains(&cluster.members[&1]), "{remembered}");

    resolve(cluster.dir(2), Resolution::Separate).unwrap();
    start(&cluster).unwrap().stop();
}
