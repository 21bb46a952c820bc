//! The log that members keep for one that is down.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use kv_proto::Setting;
use kv_testkit::native::{RawClient, write_put};
use kv_testkit::workload::key;
use kv_testkit::{Cluster, wait_until};

fn put_mebibytes(cluster: &Cluster, count: u32) {
    let mut client = cluster.client();
    for number in 0..count {
        client.put(&key(number), &vec![7; 1 << 20]).unwrap();
    }
}

const INSTALLED: &str = "has installed a snapshot";

/// Restarts nodes 1 and 2. Each commits its state, and then compacts its log as far as it will.
fn restart_majority(cluster: &mut Cluster, meanwhile: impl Fn(&Cluster, usize)) {
    for node in [1, 2] {
        cluster.stop(node);
        meanwhile(cluster, node);
        cluster.restart(node);

        // The node must apply an entry as a follower. A new leader keeps its log for node 3.
        cluster.kv().put("restarted", "yes").unwrap();
        cluster.wait_until_equal();
    }
}

/// Returns the cluster when node 3 has caught up on 12,000 small writes, beside a state of 16 MiB.
fn after_a_short_absence(mut cluster: Cluster) -> Cluster {
    put_mebibytes(&cluster, 16);
    cluster.wait_until_equal();
    cluster.stop(3);

    // Pipelining takes a fraction of the syncs. A leader change rejects some of the writes.
    let mut frames = Vec::new();
    (1..=500).for_each(|id| write_put(&mut frames, id, b"lease", b"renewed"));
    while cluster.applied(1).is_none_or(|(index, _)| index < 12_000) {
        let mut client = RawClient::greeted(&cluster.client_address(cluster.leader()));
        client.send(&frames);
        (1..=500).for_each(|_| drop(client.receive().unwrap()));
    }
    restart_majority(&mut cluster, |_, _| {});

    cluster.restart(3);
    cluster.wait_until_equal();
    cluster
}

#[test]
fn a_short_absence_costs_only_the_missed_entries() {
    let mut cluster = after_a_short_absence(Cluster::start(3));

    // A node prints its log on another thread, so only the log of a stopped node is complete.
    cluster.stop(3);
    assert!(!cluster.latest_log(3).contains(INSTALLED));
}

#[test]
fn a_chosen_number_of_entries_limits_the_log_even_if_it_equals_the_default() {
    let with_flag = Cluster::start_with(3, &["--log-keep-entries=10000"]);
    after_a_short_absence(with_flag).wait_for_log(3, INSTALLED);

    let with_setting = Cluster::start(3);
    with_setting.set(Setting::LogKeepEntries, 10_000);
    after_a_short_absence(with_setting).wait_for_log(3, INSTALLED);
}

#[test]
fn damage_that_a_start_has_skipped_costs_a_snapshot_and_stops_no_node() {
    let mut cluster = Cluster::start_with(3, &["--log-segment-size=4MiB", "--snapshot-rate=0"]);
    cluster.wait_until_equal();
    cluster.stop(3);
    put_mebibytes(&cluster, 64);

    restart_majority(&mut cluster, |cluster, node| {
        let path = cluster.data_dir(node).join("00000003.raft");
        File::options().write(true).open(path).unwrap().write_all_at(b"rot", 1 << 20).unwrap();
    });
    let has_found_damage = |cluster: &Cluster| {
        [1, 2].iter().any(|node| cluster.latest_log(*node).contains("a failing disk"))
    };
    assert!(!has_found_damage(&cluster), "a start reads only the end of the log");

    cluster.restart(3);
    cluster.wait_until_equal();
    cluster.wait_for_log(3, INSTALLED);
    wait_until("the report of the damage", || has_found_damage(&cluster));
    assert!(cluster.is_running(1) && cluster.is_running(2));
}

/// Lets node 3 return after `harm` was done to an old segment of both other nodes, while they run.
fn catches_up_despite(harm: impl Fn(&Path)) {
    let mut cluster = Cluster::start_with(3, &["--log-segment-size=4MiB", "--snapshot-rate=0"]);
    cluster.wait_until_equal();
    cluster.stop(3);
    put_mebibytes(&cluster, 12);

    // A start checks all of so short a log, and the state has all of it.
    restart_majority(&mut cluster, |_, _| {});
    for node in [1, 2] {
        harm(&cluster.data_dir(node).join("00000002.raft"));
    }

    cluster.restart(3);
    cluster.wait_until_equal();
    cluster.wait_for_log(3, INSTALLED);
    wait_until("the warning", || {
        [1, 2].iter().any(|node| cluster.latest_log(*node).contains("Nothing is lost"))
    });
    assert!(cluster.is_running(1) && cluster.is_running(2));
}

#[test]
fn damage_below_the_state_costs_a_running_leader_only_a_snapshot() {
    catches_up_despite(|path| {
        File::options().write(true).open(path).unwrap().write_all_at(b"rot", 1 << 19).unwrap();
    });
}

#[test]
fn a_deleted_segment_below_the_state_costs_a_running_leader_only_a_snapshot() {
    catches_up_despite(|path| fs::remove_file(path).unwrap());
}

#[test]
fn a_long_log_still_rebuilds_a_lost_state() {
    let mut cluster = Cluster::start_with(1, &["--log-segment-size=4MiB"]);
    put_mebibytes(&cluster, 64);
    cluster.stop(1);

    fs::remove_file(cluster.data_dir(1).join(kv_store::MANIFEST_FILE)).unwrap();
    cluster.restart(1);
    for number in [0, 10, 63] {
        assert!(cluster.kv().get(key(number)).unwrap().is_some());
    }
}
