//! Data files that are removed while a node runs.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use kv_testkit::workload::{assert_all_there, key, put_all, short_value};
use kv_testkit::{Cluster, run, wait_for};

use crate::backup::recover::recover;

/// Such a node would otherwise acknowledge writes that are lost when its process ends.
#[test]
fn a_node_whose_files_are_removed_stops_and_names_the_file() {
    thread::scope(|scope| {
        // The node may create a file meanwhile.
        scope.spawn(|| stops_after("", |dir| while fs::remove_dir_all(dir).is_err() {}));
        scope.spawn(|| stops_after("", |dir| fs::rename(dir, dir.with_extension("old")).unwrap()));
        scope.spawn(|| stops_after(".raft", remove_segments));
        scope.spawn(|| {
            stops_after("state.manifest", |dir| {
                fs::remove_file(dir.join("state.manifest")).unwrap();
            });
        });
    });
}

#[test]
fn a_node_whose_log_is_removed_commits_its_state_before_it_stops() {
    let mut cluster = Cluster::start(1);
    put_all(&cluster, 0, 5);
    let mut client = cluster.client_with_timeout(Duration::from_secs(2));

    // The writes go on until the end, so that no regular commit has all of them.
    remove_segments(&cluster.data_dir(1));
    let mut acknowledged = 5;
    wait_for("the node to exit", || {
        if client.put(&key(acknowledged), &short_value(acknowledged)).is_ok() {
            acknowledged += 1;
        }
        cluster.exit_status(1)
    });
    assert_eq!(cluster.wait_for_exit(1).code(), Some(1));

    let recovered = run(&mut recover(&cluster.data_dir(1), &["--yes"]));
    assert_eq!(recovered.0, Some(0), "{recovered:?}");
    cluster.restart(1);
    assert_all_there(&cluster, acknowledged);
}

fn remove_segments(dir: &Path) {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let segments = files.filter(|path| path.extension().is_some_and(|it| it == "raft"));
    segments.for_each(|path| fs::remove_file(path).unwrap());
}

fn stops_after(missing: &str, remove: impl Fn(&Path)) {
    let mut cluster = Cluster::start(1);
    put_all(&cluster, 0, 5);

    let dir = cluster.data_dir(1);
    remove(&dir);
    assert_eq!(cluster.wait_for_exit(1).code(), Some(1));

    let said = cluster.log(1);
    let reason = said.lines().next_back().unwrap_or_default();
    for part in [&*dir.to_string_lossy(), missing, "was removed", "--rejoin"] {
        assert!(reason.contains(part), "{part:?} is missing: {reason}");
    }
}

/// The log removes and renames its segments all the time.
#[test]
fn a_node_continues_when_it_removes_its_own_files() {
    let flags = ["--log-segment-size", "1MiB", "--log-keep-entries", "50"];
    let mut cluster = Cluster::start_with(1, &flags);

    let begun = Instant::now();
    let mut number = 0;
    // The node checks its files twice in this time.
    while begun.elapsed() < Duration::from_secs(7) {
        put_all(&cluster, number, number + 100);
        number += 100;
    }
    assert!(cluster.is_running(1), "{}", cluster.log(1));
}
