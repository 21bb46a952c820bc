//! Settings that all nodes follow: changed by an operator, and by the flags of one node.

use kv_proto::{Consistency, Range, Revision, Rpc, RpcError, Setting};
use kv_testkit::native::RawClient;
use kv_testkit::{Cluster, wait_for};

/// Returns the value that a node follows.
fn in_force(cluster: &Cluster, id: usize, setting: Setting) -> Option<u64> {
    let [_, in_force] = cluster.client_of(id).settings().ok()?.reply;
    in_force.get(setting)
}

fn wait_for_value(cluster: &Cluster, setting: Setting, value: u64) {
    for id in 1..=3 {
        wait_for("the value", || (in_force(cluster, id, setting) == Some(value)).then_some(()));
    }
}

#[test]
fn a_value_that_would_stop_ordinary_work_is_rejected_and_the_lowest_valid_ones_do_not() {
    let cluster = Cluster::in_process(1);
    let mut client = cluster.client();
    let mut set =
        |setting, value| client.change_settings([(setting, Some(value))].into_iter().collect());

    for (setting, invalid, lowest) in [
        (Setting::KeepRevisions, &[0][..], 1),
        (Setting::KeepSize, &[0, 256], 16 << 10),
        (Setting::KeepMemory, &[0, 256], 1 << 20),
        (Setting::CacheSize, &[u64::MAX], 0),
        (Setting::BackupMaxAge, &[1], 0),
        (Setting::SnapshotRate, &[32], 16 << 10),
        (Setting::MaxTxnOps, &[0, 1, 16_385, u64::MAX], 2),
        (Setting::MaxRequestBytes, &[0, 1 << 20, (10 << 20) + 1], 3 << 19),
        (Setting::MaxLeases, &[0], 1),
        (Setting::MaxWatches, &[0], 1),
        (Setting::MaxStreams, &[0, 1], 2),
        (Setting::MaxRequestMemory, &[0, 256], 4 << 20),
        (Setting::MaxAnswerMemory, &[0, 64], 4 << 20),
    ] {
        set(setting, lowest).unwrap();
        for value in invalid {
            let said = set(setting, *value).expect_err("it is invalid").to_string();
            assert!(said.contains(&format!("{setting} must be ")), "{said}");
        }
        assert_eq!(in_force(&cluster, 1, setting), Some(lowest));
    }

    let kv = cluster.kv();
    let value = vec![7; 1 << 20];
    client.put(b"large", &value).unwrap();
    client.get(b"large").unwrap();
    kv.lock("lock", std::time::Duration::from_mins(1)).unwrap().release().unwrap();
}

#[test]
fn a_setting_is_in_force_on_every_node_and_flags_overrule_it_only_when_they_change() {
    let mut cluster = Cluster::in_process(3);
    let mut client = cluster.client();
    let setting = Setting::KeepRevisions;
    cluster.set(setting, 3);
    wait_for_value(&cluster, setting, 3);

    for number in 0..10 {
        client.put(b"key", &[number]).unwrap();
    }
    for id in 1..=3 {
        let mut range = Range::key(b"key");
        range.options.revision = Some(Revision::new(3));
        range.options.consistency = Consistency::Stale;
        // A client would move on to another node after an error.
        wait_for("the old revisions to go", || {
            let read = RawClient::call(&cluster.client_address(id), Rpc::Range(range.clone()));
            matches!(read, Err(RpcError::Compacted { .. })).then_some(())
        });
    }

    // Its flag is what it was.
    cluster.stop(1);
    cluster.restart(1);
    wait_for_value(&cluster, setting, 3);
    cluster.stop(1);
    cluster.restart_with(1, &["--keep-revisions", "7"]);
    wait_for_value(&cluster, setting, 7);
    // A restart of another node, whose flag never changed, leaves it.
    cluster.stop(2);
    cluster.restart(2);
    wait_for_value(&cluster, setting, 7);
}

#[test]
fn an_upgrade_does_not_overwrite_the_stored_keep_time_with_its_new_default() {
    let mut cluster = Cluster::in_process(1);
    let setting = Setting::KeepTime;
    let hour_millis = 3_600_000;
    assert_eq!(in_force(&cluster, 1, setting), Some(0));
    cluster.set(setting, hour_millis);
    cluster.stop(1);
    // What the earlier release records without the flag.
    let file = cluster.data_dir(1).join("flags");
    let earlier = "keep-time 300000\n";
    std::fs::write(&file, earlier).unwrap();
    cluster.restart(1);
    // A changed flag is recorded only after the cluster has adopted it.
    wait_for("the record", || (std::fs::read_to_string(&file).ok()? != earlier).then_some(()));
    assert_eq!(wait_for("the value", || in_force(&cluster, 1, setting)), hour_millis);
}
