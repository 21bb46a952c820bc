//! What lists and snapshots cost a node in reads and memory.

use std::fs;
use std::path::Path;

use etcd_messages::{SnapshotRequest, SnapshotResponse};
use kv_proto::Setting;
use kv_testkit::etcd::{Served, range};
use kv_testkit::{Cluster, peak_memory_bytes};

const VALUE_BYTES: usize = 512 << 10;

/// Returns a node that has just started, with values of this total size on its disk.
fn restarted_with(state_bytes: u64) -> Served {
    let mut cluster = Cluster::start(1);
    cluster.wait_for_features();
    cluster.set(Setting::MaxAnswerMemory, 1 << 30);

    let mut client = cluster.client();
    for number in 0..state_bytes / VALUE_BYTES as u64 {
        client.put(format!("key/{number}").as_bytes(), &vec![7; VALUE_BYTES]).unwrap();
    }

    // A start reads the state too, in the background.
    let mut command = cluster.command(1);
    command.env("RUST_LOG", "debug");
    cluster.stop(1);
    cluster.restart_as(1, command);
    cluster.wait_for_log(1, "into the page cache");
    Served::new(cluster)
}

/// Returns the bytes that a node has read, except for those of its scrub.
fn read_bytes(pid: u32) -> u64 {
    let of = |task: &Path| {
        let counters = fs::read_to_string(task.join("io")).unwrap();
        let bytes = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
        bytes.unwrap().parse::<u64>().unwrap()
    };
    let scrubs = |task: &Path| fs::read(task.join("comm")).is_ok_and(|name| name == b"state\n");

    let process = Path::new("/proc").join(pid.to_string());
    let mut threads = fs::read_dir(process.join("task")).unwrap().flatten().map(|it| it.path());
    let scrub = threads.find(|thread| scrubs(thread)).unwrap();
    of(&process) - of(&scrub)
}

#[test]
fn a_snapshot_for_etcd_reads_the_values_once() {
    // One full segment, and the beginning of another.
    const STATE_BYTES: u64 = 9 << 20;
    let Served { cluster, mut client } = restarted_with(STATE_BYTES);
    let before = read_bytes(cluster.pid(1));

    let mut stream = client.open("/etcdserverpb.Maintenance/Snapshot", &[]).unwrap();
    stream.send(&SnapshotRequest::default());
    let pieces = std::iter::from_fn(|| stream.receive::<SnapshotResponse>().unwrap());
    let sizes: Vec<_> = pieces.map(|piece| piece.blob.len() as u64).collect();
    assert!(sizes.iter().sum::<u64>() > STATE_BYTES);
    assert_eq!(
        sizes.iter().max(),
        Some(&(32 << 10)),
        "a client may accept no more than etcd sends"
    );

    let bytes = read_bytes(cluster.pid(1)) - before;
    assert!(bytes <= STATE_BYTES * 3 / 2, "{bytes} bytes were read");
}

#[test]
fn a_long_list_is_not_held_in_memory_even_if_that_is_plentiful() {
    const STATE_BYTES: u64 = 80 << 20;
    let _turn = crate::memory_turn();

    let mut served = restarted_with(STATE_BYTES);
    let before = peak_memory_bytes(served.cluster.pid(1));

    let pairs = served.range(&range("key/", "key0")).kvs;
    assert_eq!(pairs.iter().map(|pair| pair.value.len() as u64).sum::<u64>(), STATE_BYTES);

    let growth = peak_memory_bytes(served.cluster.pid(1)).saturating_sub(before);
    assert!(growth < STATE_BYTES * 3 / 4, "the peak has grown by {growth} bytes");
}
