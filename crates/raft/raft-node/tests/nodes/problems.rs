//! A node does not end or block the program that hosts it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};

use raft_node::replica::DiskState;
use raft_node::{Node, NodeId, Problem, ProblemHandler, RequestError};

use crate::probe::{Probe, probes, probes_of};
use crate::{Cluster, TIMEOUT, Text, wait_until};

pub(crate) fn without_exit() -> (ProblemHandler, Receiver<Problem>) {
    let (sender, problems) = channel();
    (ProblemHandler::without_exit(move |problem| _ = sender.send(problem.clone())), problems)
}

#[test]
fn a_removed_node_halts_and_its_process_continues() {
    let (handler, problems) = without_exit();
    let cluster = Cluster::start_with(3, |settings| settings.problems = handler.clone());
    cluster.write_everywhere();

    cluster.change(|leader| leader.transfer_leadership(Some(NodeId::new(1))));
    cluster.change(|leader| leader.remove(NodeId::new(3)));

    let last = cluster.nodes[&3].changes().last().unwrap();
    assert!(matches!(last.problem, Some(Problem::Removed { .. })), "{last:?}");
    assert!(problems.iter().any(|problem| problem.is_fatal()));
    assert_eq!(cluster.nodes[&3].read_local(|_| ()), Err(RequestError::ShuttingDown));
    assert!(cluster.nodes[&1].problem().is_none(), "the nodes share only the handler");
    cluster.write(".");
}

/// Neither is alone, so only the rejected handshakes show their removal.
#[test]
fn two_removed_nodes_that_are_connected_to_each_other_halt() {
    let (handler, _problems) = without_exit();
    let mut cluster = Cluster::start(5);
    cluster.write_everywhere();

    // Both stop first, or one could tell the other of its removal.
    (4..=5).for_each(|id| cluster.stop(id));
    for id in [4, 5] {
        cluster.change(|leader| leader.remove(NodeId::new(id)));
    }
    cluster.write_everywhere();

    // The two find each other before any member rejects them.
    (1..=3).for_each(|id| cluster.stop(id));
    for id in [4, 5] {
        cluster.start_node(id, |settings| settings.problems = handler.clone());
    }
    for (id, other) in [(4, 5), (5, 4)] {
        let peers = || cluster.nodes[&id].metrics().unwrap().network.peers;
        wait_until("it connects", || peers()[&NodeId::new(other)].connected);
    }
    (1..=3).for_each(|id| cluster.start_node(id, |_| {}));

    for id in [4, 5] {
        wait_until("it halts", || {
            matches!(cluster.nodes[&id].problem(), Some(Problem::Removed { .. }))
        });
    }
}

#[test]
fn a_panic_in_apply_halts_the_node_without_saving_its_state() {
    let (handler, problems) = without_exit();
    let (mut cluster, _) = probes(1, |settings| settings.problems = handler.clone());
    cluster.nodes[&1].propose(b"x").unwrap();
    assert!(cluster.nodes[&1].propose(b"panic").unwrap_err().may_be_applied());
    assert!(matches!(problems.recv_timeout(TIMEOUT), Ok(Problem::StateFailed(_))));
    assert_eq!(cluster.nodes[&1].submit(b"x").wait(), Err(RequestError::ShuttingDown));
    cluster.stop(1);
    cluster.start_node(1, |settings| settings.problems = handler.clone());
    assert!(matches!(problems.recv_timeout(TIMEOUT), Ok(Problem::StateFailed(_))), "it replays");
}

#[test]
fn a_node_whose_files_are_gone_writes_no_state_that_would_prevent_its_rejoin() {
    for is_replaced in [true, false] {
        let (handler, _problems) = without_exit();
        let (mut cluster, _) = probes(1, |settings| {
            settings.problems = handler.clone();
            settings.save_after_bytes = u64::MAX;
        });
        cluster.nodes[&1].propose(b"x").unwrap();

        let dir = cluster.dir(1);
        if is_replaced {
            std::fs::rename(&dir, cluster.dir(9)).unwrap();
            std::fs::create_dir(&dir).unwrap();
        } else {
            for name in ["state", "meta"] {
                std::fs::remove_file(dir.join(name)).unwrap();
            }
        }
        wait_until("it halts", || {
            _ = cluster.nodes[&1].propose(b"x");
            cluster.nodes[&1].problem().is_some()
        });

        cluster.stop(1);
        assert!(!dir.join("state").exists());
    }
}

