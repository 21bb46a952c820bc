//! Real processes that are killed and restarted.
//!
//! These few run in plain `cargo test`. The package `system-tests` has the other faults.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{env, thread};

use kv_proto::{Outcome, Role};
use kv_testkit::workload::{StopOnDrop, assert_all_there, key, put_all, short_value};
use kv_testkit::{Cluster, programs, run, wait_for, wait_for_more, wait_until};

const SERVER: &str = env!("CARGO_BIN_EXE_kv-server");

fn start(size: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(size).with_program(SERVER);
    cluster.start_all();
    cluster.wait_for_features();
    cluster
}

#[test]
fn acknowledged_writes_survive_the_crash_of_the_leader_and_then_of_all_nodes() {
    let mut cluster = start(3);
    put_all(&cluster, 0, 200);
    let old = cluster.leader();
    cluster.kill(old);
    put_all(&cluster, 200, 400);
    assert_all_there(&cluster, 400);

    cluster.restart(old);
    cluster.wait_until_equal();

    cluster.kill_all();
    cluster.start_all();
    assert_all_there(&cluster, 400);
}

#[test]
fn a_single_node_keeps_acknowledged_writes() {
    let mut cluster = start(1);
    put_all(&cluster, 0, 100);
    cluster.kill(1);
    cluster.restart(1);
    assert_all_there(&cluster, 100);
}

#[test]
fn a_follower_that_missed_ten_thousand_writes_catches_up() {
    let mut cluster = start(3);
    let leader = cluster.leader();
    let missing = leader % 3 + 1;
    cluster.kill(missing);
    let writers = 20;
    thread::scope(|scope| {
        for writer in 0..writers {
            let cluster = &cluster;
            scope.spawn(move || put_all(cluster, writer * 500, (writer + 1) * 500));
        }
    });
    cluster.restart(missing);
    let (target, _) = cluster.applied(cluster.leader()).unwrap();
    assert!(target > 10_000);
    wait_for("the follower to catch up", || (cluster.applied(missing)?.0 >= target).then_some(()));
    cluster.wait_until_equal();
}

#[test]
fn a_minority_refuses_writes_within_the_timeout() {
    let mut cluster = start(3);
    let leader = cluster.leader();
    put_all(&cluster, 0, 1);
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.kill(id);
    }
    let mut client = cluster.client_with_timeout(Duration::from_secs(2));

    // This write may reach the leader's log, so its outcome can be unknown.
    client.put(b"lonely", b"write").expect_err("acknowledged by a minority");

    wait_until("the leader to step down", || cluster.status(leader).unwrap().role != Role::Leader);
    let last_index = cluster.status(leader).unwrap().last_index;

    // The outcome is rightly unknown if the deadline passes before the last rejection arrives.
    wait_until("a write that is known to be rejected", || {
        let error = client.put(b"lonely", b"write").expect_err("acknowledged by a minority");
        error.outcome() == Outcome::NotApplied
    });
    assert_eq!(cluster.status(leader).unwrap().last_index, last_index);

    client.get(&key(0)).expect_err("a linearizable read served by a minority");
}

/// Kills and restarts one node after the other, including leaders, while clients write.
#[test]
fn repeated_crashes_under_load_lose_no_write_and_leave_equal_states() {
    const ROUNDS: usize = 9;

    // This test tolerates unplanned elections, so it can cover the default timing.
    let mut cluster = Cluster::unstarted(3).with_program(SERVER).with_preset_timing();
    cluster.start_all();

    let progress = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let mut client = cluster.client();
    let acknowledged = thread::scope(|scope| {
        let stop = StopOnDrop(&is_over);
        let writer = scope.spawn(|| {
            let mut acknowledged = Vec::new();
            for number in 0.. {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                // A write with an unknown outcome may exist or not.
                if client.put(&key(number), &short_value(number)).is_ok() {
                    acknowledged.push(number);
                    progress.fetch_add(1, Ordering::SeqCst);
                }
            }
            acknowledged
        });
        for round in 0..ROUNDS {
            // Otherwise the kills could follow each other without a write between them.
            wait_for_more(&progress, 1);

            let victim = if round % 2 == 0 { cluster.leader() } else { round % 3 + 1 };
            cluster.kill(victim);
            cluster.leader();
            cluster.restart(victim);
        }
        drop(stop);
        writer.join().unwrap()
    });
    assert!(!acknowledged.is_empty(), "no write was acknowledged");
    let mut client = cluster.client();
    for number in acknowledged {
        let found = client.get(&key(number)).unwrap().reply.map(|kv| kv.value.to_vec());
        assert_eq!(found, Some(short_value(number)), "key {number}");
    }
    cluster.wait_until_equal();
}

/// Tests the test kit. The test runs itself in a second process, where it fails on purpose.
#[test]
fn a_failing_test_prints_the_logs_of_its_nodes() {
    const FAIL_WITH: &str = "TEST_FAIL_WITH_CLUSTER";

    // Each node logs its own role: "n1 is the leader", "n2 is following n1".
    let role_line = |node: usize| format!("] n{node} is ");

    if let Ok(kind) = env::var(FAIL_WITH) {
        let cluster = if kind == "spawned" { start(2) } else { Cluster::in_process(2) };
        if kind == "spawned" {
            // A server writes its log on a background thread.
            cluster.numbers().for_each(|node| cluster.wait_for_log(node, &role_line(node)));
        }
        panic!("failing on purpose");
    }

    for kind in ["spawned", "in process"] {
        let mut test = programs::command(env::current_exe().unwrap());
        test.args(["--exact", "a_failing_test_prints_the_logs_of_its_nodes"]);
        test.env(FAIL_WITH, kind).env_remove("RUST_TEST_NOCAPTURE");
        let (code, stdout, _) = run(&mut test);
        assert_eq!(code, Some(101), "{kind}: {stdout}");

        // Only the report of the failure counts: anything before it has escaped the capture.
        let (_, report) = stdout.split_once("failures:").expect("a report");
        assert!(report.contains("failing on purpose"), "{kind}: {report}");
        for node in 1..=2 {
            assert!(report.contains(&format!("--- node {node}: Ok(")), "{kind}: {report}");
            assert!(report.contains(&role_line(node)), "{kind}: no log of node {node} in {report}");
        }
    }
}
