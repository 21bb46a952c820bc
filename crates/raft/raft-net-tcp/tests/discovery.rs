//! Nodes that find each other, or find that they must not.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use std::{io, thread};

use raft_core::{Index, Position, Term};
use raft_lifecycle::{Intent, RecoveryPoint, Response};
use raft_net_tcp::{
    Directory, DirectoryId, Discovery, Finding, Introduction, NetEvent, Network, RefusalCode,
    RequestsError, Security, inquire, inquire_all,
};
use tempfile::TempDir;

use crate::common::{Node, TIMEOUT, config, id, listener, pair};

struct Discovering {
    node: Node,
    findings: Receiver<Finding>,
    _dir: TempDir,
}

/// Starts a node of feature level 4 that has applied its log up to `index`.
fn start(node: u64, peers: &[(u64, SocketAddr)], timeline: u64, index: u64) -> Discovering {
    start_on(listener().0, node, peers, timeline, index)
}

fn start_on(
    listener: TcpListener,
    node: u64,
    peers: &[(u64, SocketAddr)],
    timeline: u64,
    index: u64,
) -> Discovering {
    start_with(Discovery::default(), listener, node, peers, timeline, index)
}

fn start_with(
    mut discovery: Discovery,
    listener: TcpListener,
    node: u64,
    peers: &[(u64, SocketAddr)],
    timeline: u64,
    index: u64,
) -> Discovering {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(node, peers);
    let path = dir.path().to_owned();
    config.directory =
        Some(Directory { id: DirectoryId::new(100 * timeline + node), path, rejoins: false });

    discovery.last = Position::new(Term::new(1), Index::new(index));
    discovery.applied = discovery.last;
    let (tell, events) = channel();
    let (found, findings) = channel();
    let network = Network::start_discovering(
        listener,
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
fn a_roster_has_the_members_of_the_log_whose_addresses_are_not_applied_yet() {
    let started = start(1, &[], 7, 10);
    let mut members = raft_core::ClusterConfig::of_voters([id(1)]);
    members.learners.insert(id(3));
    started.node.network.progress().note_members(members.into());

    let address = started.node.address().to_string();
    let roster = inquire(&address, &Security::default(), TIMEOUT).unwrap();
    let peers: Vec<_> = roster.peers.iter().map(|it| (it.id, it.is_voter)).collect();
    assert_eq!(peers, [(id(3), Some(false))]);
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
        inquire(&behind.node.address().to_string(), &raft_net_tcp::Security::default(), TIMEOUT)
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
    assert_eq!(removed.findings.recv_timeout(TIMEOUT), Ok(Finding::Removed { peer: id(1) }));
}

/// Starts a relay to `target` that drops every third inquiry. The receiver is told of each loss.
fn relay_that_loses_inquiries(target: SocketAddr) -> (SocketAddr, Receiver<()>) {
    let (listener, address) = listener();
    let (lost, losses) = channel();

    thread::spawn(move || {
        let mut inquiries = 0;
        for caller in listener.incoming().flatten() {
            // A hello is written as a whole, and has the magic number of its purpose.
            let mut hello = [0; 64];
            let _ = caller.peek(&mut hello);
            if hello.windows(8).any(|magic| magic == b"raft-ask") {
                inquiries += 1;
                if inquiries % 3 == 0 {
                    let _ = lost.send(());
                    continue;
                }
            }

            let Ok(called) = TcpStream::connect(target) else { return };
            forward(&caller, &called);
            forward(&called, &caller);
        }
    });
    (address, losses)
}

fn forward(from: &TcpStream, to: &TcpStream) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().unwrap());
    thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    });
}

/// Starts node 2 with a configuration in which it votes beside node 1.
fn start_former_member(mut discovery: Discovery, peer: SocketAddr) -> Discovering {
    discovery.members = Some(raft_core::ClusterConfig::of_voters([id(1), id(2)]).into());
    start_with(discovery, listener().0, 2, &[(1, peer)], 7, 10)
}

#[test]
fn a_former_member_can_find_out_in_two_rounds_that_it_was_removed() {
    // Each lost inquiry restarts the grace period, so only the rule of two rounds can decide.
    let member = start(1, &[], 7, 10);
    let (relay, _) = relay_that_loses_inquiries(member.node.address());

    let mut discovery = Discovery::default();
    discovery.reports_removal_early = true;
    let removed = start_former_member(discovery, relay);

    assert_eq!(removed.findings.recv_timeout(TIMEOUT), Ok(Finding::Removed { peer: id(1) }));
}

#[test]
fn by_default_a_program_has_the_grace_period_to_stop_its_removed_node() {
    let member = start(1, &[], 7, 10);
    let (relay, losses) = relay_that_loses_inquiries(member.node.address());
    let removed = start_former_member(Discovery::default(), relay);

    // The third round has begun, so two have shown the removal.
    losses.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(removed.findings.try_recv().ok(), None);
}

