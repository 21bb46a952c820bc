//! Backups of running nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_client::{Backup, BackupOptions, Client, Connection, Deadline};
use kv_proto::{BackupRequest, Consistency, Rpc, RpcResponse};
use kv_store::snapshot::{Summary, Verifier};
use kv_testkit::workload::StopOnDrop;
use kv_testkit::{Cluster, TIMEOUT};

fn begin(client: &Client) -> Backup {
    client.backup(BackupOptions::default()).unwrap()
}

/// Fetches the remaining pieces, checks the backup, and returns its summary.
fn fetch(backup: Backup) -> Summary {
    let mut verifier = Verifier::default();
    for piece in backup {
        verifier.take(&piece.unwrap().bytes).unwrap();
    }
    verifier.finish().unwrap()
}

/// Writes values of one KiB that do not compress well.
fn fill(client: &mut Client, count: u64) {
    for number in 0..count {
        let noise: Vec<u8> = (0..1024_u64)
            .map(|at| (number ^ at).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()[7])
            .collect();
        client.put(format!("fill/{number}").as_bytes(), &noise).unwrap();
    }
}

#[test]
fn a_backup_from_any_node_has_every_write_that_was_acknowledged_before() {
    let cluster = Cluster::in_process(3);
    let mut writer = cluster.client();
    for round in 0..3_u64 {
        for id in 1..=3 {
            let revision = writer.put(b"round", &round.to_le_bytes()).unwrap().header.revision;
            let summary = fetch(begin(&cluster.client_of(id)));
            assert!(summary.revision >= revision.get(), "node {id}: {summary:?}");
        }
    }
}

#[test]
fn a_backup_is_of_one_moment_while_writes_go_on() {
    let cluster = Cluster::in_process(1);
    let mut writer = cluster.client();
    fill(&mut writer, 2_000);

    let is_over = AtomicBool::new(false);
    let (written, summary) = std::thread::scope(|scope| {
        let stop = StopOnDrop(&is_over);
        let under_load = scope.spawn(|| {
            let mut count = 0_u64;
            while !is_over.load(Ordering::Relaxed) {
                writer.put(b"busy", &count.to_le_bytes()).unwrap();
                count += 1;
            }
            count
        });
        let reader = cluster.client_of(1);
        let summaries: Vec<Summary> = (0..5).map(|_| fetch(begin(&reader))).collect();
        drop(stop);
        (under_load.join().unwrap(), summaries)
    });

    assert!(written > 0, "writes went on");
    assert!(summary.is_sorted_by_key(|summary| summary.position), "{summary:?}");
    assert!(summary.iter().all(|summary| summary.records >= 2_000), "{summary:?}");
}

/// Backups that are not fetched must not use up the state file and the memory.
#[test]
fn the_number_of_simultaneous_backups_is_limited() {
    let cluster = Cluster::in_process(1);
    fill(&mut cluster.client(), 2_000);
    let client = cluster.client_with_timeout(Duration::from_secs(2));
    let mut under_way: Vec<Backup> = (0..4).map(|_| begin(&client)).collect();
    let refused = client.backup(BackupOptions::default()).unwrap_err();
    assert!(refused.to_string().contains("overloaded"), "{refused}");
    fetch(under_way.pop().unwrap());
    fetch(begin(&client));
    for backup in under_way {
        fetch(backup);
    }
}

#[test]
fn an_isolated_node_is_only_backed_up_with_stale_consistency() {
    let mut cluster = Cluster::in_process(3);
    let revision = cluster.client().put(b"a", b"1").unwrap().header.revision;
    let survivor = cluster.client_of(1);
    fetch(begin(&survivor));
    cluster.stop(2);
    cluster.stop(3);

    // Longer than an election timeout, so the node also rejects it without a leader.
    let hurried = cluster.client_with_timeout(Duration::from_secs(3));
    hurried.backup(BackupOptions::default()).unwrap_err();
    let stale = BackupOptions { consistency: Consistency::Stale };
    let summary = fetch(survivor.backup(stale).unwrap());
    assert!(summary.revision >= revision.get());
}

#[test]
fn pieces_out_of_order_are_refused_and_the_connection_stays_open() {
    let cluster = Cluster::in_process(1);
    cluster.client().put(b"a", b"1").unwrap();
    let deadline = Deadline::after(TIMEOUT);
    let mut connection = Connection::open(&cluster.client_address(1), &deadline).unwrap();
    let mut ask = |piece| {
        let backup = BackupRequest { piece, consistency: Consistency::Stale };
        connection.queue(Rpc::Backup(backup), &deadline).unwrap();
        connection.flush(&deadline).unwrap();
        connection.next_response(&deadline).unwrap()
    };
    let is_refused = |answer| {
        matches!(
            answer,
            RpcResponse::Failed { error: kv_proto::RpcError::InvalidArgument { .. }, .. }
        )
    };
    assert!(is_refused(ask(1)), "none is under way");
    assert!(matches!(ask(0), RpcResponse::Done { .. }));
    assert!(is_refused(ask(2)), "piece 1 is due");
    assert!(matches!(ask(1), RpcResponse::Done { .. }));
    assert!(matches!(ask(0), RpcResponse::Done { .. }), "begun again");
}
