//! State machines that are slow, hang, or take long to save.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::time::Duration;

use raft_node::{NodeId, RequestError};

use crate::probe::probes;
use crate::{TIMEOUT, wait_until};

#[test]
fn the_commands_for_a_slow_follower_wait_on_its_disk() {
    const COMMANDS: u64 = 100;
    let (cluster, controls) = probes(3, |settings| {
        settings.max_queued_bytes = 1 << 20;
        settings.save_after_bytes = u64::MAX;
        settings.never_leads = settings.id.get() == 3;
        settings.timeout = TIMEOUT;
    });

    let closed = controls[2].apply.close();
    let raft = || cluster.nodes[&3].status().unwrap().node.raft;
    for _ in 0..COMMANDS {
        let (_, index) = cluster.nodes[&1].submit(vec![0; 256 << 10]).wait().unwrap();
        wait_until("the slow node stores it", || raft().durable >= index);
    }

    // 25 MiB are in its log. The core caches 8 MiB, beside what is not known to be committed.
    assert!(raft().handed_out.get() < 20, "{}", raft().handed_out);
    assert!(raft().cached_bytes < 9 << 20, "{}", raft().cached_bytes);

    drop(closed);
    wait_until("it catches up", || cluster.nodes[&3].read(|it| it.count) == Ok(COMMANDS));
}

#[test]
fn a_read_on_a_slow_follower_waits_for_it_to_catch_up() {
    let election_timeout = Duration::from_millis(300);
    let (cluster, controls) = probes(3, |settings| {
        settings.timeout = TIMEOUT;
        settings.max_queued_bytes = 1;
        if settings.id.get() == 3 {
            settings.never_leads = true;
            settings.heartbeat_interval = election_timeout / 10;
            settings.election_timeout = (election_timeout / 10 * 9, election_timeout);
        }
    });
    let follower = &cluster.nodes[&3];
    follower.read(|_| ()).unwrap();

    let closed = controls[2].apply.close();
    for _ in 0..5 {
        let (_, index) = cluster.nodes[&1].submit(b"x").wait().unwrap();
        wait_until("it stores that", || follower.status().unwrap().node.raft.durable >= index);
    }

    // The store would redirect a read after four election timeouts.
    let read = follower.read_async(|it| it.count);
    std::thread::sleep(5 * election_timeout);
    drop(closed);

    assert_eq!(read.wait(), Ok(5));
}

/// Programs send such a read to the node that the error names.
#[test]
fn a_read_on_a_follower_that_stays_behind_names_the_leader() {
    let election_timeout = Duration::from_millis(300);
    let (cluster, controls) = probes(3, |settings| {
        settings.timeout = TIMEOUT;
        settings.max_queued_bytes = 1;
        if settings.id.get() == 3 {
            settings.never_leads = true;
            settings.timeout = 5 * election_timeout;
            settings.heartbeat_interval = election_timeout / 10;
            settings.election_timeout = (election_timeout / 10 * 9, election_timeout);
        }
    });
    let follower = &cluster.nodes[&3];
    wait_until("it serves reads", || follower.read(|_| ()).is_ok());

    let _closed = controls[2].apply.close();
    for _ in 0..5 {
        let (_, index) = cluster.nodes[&1].submit(b"x").wait().unwrap();
        let is_stored = || follower.status().is_ok_and(|it| it.node.raft.durable >= index);
        wait_until("it stores that", is_stored);
    }

    // On a busy machine, the timeout may come first.
    wait_until("it names the leader", || {
        matches!(follower.read(|_| ()), Err(raft_node::RequestError::Elsewhere(_)))
    });
}

#[test]
fn a_node_that_always_has_work_saves_and_compacts_its_log() {
    let (cluster, controls) = probes(1, |settings| settings.timeout = TIMEOUT);
    let node = &cluster.nodes[&1];
    node.propose(b"x").unwrap();

    let closed = controls[0].apply.close();
    for _ in 0..5 {
        let handed_out = || node.status().unwrap().node.raft.handed_out;
        let before = handed_out();
        node.propose_then(vec![0; 2000], drop);
        wait_until("it is queued by itself", || handed_out() > before);
    }

    // This read blocks at the end of the apply queue, so the queue is never empty.
    let end = std::sync::Arc::new(crate::probe::Gate::default());
    let _end_is_closed = end.close();
    let waiting = std::sync::Arc::clone(&end);
    let _read = node.read_local_async(move |_| waiting.pass());
    node.status().unwrap();

    drop(closed);
    wait_until("it saves after each, and cuts its log", || {
        node.status().is_ok_and(|it| it.saves == 5 && it.node.raft.start.index.get() > 5)
    });
}