#[test]
fn a_panic_in_a_read_or_a_callback_affects_only_its_request() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[&1];
    assert_eq!(node.read(|text| text.0[7]), Err(RequestError::Panicked));
    node.propose_then(b"a", |_| panic!("in a callback"));
    assert_eq!(node.propose(b"b"), Ok(2));
}

fn propose_twice(node: Arc<Node<Text>>, over: Sender<()>) {
    Arc::clone(&node).propose_then(b"a", move |_| {
        Arc::clone(&node).propose_then(b"a", move |_| {
            // The last of these stops the node, on one of its own threads.
            drop(node);
            _ = over.send(());
        });
    });
}

#[test]
fn callbacks_retry_and_drop_their_node_without_a_deadlock() {
    let mut cluster = Cluster::start_with(3, |it| it.never_leads = it.id.get() == 3);
    cluster.write_everywhere();
    let node = Arc::new(cluster.nodes.remove(&3).unwrap());
    let (sender, over) = channel();
    let changes = node.changes();

    for _ in 0..5000 {
        propose_twice(Arc::clone(&node), sender.clone());
    }
    // From here on, only the callbacks own the node.
    propose_twice(node, sender);
    for _ in 0..5001 {
        over.recv_timeout(TIMEOUT).unwrap();
    }

    assert!(changes.last().unwrap().is_stopped);
    wait_until("it has released its directory", || {
        raft_node::recover(cluster.dir(3), Text::default(), cluster.dir(9)).is_ok()
    });
}

/// Stops node 3, and writes until it needs a snapshot. Returns the number of commands.
pub(crate) fn leave_behind<const IS_DURABLE: bool>(
    cluster: &mut Cluster<Probe<IS_DURABLE>>,
) -> u64 {
    cluster.nodes[&3].submit(b"x").wait().unwrap();
    cluster.stop(3);
    let mut count = 0;
    let before = cluster.leader().status().unwrap().node.raft.last.index;
    wait_until("the logs are cut", || {
        count = cluster.nodes[&1].submit([0; 2000]).wait().unwrap().0;
        cluster.nodes.values().all(|it| it.status().unwrap().node.raft.start.index > before)
    });
    count
}

#[test]
fn a_snapshot_that_cannot_be_restored_is_sent_again() {
    let (mut cluster, controls) = probes(3, |settings| settings.timeout = TIMEOUT);
    let count = leave_behind(&mut cluster);
    let (handler, problems) = without_exit();
    controls[2].fails_next_load.store(true, Ordering::Relaxed);
    cluster.start_node(3, |settings| settings.problems = handler);
    wait_until("it catches up", || cluster.nodes[&3].read_local(|it| it.count) == Ok(count));
    assert!(problems.try_iter().any(|problem| matches!(problem, Problem::SnapshotRejected(_))));
}

#[test]
fn a_stop_abandons_the_restore_of_a_snapshot() {
    stop_during_restore(false);
}

#[test]
fn a_restore_that_panics_because_of_a_stop_is_no_problem() {
    stop_during_restore(true);
}

/// A database that ignores the reader's error would commit half a snapshot.
#[test]
fn a_stop_lets_a_durable_state_finish_its_load() {
    let (mut cluster, controls) = probes_of::<true>(3, |settings| settings.timeout = TIMEOUT);
    leave_behind(&mut cluster);
    controls[2].prolongs_loads.store(true, Ordering::SeqCst);
    cluster.start_node(3, |_| {});
    wait_until("it restores a snapshot", || controls[2].is_loading.load(Ordering::SeqCst));

    std::thread::scope(|scope| {
        scope.spawn(|| {
            // This is longer than the node waits before it interrupts any other load.
            std::thread::sleep(std::time::Duration::from_secs(3));
            controls[2].prolongs_loads.store(false, Ordering::SeqCst);
        });
        cluster.stop(3);
    });
    assert!(!controls[2].is_loading.load(Ordering::SeqCst), "its reader has failed");
}

