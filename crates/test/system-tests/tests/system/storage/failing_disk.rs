//! Disks that fail or are slow, simulated by `strace`, which changes the system calls of a process.

use std::time::{Duration, Instant};

use kv_proto::DiskState;
use kv_testkit::faults::Tracer;
use kv_testkit::native::{RawClient, write_put};
use kv_testkit::workload::{assert_all_there, key, put_all, short_value};
use kv_testkit::{Cluster, Signal, wait_for, wait_until};

/// Returns true if a process has ended but was not waited for.
fn has_ended(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.contains("State:\tZ")
}

#[test]
fn a_node_stops_immediately_after_a_failed_sync_and_can_start_again() {
    for nth in [1, 2, 7, 40] {
        let mut cluster = Cluster::start(1);
        put_all(&cluster, 0, 5);

        let injection = format!("fdatasync:error=EIO:when={nth}+");
        let tracer = Tracer::attach(cluster.pid(1), &injection);
        let mut client = cluster.client_with_timeout(Duration::from_secs(2));
        let mut acknowledged = 5;
        // On a busy machine, a write can also time out before any sync has failed.
        wait_for("the failed sync", || {
            while client.put(&key(acknowledged), &short_value(acknowledged)).is_ok() {
                acknowledged += 1;
                assert!(acknowledged < 1000, "no sync ever failed");
            }
            cluster.exit_status(1)
        });

        let ended = cluster.wait_for_exit(1);
        assert_eq!(ended.code(), Some(1), "it stops by itself");
        drop(tracer);
        assert!(acknowledged - 5 <= nth, "{acknowledged} acknowledged, sync {nth} failed");
        assert!(!cluster.log(1).contains("the state is committed"), "it writes nothing more");

        cluster.restart(1);
        assert_all_there(&cluster, acknowledged);
        put_all(&cluster, acknowledged, acknowledged + 5);
        assert_all_there(&cluster, acknowledged + 5);
    }
}

#[test]
fn a_follower_stops_after_a_failed_sync_and_the_others_continue() {
    let mut cluster = Cluster::start(3);
    put_all(&cluster, 0, 5);

    let victim = cluster.leader() % 3 + 1;
    let tracer = Tracer::attach(cluster.pid(victim), "fdatasync:error=EIO:when=3+");
    put_all(&cluster, 5, 60);
    assert_eq!(cluster.wait_for_exit(victim).code(), Some(1));
    drop(tracer);
    assert_all_there(&cluster, 60);

    cluster.restart(victim);
    let leader = cluster.leader();
    wait_for("the node to catch up", || {
        (cluster.applied(victim)? == cluster.applied(leader)?).then_some(())
    });
    assert_all_there(&cluster, 60);
}

#[test]
fn a_leader_with_a_slow_disk_transfers_its_leadership_once() {
    // The node declines leadership for 20 election timeouts, and the test must outlast them.
    let mut cluster = Cluster::unstarted(3).with_preset_timing();
    cluster.start_all();
    cluster.wait_for_features();
    put_all(&cluster, 0, 5);
    let slow = cluster.leader();

    // Each sync takes 1.5 s, but an election timeout is at most 0.3 s.
    let tracer = Tracer::attach(cluster.pid(slow), "fdatasync:delay_enter=1500000");
    let begun = Instant::now();
    // The new leader acknowledges these writes; the slow one would need half a minute.
    put_all(&cluster, 5, 25);
    let leader = cluster.leader();
    assert_ne!(leader, slow);
    wait_for("the slow disk to be known as slow", || {
        cluster.status(slow).filter(|node| node.disk == DiskState::Slow)
    });

    let term = |id| Some(cluster.status(id)?.term);
    let before = wait_for("a term", || term(leader));
    while begun.elapsed() < Duration::from_secs(8) {
        put_all(&cluster, 5, 6);
        std::thread::sleep(Duration::from_millis(100));
    }
    let now = wait_for("a term", || term(cluster.leader()));
    assert!(now - before <= 1, "terms went from {before} to {now}");

    drop(tracer);
    wait_for("the slow node to catch up", || {
        (cluster.applied(slow)? == cluster.applied(cluster.leader())?).then_some(())
    });
    assert_all_there(&cluster, 25);
}

#[test]
fn the_default_timing_replaces_a_leader_although_every_sync_outlasts_its_timeouts() {
    let mut cluster = Cluster::unstarted(3).with_preset_timing();
    cluster.start_all();
    put_all(&cluster, 0, 1);
    let leader = cluster.leader();

    let followers = (1..=3).filter(|id| *id != leader);
    let slow_down = |id| Tracer::attach(cluster.pid(id), "fdatasync:delay_enter=550000");
    let _tracers: Vec<_> = followers.map(slow_down).collect();
    cluster.kill(leader);

    put_all(&cluster, 1, 3);
    assert_all_there(&cluster, 3);
}

#[test]
fn a_stop_that_waits_for_the_disk_has_a_time_limit() {
    let mut cluster = Cluster::start(1);
    put_all(&cluster, 0, 5);

    let tracer = Tracer::attach(cluster.pid(1), "fdatasync:delay_enter=3600000000");
    let pid = cluster.pid(1);
    let mut client = cluster.client_with_timeout(Duration::from_millis(200));
    assert!(client.put(&key(5), b"on its way").is_err(), "the disk hangs");

    // That write may have timed out before it reached the node. This one cannot.
    let mut writer = RawClient::greeted(&cluster.client_address(1));
    let mut request = Vec::new();
    write_put(&mut request, 1, &key(5), b"on its way");
    writer.send(&request);
    wait_for("a write that waits for the disk", || {
        cluster.status(1).filter(|node| node.last_index > node.commit_index)
    });
    drop(writer);

    cluster.signal(1, Signal::TERM);
    cluster.wait_for_log(1, "SIGTERM: shutting down");
    wait_until("the node to end", || has_ended(pid));

    // The exit code is only available after the tracer has detached.
    tracer.abandon();
    assert_eq!(cluster.wait_for_exit(1).code(), Some(0), "it was asked to");
    let said = cluster.log(1);
    assert!(said.contains("shutdown timed out"), "{said}");

    cluster.restart(1);
    assert_all_there(&cluster, 5);
}

#[test]
fn a_second_signal_ends_a_node_immediately() {
    let mut cluster = Cluster::start(1);
    put_all(&cluster, 0, 5);

    let tracer = Tracer::attach(cluster.pid(1), "fdatasync:delay_enter=3600000000");
    let pid = cluster.pid(1);
    let mut client = cluster.client_with_timeout(Duration::from_millis(200));
    assert!(client.put(&key(5), b"on its way").is_err(), "the disk hangs");

    // Both signals arrive before the node runs again, so it cannot have ended by itself in between.
    for signal in [Signal::STOP, Signal::TERM, Signal::INT, Signal::CONT] {
        cluster.signal(1, signal);
    }

    wait_until("the node to end", || has_ended(pid));
    tracer.abandon();
    assert_eq!(cluster.wait_for_exit(1).code(), Some(1), "it was not in order");
    let said = cluster.log(1);
    assert!(said.contains("again: exiting immediately"), "{said}");
}
