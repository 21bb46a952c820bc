//! Commands at any node, notifications and metrics.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use raft_core::Rejection;
use raft_node::{NodeId, RequestError, RoleKind};

use crate::probe::probes;
use crate::{Cluster, TIMEOUT, Text, wait_until};

#[test]
fn commands_and_reads_at_all_nodes_succeed_once_while_leadership_moves() {
    let (cluster, _) = probes(3, |settings| {
        // With a snapshot, the outcome of a command could be unknown.
        settings.timeout = TIMEOUT;
        settings.save_after_bytes = u64::MAX;
    });

    let is_over = AtomicBool::new(false);
    let mut results: Vec<_> = std::thread::scope(|scope| {
        let client = |id| {
            let node = &cluster.nodes[&id];
            let is_over = &is_over;
            scope.spawn(move || {
                let mut results = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    let pending: Vec<_> = (0..10).map(|_| node.submit(b"x")).collect();
                    results.extend(pending.into_iter().map(|it| it.wait().unwrap()));

                    let seen = node.read(|it| it.count);
                    // A node that is slow for several election timeouts names the leader.
                    let is_fresh = |count| results.iter().all(|(own, _)| *own <= count);
                    assert!(
                        matches!(seen, Err(RequestError::Elsewhere(_))) || is_fresh(seen.unwrap())
                    );
                }
                results
            })
        };

        let clients = [1, 2, 3].map(client);
        for _ in 0..12 {
            _ = cluster.leader().transfer_leadership(None);
            cluster.nodes[&1].read(|_| ()).ok();
        }

        is_over.store(true, Ordering::Relaxed);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });

    results.sort();
    let total = results.len() as u64;
    assert!(results.iter().map(|(count, _)| *count).eq(1..=total), "each got its own result");
    assert!(results.is_sorted_by(|a, b| a.1 < b.1), "the state sees increasing indexes");
    assert_eq!(cluster.nodes[&1].submit(b"x").wait().unwrap().0, total + 1);
}

#[test]
fn a_command_that_the_leader_never_responds_to_is_applied_once() {
    let (mut cluster, _) = probes(3, |settings| {
        settings.timeout = TIMEOUT;
        settings.save_after_bytes = u64::MAX;
        settings.problems = raft_node::ProblemHandler::without_exit(|_| {});
    });
    cluster.nodes[&1].submit(b"x").wait().unwrap();
    let leader = cluster.leader().id().get();
    let follower = &cluster.nodes[&(leader % 3 + 1)];

    // Without its directory, the leader halts amid the following commands, and does not respond.
    std::fs::rename(cluster.dir(leader), cluster.dir(9)).unwrap();
    let mut counts = BTreeSet::from([1]);
    let mut rounds_after = 0;
    while rounds_after < 2 {
        let pending: Vec<_> = (0..50).map(|_| follower.submit(b"x")).collect();
        for it in pending {
            assert!(counts.insert(it.wait().unwrap().0));
        }
        rounds_after += usize::from(cluster.nodes[&leader].problem().is_some());
    }

    assert_eq!(counts.last(), Some(&(counts.len() as u64)));
    cluster.stop(leader);
}

#[test]
fn followers_forward_although_a_member_has_never_run() {
    let mut cluster = Cluster::unstarted(3, |_| crate::Text::default());
    cluster.start_all_but(3, |settings| {
        settings.never_leads = settings.id.get() == 2;
        settings.timeout = std::time::Duration::from_millis(500);
    });
    cluster.listeners.remove(&3);

    wait_until("the follower forwards", || cluster.nodes[&2].submit(b"x").wait().is_ok());
}

#[test]
fn a_command_that_is_too_large_is_rejected_at_every_node() {
    let cluster = Cluster::start_with(3, |settings| settings.timeout = TIMEOUT);
    for node in cluster.nodes.values() {
        // The first one is too large only with its tag.
        for size in [2 << 20, 5 << 20] {
            let why = node.submit(vec![0; size]).wait().unwrap_err();
            assert!(matches!(why, RequestError::Rejected(Rejection::TooLarge { .. })), "{why}");
        }
    }
}