#[test]
fn an_initial_member_gives_way_only_to_a_majority_that_misses_it() {
    let [(one, at_one), (two, at_two), (three, at_three)] = [(); 3].map(|()| listener());
    let lost = start_on(one, 1, &[(2, at_two), (3, at_three)], 7, 100);
    let survivor = start_on(two, 2, &[(1, at_one), (3, at_three)], 7, 100);
    survivor.node.wait_connected(id(1));

    drop(lost);
    let twin = start_on(TcpListener::bind(at_one).unwrap(), 1, &[], 8, 3);
    assert_eq!(refusal(&survivor.node), RefusalCode::Cluster);
    assert_eq!(twin.node.network.stats_reader().foreign_nodes(), [(id(2), at_two.to_string())]);
    // Long enough for several rounds of inquiries.
    assert!(twin.findings.recv_timeout(Duration::from_secs(1)).is_err());

    let _third = start_on(three, 3, &[(1, at_one), (2, at_two)], 7, 100);
    assert!(matches!(twin.findings.recv_timeout(TIMEOUT), Ok(Finding::EarlierFounding { .. })));
}

#[test]
fn a_node_of_another_timeline_is_not_told_that_it_was_removed() {
    let member = start(1, &[], 8, 300);
    let leftover = start(4, &[(1, member.node.address())], 7, 100);
    assert_eq!(refusal(&leftover.node), RefusalCode::Cluster);
}

#[test]
fn a_node_that_entered_a_restored_cluster_early_rejects_another_name() {
    let (member_listener, member_address) = listener();
    let (listener, address) = listener();
    let config = config(2, &[(1, member_address)]);
    let mut intent = Intent::new(id(2), config.cluster_id, BTreeMap::new());
    intent.name = Some("staging-2".into());

    let mut discovery = Discovery::default();
    discovery.intent = Some(intent);
    discovery.has_joined = true;
    discovery.marks.lineage.succeed(99);
    let _entrant =
        Network::start_discovering(listener, config, Introduction::new(4), discovery, drop, drop)
            .unwrap();

    let mut discovery = Discovery::default();
    discovery.names.insert(id(2), "production-2".into());
    let member = start_with(discovery, member_listener, 1, &[(2, address)], 7, 100);

    assert_eq!(refusal(&member.node), RefusalCode::Cluster);
}

#[test]
fn a_node_that_has_not_finished_its_rejoin_is_no_witness_for_another() {
    let dir = TempDir::new().unwrap();
    let mut config = config(1, &[]);
    let (listener, address) = listener();
    let path = dir.path().to_owned();
    config.directory = Some(Directory { id: DirectoryId::new(7), path, rejoins: true });
    let introduction = Introduction::new(4);
    let discovery = Discovery::default();
    let _network =
        Network::start_discovering(listener, config, introduction, discovery, drop, drop).unwrap();

    let outcomes = inquire_all([address.to_string()].into(), &Security::default(), TIMEOUT);
    assert!(matches!(outcomes[..], [(_, Ok(Response::Former))]), "{outcomes:?}");
}

#[test]
fn only_a_node_that_dials_a_recovered_voter_is_told_of_the_recovery() {
    let survivor = start(1, &[], 7, 100);
    let address = survivor.node.address();
    let old = start(2, &[(1, address)], 7, 100);
    let voters = raft_core::ClusterConfig::of_voters([id(1), id(2)]);
    old.node.network.progress().note_members(voters.into());
    survivor.node.network.set_peer(id(2), old.node.address().to_string()).unwrap();
    old.node.wait_connected(id(1));
    drop(survivor);

    let expected = RecoveryPoint::new(7, DirectoryId::new(701), Position::ORIGIN);
    let mut discovery = Discovery::default();
    discovery.recovered_from.push(expected);
    let listener = TcpListener::bind(address).unwrap();
    let introduction = Introduction::new(4).with_timeline(8);
    let _recovered =
        Network::start_discovering(listener, config(1, &[]), introduction, discovery, drop, drop)
            .unwrap();

    let finding = old.findings.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(finding, Finding::Recovered { point, .. } if point == expected));

    // This inquiry names no member.
    let roster = inquire(&address.to_string(), &Security::default(), TIMEOUT).unwrap();
    assert_eq!(roster.recovered_from.points(), []);
}

#[test]
fn peers_that_announce_their_silence_timeouts_are_pinged_less_often() {
    let (first, at_1) = listener();
    let (second, at_2) = listener();
    let one = start_on(first, 1, &[(2, at_2)], 7, 1);
    let _two = start_on(second, 2, &[(1, at_1)], 7, 1);
    one.node.wait_connected(id(2));

    // A network without discovery writes in every interval, and so serves as the clock.
    let (plain, _peer) = pair(|_| {});
    let writes = |node: &Node| node.network.stats().peers[&id(2)].sent_writes;
    let has_paused = (0..20).any(|_| {
        let before = writes(&one.node);
        let end = writes(&plain) + 10;
        plain.wait_stats(id(2), |stats| stats.sent_writes >= end);
        writes(&one.node) == before
    });

    assert!(has_paused);
    assert!(one.node.network.stats().peers[&id(2)].connected);
}
