//! A leader that has lost committed entries.

use crossbeam_channel::unbounded;
use kv_node::members::Members;
use kv_proto::FEATURE_LEVEL;
use kv_testkit::{Cluster, wait_for};
use raft_core::{Body, Entries, Entry, Index, Message, NodeId, Payload, Position, Term};
use raft_net_tcp::{Config, Introduction, NetEvent, Network};

use crate::lifecycle::fixtures::bootstrap_only;

/// Two of three nodes were reset to empty logs, and form a majority without the entries that the
/// third had committed with them. The third must neither follow them nor continue to serve its own
/// state: it stops, keeps its data, and prints what to do. The test plays the two nodes.
#[test]
fn a_node_stops_immediately_if_its_leader_contradicts_committed_entries() {
    let mut cluster = Cluster::unstarted(3);
    bootstrap_only(&mut cluster, &[1]);

    let cluster_id = cluster.member_list().parse::<Members>().unwrap().cluster_id();
    let node = NodeId::new(1);
    let leader = NodeId::new(2);
    let listen = cluster.raft_address(2).parse().unwrap();
    let config = Config::new(leader, cluster_id, listen, vec![(node, cluster.raft_address(1))]);
    let (heard, messages) = unbounded();
    let listener = std::net::TcpListener::bind(listen).unwrap();
    let introduction = Introduction::new(FEATURE_LEVEL);
    let on_event = move |event| drop(heard.send(event));
    let network = Network::start_introduced(listener, config, introduction, on_event).unwrap();

    // Messages are lost until the connection is established.
    wait_for("the entry of term 1 to be committed", || {
        network.send(append(1));
        messages.try_iter().find(|event| {
            let matched = Body::Appended { matched: Index::new(1) };
            matches!(event, NetEvent::Message(message) if message.body == matched)
        })
    });

    let status = wait_for("the node to stop", || {
        network.send(append(2));
        cluster.exit_status(1)
    });

    let said = cluster.log(1);
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("contradicts") && said.contains("Keep this data directory"), "{said}");
    assert!(!said.contains("panicked"), "{said}");
    network.shutdown();
}

/// The first entry of a leader in this term, marked as committed.
fn append(term: u64) -> Message {
    let at = Position { term: Term::new(term), index: Index::new(1) };
    let entries = Entries::from(vec![Entry { at, payload: Payload::Noop }]);
    Message {
        from: NodeId::new(2),
        to: NodeId::new(1),
        term: Term::new(term),
        body: Body::Append { prev: Position::ORIGIN, entries, commit: Index::new(1) },
    }
}
