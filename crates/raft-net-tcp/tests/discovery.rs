//! Nodes that find each other, or find that they must not.

use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, channel};

use raft_core::{Index, Position, Term};
use raft_net_tcp::{
    Directory, DirectoryId, Discovery, Finding, Introduction, NetEvent, Network, RefusalCode,
    RequestsError, inquire,
};
use tempfile::TempDir;

use crate::common::{Node, PATIENCE, config, id, listener};

struct Discovering {
    node: Node,
    findings: Receiver<Finding>,
    _dir: TempDir,
}

/// Starts a node of feature level 4 that has applied its log up to `index`.
fn start(node: u64, peers: &[(u64, SocketAddr)], timeline: u64, index: u64) -> Discovering {
    let (dir, mut config) = (tempfile::tempdir().unwrap(), config(node, peers));
    let path = dir.path().to_owned();
    config.directory = Some(Directory { id: DirectoryId::new(node), path, rejoins: false });
    let mut discovery = Discovery::default();
    discovery.last = Position::new(Term::new(1), Index::new(index));
    (discovery.applied, discovery.was_always_alone) = (discovery.last, true);
    let ((tell, events), (found, findings)) = (channel(), channel());
    let network = Network::start_discovering(
        listener().0,
        config,
        Introduction::new(4).with_timeline(timeline),
        discovery,
        move |event| _ = tell.send(event),
        move |finding| _ = found.send(finding),
    );
    let network = network.unwrap();
    network.require_feature_level(4);
    Discovering { node: Node { id: id(node), network, events }, findings, _dir: dir }
}

fn refusal(node: &Node) -> RefusalCode {
    node.wait("a refusal", |event| match event {
        NetEvent::PeerRefused { refusal, .. } => Some(refusal.code),
        _ => None,
    })
}

#[test]
fn an_unknown_caller_that_knows_more_gets_messages_and_nothing_else() {
    let behind = start(1, &[], 7, 10);
    behind.node.network.requests().accept(|_, _| {});
    let ahead = start(2, &[(1, behind.node.address())], 7, 11);
    behind.node.wait_connected(id(2));
    let refused = ahead.node.network.requests().connect(id(1));
    assert!(matches!(refused, Err(RequestsError::Failed(why)) if why.contains("as a member")));
    assert_eq!(
        inquire(&behind.node.address().to_string(), &raft_net_tcp::Security::default(), PATIENCE)
            .unwrap()
            .peers,
        []
    );
    behind.node.network.set_peer(id(2), "").unwrap();
    ahead.node.network.requests().connect(id(1)).unwrap();
}

#[test]
fn an_unknown_caller_that_knows_no_more_was_removed_and_finds_that_out() {
    let member = start(1, &[], 7, 10);
    let removed = start(2, &[(1, member.node.address())], 7, 10);
    assert_eq!(refusal(&removed.node), RefusalCode::Sender);
    assert_eq!(removed.findings.recv_timeout(PATIENCE), Ok(Finding::Removed { peer: id(1) }));
}

#[test]
fn a_node_that_is_alone_gives_way_to_another_timeline_that_counts_on_it() {
    let later = start(1, &[], 8, 3);
    let earlier = start(2, &[(1, later.node.address())], 7, 100);
    let address = earlier.node.address().to_string();
    let found = Finding::EarlierFounding { peer: id(2), address };
    assert_eq!(later.findings.recv_timeout(PATIENCE), Ok(found));
    assert_eq!(refusal(&earlier.node), RefusalCode::Cluster);
}

#[test]
fn an_earlier_release_shows_an_earlier_founding_unless_it_was_added() {
    let alone = start(1, &[], 8, 3);
    let _stranger = Node::start(config(2, &[(1, alone.node.address())]));
    let found = Finding::EarlierFounding { peer: id(2), address: String::new() };
    assert_eq!(alone.findings.recv_timeout(PATIENCE), Ok(found));

    let grown = start(1, &[], 8, 3);
    grown.node.network.set_peer(id(2), "").unwrap();
    let joiner = Node::start(config(2, &[(1, grown.node.address())]));
    assert_eq!(refusal(&joiner), RefusalCode::Version);
    grown.node.network.remove_peer(id(2));
    assert_eq!(refusal(&joiner), RefusalCode::Sender);
    assert!(grown.findings.try_recv().is_err());
}
