//! Nodes that are killed while only their logs have the latest writes.

use std::time::Duration;

use kv_store::damaged;
use kv_testkit::faults::with_slow_syncs;
use kv_testkit::workload::{assert_all_there, key, put_all};
use kv_testkit::{Cluster, run, wait_for, wait_until};
use raft_storage::{FileDisk, Verified};

use crate::backup::recover::recover;

/// Returns the index of the last commit in the state files.
fn stored(cluster: &Cluster, id: usize) -> u64 {
    damaged::remains(FileDisk::existing(cluster.data_dir(id)).unwrap(), 0).applied_index()
}

/// Kills all nodes while the state of node 1 lacks several writes. Returns the number of writes.
fn kill_with_lagging_state(cluster: &mut Cluster) -> u32 {
    wait_for("a complete state", || cluster.stale_read(1, b"any"));

    let mut writes = 0;
    wait_until("the state to lag", || {
        put_all(cluster, writes, writes + 1);
        writes += 1;
        // Each write must be a batch of its own in every log.
        cluster.wait_until_equal();

        let lags = |(applied, _)| stored(cluster, 1) + 10 < applied;
        writes >= 10 && cluster.applied(1).is_some_and(lags)
    });

    cluster.kill_all();
    writes
}

#[test]
fn a_killed_node_replays_and_commits_its_log_without_a_quorum() {
    let mut cluster = Cluster::start(3);
    let writes = kill_with_lagging_state(&mut cluster);
    cluster.restart(1);

    // The log may not have recorded yet that its last batch is committed.
    let (_, first) = wait_for("the first stale read", || cluster.stale_read(1, &key(writes - 2)));
    assert_eq!(first.kvs.len(), 1);

    let (applied, _) = wait_for("the applied index", || cluster.applied(1));
    wait_until("a commit of the replayed entries", || stored(&cluster, 1) == applied);
}

#[test]
fn after_a_pause_a_killed_node_shows_its_last_write_without_a_quorum() {
    let mut cluster = Cluster::start(3);
    wait_for("a complete state", || cluster.stale_read(1, b"any"));
    let disk = FileDisk::existing(cluster.data_dir(1)).unwrap();

    let mut writes = 0;
    let mut applied = 0;
    wait_until("the log to record that its last entry is committed", || {
        // A write that has reached the state files needs no such record, so try another write.
        if stored(&cluster, 1) >= applied {
            put_all(&cluster, writes, writes + 1);
            writes += 1;
            cluster.wait_until_equal();
            (applied, _) = wait_for("the applied index", || cluster.applied(1));
        }

        let Ok(Verified { recovered: log, .. }) = raft_storage::verify(&disk) else { return false };
        log.commit == log.last.index && log.commit.get() >= applied
    });

    cluster.kill_all();
    cluster.restart(1);

    let (_, first) = wait_for("the first stale read", || cluster.stale_read(1, &key(writes - 1)));
    assert_eq!(first.kvs.len(), 1);
}

#[test]
fn a_killed_single_node_shows_every_write_before_its_election() {
    let mut cluster = Cluster::start(1);
    let writes = kill_with_lagging_state(&mut cluster);

    // The slow disk delays the election.
    let trace = cluster.directory().join("trace");
    let command = with_slow_syncs(&cluster.command(1), Duration::from_millis(200), &trace);
    cluster.spawn_as(1, command);

    let (_, first) = wait_for("the first stale read", || cluster.stale_read(1, &key(writes - 1)));
    assert_eq!(first.kvs.len(), 1);
}

#[test]
fn recover_keeps_the_writes_that_only_the_log_has() {
    let mut cluster = Cluster::start(1);
    let writes = kill_with_lagging_state(&mut cluster);

    let (code, out, said) = run(&mut recover(&cluster.data_dir(1), &["--yes"]));
    assert_eq!(code, Some(0), "{out}{said}");

    cluster.restart(1);
    assert_all_there(&cluster, writes);
}
