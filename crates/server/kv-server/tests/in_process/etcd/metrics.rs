//! The metrics that dashboards and alerts read: etcd's, and those in `packaging/monitoring`.

use std::collections::BTreeSet;
use std::fs;

use etcd_messages::{
    PutResponse, RangeResponse, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion,
    WatchResponse,
};
use kv_testkit::etcd::{LONG_BYTES, PUT, RANGE, Served, put, range};
use kv_testkit::http::{get, metrics, post};
use kv_testkit::{Cluster, free_address, wait_for};

/// Every series that the alerts and the dashboard of etcd 3.7 read, and two of other dashboards.
const OF_ETCD: &str = "etcd_server_has_leader etcd_server_leader_changes_seen_total \
    etcd_server_proposals_failed_total etcd_server_quota_backend_bytes \
    etcd_disk_wal_fsync_duration_seconds_bucket etcd_disk_backend_commit_duration_seconds_bucket \
    etcd_mvcc_db_total_size_in_bytes etcd_mvcc_db_total_size_in_use_in_bytes \
    etcd_network_peer_round_trip_time_seconds_bucket etcd_network_peer_sent_failures_total \
    etcd_network_peer_received_bytes_total etcd_network_peer_sent_bytes_total \
    etcd_network_client_grpc_received_bytes_total etcd_network_client_grpc_sent_bytes_total \
    grpc_server_started_total grpc_server_handled_total grpc_server_handling_seconds_bucket \
    process_resident_memory_bytes process_virtual_memory_bytes etcd_server_slow_apply_total";

fn names(text: &str) -> BTreeSet<String> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let is_name = |word: &&str| {
        ["kv_", "etcd_", "grpc_server_", "process_"].iter().any(|start| word.starts_with(start))
    };
    words.filter(is_name).map(str::to_owned).collect()
}

#[test]
fn every_series_of_the_dashboards_and_alerts_exists() {
    // The histogram of gRPC calls exists only after a call, which the fixture makes.
    let Served { cluster, .. } = Served::in_process(2);

    let probes = free_address();
    let flags = ["--auto-tls", "--metrics-bind", &probes];
    let mut with_tls = Cluster::unstarted_in_process(1).with_flags(&flags);
    with_tls.start_all();

    let mut wanted = names(OF_ETCD);
    for file in ["alerts.yaml", "dashboard.json"] {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../packaging/monitoring");
        wanted.extend(names(&fs::read_to_string(format!("{folder}/{file}")).unwrap()));
    }
    assert!(wanted.contains("kv_raft_has_leader"));
    for address in [cluster.client_address(1), cluster.client_address(2), probes] {
        let page = get(&address, "/metrics").1;
        let samples: Vec<_> = page.lines().filter(|line| !line.starts_with('#')).collect();
        wanted = &wanted - &names(&samples.join("\n"));
    }
    // The system tests of limits, quotas, certificates, archives, rejoins and standbys show these.
    let optional = "kv_limit_near kv_backup_stale kv_backup_age_seconds \
        kv_rejoin_timestamp_seconds kv_standby_phase kv_standby_lag_seconds kv_standby_problem \
        kv_standby_comparison_differences kv_standby_comparison_age_seconds kv_foreign_node \
        kv_standby_more_open kv_quota_full_prefixes";
    assert_eq!(wanted, names(optional));
}

#[test]
fn calls_are_counted_by_their_outcome_with_their_bytes() {
    let mut served = Served::in_process(1);
    let address = served.cluster.client_address(1);
    served.put_long_values();
    let before = metrics(&address);
    served.put("key", "value");
    assert_eq!(post(&address, "/v3/kv/put", r#"{"key":"YQ==","ignore_value":true}"#).0, 200);
    assert!(served.client.call::<PutResponse>(PUT, &put("", "no key")).is_err());
    assert_eq!(post(&address, "/v3/kv/put", "{").0, 400);
    served.client.call::<RangeResponse>(RANGE, &range("a", "d")).unwrap();
    assert!(served.client.call::<PutResponse>("/made.Up/Method", &put("a", "")).is_err());

    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    let range = put.replace("Put", "Range");
    let handled =
        |code, method: &str| format!("grpc_server_handled_total{{grpc_code=\"{code}\",{method}}}");
    let after = metrics(&address);
    let grew = |series: &str| after.value(series) - before.value(series);
    for (series, expected) in [
        (format!("grpc_server_started_total{{{put}}}"), 4.0),
        (format!("grpc_server_handling_seconds_count{{{put}}}"), 4.0),
        (format!("grpc_server_msg_received_total{{{put}}}"), 4.0),
        (format!("grpc_server_msg_sent_total{{{put}}}"), 2.0),
        (handled("OK", put), 2.0),
        (handled("InvalidArgument", put), 2.0),
        (handled("OK", &range), 1.0),
    ] {
        assert!((grew(&series) - expected).abs() < 0.5, "{series} grew by {}", grew(&series));
    }
    let long = f64::from(u32::try_from(3 * LONG_BYTES).unwrap());
    assert!(before.value("etcd_network_client_grpc_received_bytes_total") > long);
    assert!((long..1.1 * long).contains(&grew("etcd_network_client_grpc_sent_bytes_total")));
    assert!(!get(&address, "/metrics").1.contains("made.Up"));
}

/// etcd's dashboard shows the difference between started and handled calls as open streams.
#[test]
fn a_stream_ends_as_cancelled_when_its_client_leaves() {
    let Served { cluster, mut client } = Served::in_process(1);
    let labels = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    let await_one = |series: String| {
        wait_for(&series, || {
            (metrics(&cluster.client_address(1)).value(&series) > 0.5).then_some(())
        });
    };
    let mut watch = client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
    let request_union = Some(WatchRequestRequestUnion::CreateRequest(create));
    watch.send(&WatchRequest { request_union });
    watch.receive::<WatchResponse>().unwrap();
    await_one(format!("grpc_server_started_total{{{labels}}}"));
    await_one(format!("grpc_server_msg_received_total{{{labels}}}"));
    await_one(format!("grpc_server_msg_sent_total{{{labels}}}"));
    drop(watch);
    drop(client);
    await_one(format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{labels}}}"));
}

#[test]
fn a_read_counts_on_its_node_and_a_writing_transaction_on_all() {
    let Served { cluster, .. } = Served::in_process(2);
    let addresses = [1, 2].map(|id| cluster.client_address(id));
    let before = addresses.each_ref().map(|address| metrics(address));

    for (node, path, body) in [
        (0, "/v3/kv/txn", r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#),
        (0, "/v3/kv/txn", r#"{"success":[{"request_range":{"key":"YQ=="}}]}"#),
        (1, "/v3/kv/range", r#"{"key":"YQ=="}"#),
    ] {
        assert_eq!(post(&addresses[node], path, body).0, 200);
    }

    for (node, series, minimum) in [
        (0, "etcd_mvcc_txn_total", 2.0),
        (1, "etcd_mvcc_txn_total", 1.0),
        (1, "etcd_mvcc_range_total", 1.0),
    ] {
        let grew = metrics(&addresses[node]).value(series) - before[node].value(series);
        assert!(grew >= minimum, "{series} grew by {grew} at {}", addresses[node]);
    }
}
