//! A job that deletes `*.log` finds nothing in a data directory.

use std::fs;
use std::path::{Path, PathBuf};

use kv_testkit::programs::server;
use kv_testkit::workload::{assert_all_there, put_all};
use kv_testkit::{Cluster, run};

use crate::backup::recover::recover;

const SMALL_SEGMENTS: [&str; 2] = ["--log-segment-size", "1MiB"];

/// Returns the files with this extension in `dir` and its subdirectories.
fn find(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(find(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found
}

/// Writes enough to fill several segments.
fn fill_segments(cluster: &Cluster) {
    for _ in 0..6 {
        cluster.kv().put("filler", vec![7; 500_000]).unwrap();
    }
}

#[track_caller]
fn assert_segments_end_in_raft(dir: &Path) {
    assert_eq!(find(dir, "log"), Vec::<PathBuf>::new());
    assert!(!find(dir, "raft").is_empty(), "no file ends in .raft");
}

#[test]
fn deleting_all_log_files_and_killing_all_nodes_loses_nothing() {
    let mut cluster = Cluster::start_with(3, &SMALL_SEGMENTS);
    fill_segments(&cluster);
    put_all(&cluster, 0, 50);

    for file in cluster.numbers().flat_map(|node| find(&cluster.data_dir(node), "log")) {
        fs::remove_file(file).unwrap();
    }
    cluster.kill_all();

    cluster.start_all();
    assert_all_there(&cluster, 50);
}

#[test]
fn a_node_that_has_rejoined_has_no_log_file() {
    let mut cluster = Cluster::start(3);
    put_all(&cluster, 0, 5);
    cluster.wait_until_equal();

    cluster.stop(3);
    cluster.wipe(3);
    cluster.restart_with(3, &["--rejoin"]);
    cluster.wait_until_equal();
    assert_segments_end_in_raft(&cluster.data_dir(3));
}

#[test]
fn the_offline_tools_read_and_write_segments_that_end_in_raft() {
    let mut cluster = Cluster::start(1);
    put_all(&cluster, 0, 5);
    cluster.kill(1);
    let dir = cluster.data_dir(1);

    for (tool, expected) in [("inspect", "00000001.raft"), ("verify", "intact")] {
        let (code, out, err) = run(server().args(["log", tool]).arg(&dir));
        assert!(code == Some(0) && out.contains(expected), "{out} {err}");
    }

    let recovered = run(&mut recover(&dir, &["--yes"]));
    assert_eq!(recovered.0, Some(0), "{recovered:?}");
    assert_segments_end_in_raft(&dir.join("before-recovery-1"));

    cluster.restart(1);
    assert_all_there(&cluster, 5);
    assert_segments_end_in_raft(&dir);
}