#[test]
fn writes_reads_and_the_status_continue_during_a_background_save() {
    let (cluster, controls) = probes(3, |settings| settings.timeout = TIMEOUT);
    for it in &controls {
        it.saves_in_background.store(true, Ordering::Relaxed);
    }
    let closed: Vec<_> = controls.iter().map(|it| it.save.close()).collect();
    let statuses = || cluster.nodes.values().map(|node| node.status().unwrap());

    cluster.nodes[&1].submit(vec![0; 2000]).wait().unwrap();
    wait_until("all nodes save", || statuses().all(|status| status.is_saving));

    for (node, count) in cluster.nodes.values().zip(2..) {
        assert_eq!(node.submit(b"x").wait().unwrap().0, count);
        assert_eq!(node.read_local(|it| it.count), Ok(count));
    }
    assert!(statuses().all(|status| status.is_saving && status.saves == 0));

    drop(closed);
    wait_until("the saves finish without further work", || statuses().all(|it| it.saves > 0));
}

#[test]
fn nodes_save_after_different_entries() {
    let (cluster, _) = probes(3, |it| (it.save_after_bytes, it.timeout) = (10_000, TIMEOUT));
    // These exceed the highest limit, and not twice the lowest.
    for _ in 0..30 {
        let (count, _) = cluster.nodes[&1].submit([0; 400]).wait().unwrap();
        for node in cluster.nodes.values() {
            wait_until("each applies it alone", || node.read(|it| it.count) == Ok(count));
        }
    }
    let saved = || cluster.nodes.values().map(|node| node.status().unwrap().saved.get());
    wait_until("all have saved", || saved().all(|index| index > 0));
    assert_eq!(saved().collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn requests_time_out_and_the_status_responds_while_a_save_blocks() {
    let (cluster, controls) = probes(1, |settings| settings.timeout = Duration::from_millis(300));
    let node = &cluster.nodes[&1];
    let (sender, outcome) = channel();

    let _closed = controls[0].save.close();
    wait_until("it saves", || {
        _ = node.propose(vec![0; 2000]);
        node.status().is_ok_and(|status| status.is_saving)
    });

    node.propose_then(b"x", move |result| _ = sender.send(result));
    let write = outcome.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(write, Err(RequestError::TimedOut { may_be_applied: true, .. })), "{write:?}");

    let read = node.read_local(|_| ());
    assert!(matches!(read, Err(RequestError::TimedOut { may_be_applied: false, .. })), "{read:?}");
}

#[test]
fn a_leader_whose_state_machine_hangs_steps_aside() {
    let (cluster, controls) = probes(3, |settings| settings.timeout = Duration::from_secs(1));
    let _closed = controls[0].apply.close();
    wait_until("node 1 leads", || {
        cluster.leader().transfer_leadership(Some(NodeId::new(1))).is_ok()
    });
    wait_until("it gets a command", || cluster.nodes[&2].submit(b"x").wait().is_ok());
    let leader = || cluster.nodes[&2].status().ok()?.node.raft.leader;
    wait_until("another node leads", || leader().is_some_and(|id| id.get() != 1));
    wait_until("and responds", || cluster.leader().propose(b"x").is_ok());
}

#[test]
fn a_voter_that_never_leads_is_passed_over_and_passes_its_entries_on() {
    let (mut cluster, _) = probes(3, |settings| settings.never_leads = settings.id.get() == 3);
    let led_by = |cluster: &crate::Cluster<_>, ids: &[u64]| {
        wait_until("a node without the setting leads", || {
            ids.contains(&cluster.leader().id().get())
        });
    };

    for _ in 0..4 {
        led_by(&cluster, &[1, 2]);
        assert!(cluster.leader().transfer_leadership(Some(NodeId::new(3))).is_err());
        wait_until("any other takes over", || cluster.leader().transfer_leadership(None).is_ok());
    }

    cluster.stop(1);
    wait_until("only nodes 2 and 3 get a command", || {
        cluster.nodes[&2].submit(b"x").wait().is_ok()
    });

    cluster.stop(2);
    cluster.start_node(1, |_| {});
    led_by(&cluster, &[1]);
    wait_until("it has the command", || cluster.nodes[&1].read(|it| it.count > 0) == Ok(true));
}