#[tokio::test]
async fn a_task_follows_the_leader_and_the_members_until_the_node_stops() {
    let mut cluster = Cluster::start(1);
    let mut changes = cluster.nodes[&1].changes();
    while changes.changed().await.unwrap().role != RoleKind::Leader {}

    let operator = std::thread::spawn(move || {
        cluster.add_voter(2);
        cluster.change(|leader| leader.transfer_leadership(Some(NodeId::new(2))));
        cluster
    });

    let one = NodeId::new(1);
    let two = NodeId::new(2);
    let mut seen = changes.changed().await.unwrap();
    while seen.leader != Some(two) || seen.voters != [one, two].into() {
        seen = changes.changed().await.unwrap();
    }
    let cluster = operator.join().unwrap();
    assert_eq!(seen.members[&two].address, cluster.members[&2]);

    drop(cluster);
    assert!(changes.changed().await.unwrap().is_stopped);
    assert!(changes.changed().await.is_none());
}

#[test]
fn metrics_are_prometheus_text() {
    let cluster = Cluster::start(3);
    cluster.write_everywhere();
    let metrics = cluster.nodes[&1].metrics().unwrap();
    let text = metrics.to_string();
    let applied = format!("\nraft_applied_index {}\n", metrics.status.applied);
    for line in
        [&*applied, "\nraft_voters 3\n", "\nraft_peer_connected{peer=\"2\"} ", "{le=\"+Inf\"}"]
    {
        assert!(text.contains(line), "{line} in {text}");
    }
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.split_once(' ').unwrap();
        assert!(name.starts_with("raft_") && value.parse::<f64>().is_ok(), "{line}");
    }
}

/// Relays connections to `inside`. Calling the returned closure silently drops all further bytes of
/// the connections that have forwarded `command`, like a firewall that has lost their state.
fn firewall(outside: TcpListener, inside: SocketAddr, command: &'static [u8]) -> impl Fn() {
    let generation = Arc::new(AtomicU64::new(0));
    let current = Arc::clone(&generation);

    let relay = move |mut from: &TcpStream, mut to: &TcpStream, current: &AtomicU64| {
        let mut bytes = vec![0; 1 << 16];
        let mut used_in = None;
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            let now = current.load(Ordering::SeqCst);
            // The first byte of a frame's body tells forwarded commands from those in an append.
            if length < 100
                && bytes[..length].ends_with(command)
                && bytes[wire::frame::HEADER_BYTES] == 0
            {
                used_in.get_or_insert(now);
            }
            if used_in.is_none_or(|it| it == now) {
                _ = to.write_all(&bytes[..length]);
            }
        }
        _ = to.shutdown(Shutdown::Both);
    };

    std::thread::spawn(move || {
        for caller in outside.incoming().flatten() {
            let Ok(node) = TcpStream::connect(inside) else { continue };
            let current = Arc::clone(&current);
            std::thread::spawn(move || {
                std::thread::scope(|scope| {
                    scope.spawn(|| relay(&caller, &node, &current));
                    relay(&node, &caller, &current);
                });
            });
        }
    });

    move || _ = generation.fetch_add(1, Ordering::SeqCst)
}

#[test]
fn a_follower_replaces_a_connection_that_a_firewall_has_forgotten() {
    let mut cluster = Cluster::unstarted(2, |_| Text::default());
    let inside = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = inside.local_addr().unwrap();
    let forget = firewall(cluster.listeners.insert(1, inside).unwrap(), address, b"forwarded");

    for id in 1..=2 {
        cluster.start_node(id, |settings| {
            settings.never_leads = id == 2;
            settings.timeout = Duration::from_secs(2);
            // A new term would replace the connection too.
            settings.election_timeout = (Duration::from_secs(2), Duration::from_secs(3));
        });
    }

    for _ in 0..2 {
        wait_until("a command is applied", || {
            cluster.nodes[&2].submit(b"forwarded").wait().is_ok()
        });
        forget();
    }
}
