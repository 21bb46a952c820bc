//! The processor time that backups take from a running node.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use kv_client::BackupOptions;
use kv_testkit::Cluster;

use crate::backup::restore::download;
use crate::storage::snapshots::put_many;

/// Returns the processor time of the thread that makes backups.
fn processor_time_of_backups(pid: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap().path());
    // Another thread may exit during the listing.
    let name = |thread: &Path| fs::read_to_string(thread.join("comm")).unwrap_or_default();
    let thread = threads.find(|thread| name(thread).trim() == "backups").unwrap();

    let schedstat = fs::read_to_string(thread.join("schedstat")).unwrap();
    Duration::from_nanos(schedstat.split_whitespace().next().unwrap().parse().unwrap())
}

/// With several backups, or a fast client, that thread would otherwise use a whole processor, which
/// other threads need.
#[test]
fn all_backups_together_use_at_most_half_of_a_processor() {
    let cluster = Cluster::start(1);
    put_many(&cluster, 0, 2_000);
    let client = cluster.client_of(1);

    let before = processor_time_of_backups(cluster.pid(1));
    let began = Instant::now();
    let worked = || processor_time_of_backups(cluster.pid(1)).saturating_sub(before);
    let is_enough = || worked() > Duration::from_millis(300);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                while !is_enough() {
                    let bytes = download(&client, BackupOptions::default());
                    kv_store::snapshot::verify(&mut bytes.as_slice()).unwrap();
                }
            });
        }
    });

    let worked = worked();
    let passed = began.elapsed();
    // Slightly more than half, because the thread does not sleep after starting a backup or sending
    // a piece.
    assert!(worked < passed.mul_f64(0.65), "{worked:?} of {passed:?}");
}