fn stop_during_restore(unwraps_reads: bool) {
    let (mut cluster, controls) = probes(3, |settings| settings.timeout = TIMEOUT);
    let count = leave_behind(&mut cluster);
    let (handler, problems) = without_exit();
    controls[2].prolongs_loads.store(true, Ordering::SeqCst);
    controls[2].unwraps_reads.store(unwraps_reads, Ordering::SeqCst);
    cluster.start_node(3, |settings| settings.problems = handler);
    wait_until("it restores a snapshot", || controls[2].is_loading.load(Ordering::SeqCst));

    cluster.stop(3);
    assert!(controls[2].is_loading.load(Ordering::SeqCst), "it has waited for the whole restore");
    let is_of_restore = |it: &Problem| it.is_fatal() || matches!(it, Problem::SnapshotRejected(_));
    assert!(problems.try_iter().find(is_of_restore).is_none());

    controls[2].prolongs_loads.store(false, Ordering::SeqCst);
    cluster.start_node(3, |settings| settings.timeout = TIMEOUT);
    wait_until("it catches up", || cluster.nodes[&3].read_local(|it| it.count) == Ok(count));
}

#[test]
fn a_panic_in_a_digest_or_in_the_last_save_is_reported_and_halts_nothing() {
    let (handler, problems) = without_exit();
    let (mut cluster, controls) = probes(1, |settings| {
        settings.problems = handler.clone();
        settings.save_after_bytes = u64::MAX;
    });
    let expect_report = |task: &str| {
        let problem = problems.recv_timeout(TIMEOUT).unwrap();
        let expected = format!("{task} panicked: a mistake in a view");
        assert!(!problem.is_fatal() && problem.to_string().contains(&expected), "{problem}");
    };
    cluster.nodes[&1].propose(b"x").unwrap();

    controls[0].saves_in_background.store(true, Ordering::SeqCst);
    controls[0].panics_in_views.store(true, Ordering::SeqCst);
    // The comparison lacks the only digest, so its result does not matter.
    _ = cluster.nodes[&1].compare_states_within(std::time::Duration::ZERO);
    expect_report("a digest");
    cluster.nodes[&1].propose(b"x").unwrap();

    cluster.stop(1);
    expect_report("the state machine's shutdown");
}

#[test]
fn a_leader_whose_saved_state_is_damaged_or_gone_saves_it_again() {
    for is_gone in [false, true] {
        let (mut cluster, controls) = probes(3, |settings| settings.timeout = TIMEOUT);
        for it in &controls {
            it.saves_in_background.store(true, Ordering::Relaxed);
        }
        let count = leave_behind(&mut cluster);

        for id in [1, 2] {
            let node = &cluster.nodes[&id];
            wait_until("it has all", || node.read(|it| it.count) == Ok(count));
            wait_until("it is idle", || !node.status().unwrap().is_saving);

            let file = cluster.dir(id).join("state");
            let mut bytes = std::fs::read(&file).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            if is_gone {
                std::fs::remove_file(file).unwrap();
            } else {
                std::fs::write(file, bytes).unwrap();
            }
        }

        cluster.start_node(3, |settings| settings.timeout = TIMEOUT);
        wait_until("it catches up", || cluster.nodes[&3].read_local(|it| it.count) == Ok(count));
    }
}

#[test]
fn a_snapshot_that_cancels_the_save_after_a_full_disk_ends_the_wait_for_space() {
    let (cluster, controls) = probes(3, |settings| {
        settings.timeout = TIMEOUT;
        settings.never_leads = settings.id.get() == 3;
    });
    let status = || cluster.nodes[&3].status().unwrap();
    let write = |size| _ = cluster.leader().propose(vec![0; size]);

    controls[2].saves_in_background.store(true, Ordering::SeqCst);
    controls[2].is_disk_full.store(true, Ordering::SeqCst);
    wait_until("its disk is full", || {
        write(2000);
        status().node.disk == DiskState::Full
    });

    controls[2].prolongs_saves.store(true, Ordering::SeqCst);
    controls[2].is_disk_full.store(false, Ordering::SeqCst);
    wait_until("it saves again", || status().is_saving);

    let installed = status().node.counters.snapshots_installed;
    // Node 3 drops these commands once its budget for a full disk is used up.
    wait_until("it gets a snapshot", || {
        write(1 << 20);
        status().node.counters.snapshots_installed > installed
    });

    controls[2].prolongs_saves.store(false, Ordering::SeqCst);
    wait_until("it accepts commands again", || status().node.disk != DiskState::Full);
}

#[test]
fn a_node_restarts_with_the_state_at_which_it_stopped() {
    let mut cluster = Cluster::start_with(3, |settings| settings.save_after_bytes = u64::MAX);
    cluster.write_everywhere();
    let before = cluster.nodes[&3].read_local(|text| text.0.clone());
    cluster.nodes.clear();
    cluster.start_node(3, |_| {});
    assert_eq!(cluster.nodes[&3].read_local(|text| text.0.clone()), before);
}
