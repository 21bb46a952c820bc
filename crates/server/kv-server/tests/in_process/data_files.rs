//! The files that a node leaves in its data directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use kv_testkit::faults::flip_log_bit;
use kv_testkit::workload::{assert_all_there, incompressible, key, put_all};
use kv_testkit::{Cluster, wait_until};

#[test]
fn damage_to_applied_entries_costs_no_vote_even_on_all_nodes() {
    const WRITES: u32 = 200;

    for size in [1, 3] {
        let mut cluster = Cluster::in_process(size);
        put_all(&cluster, 0, WRITES);
        cluster.wait_until_equal();
        for id in 1..=size {
            cluster.stop(id);
            flip_log_bit(&cluster.data_dir(id), 10 * id);
        }
        for id in 1..=size {
            cluster.restart(id);
        }
        put_all(&cluster, WRITES, WRITES + 1);
        assert_all_there(&cluster, WRITES + 1);
    }
}

#[test]
fn other_users_cannot_read_the_files_of_a_node() {
    // With a short log, the nodes also create and reuse segments while they run.
    let flags = ["--log-keep-entries=50", "--log-keep-size=64KiB", "--log-segment-size=64KiB"];
    let mut cluster = Cluster::in_process_with(3, &flags);
    let mut client = cluster.client();
    for number in 0..100 {
        client.put(&key(number), &incompressible(number, 5000)).unwrap();
    }

    for id in 1..=3 {
        let data = cluster.data_dir(id);
        wait_until("its peers to be noted", || data.join("peers").exists());
        cluster.stop(id);
        let files = fs::read_dir(&data).unwrap().map(|item| item.unwrap().path());
        let files: Vec<PathBuf> = files.chain([data]).collect();
        assert!(files.len() > 6, "{files:?}");
        for path in files {
            let mode = fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
        }
        cluster.restart(id);
    }
}
