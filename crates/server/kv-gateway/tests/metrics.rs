//! `/metrics` has each number of the node, under the names that etcd's dashboards use too.

use std::fmt::Write;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs};

use kv_proto::log_feed::{ArchiveProblem, ArchiveTask, ProblemCause};
use kv_proto::quota::QuotaSummary;
use kv_proto::standby::{Comparison, Problem, Standby};
use kv_report::{
    BackupHealth, ClientReport, Durations, ForeignNode, Limit, LogReport, PeerReport, PortReport,
    RaftReport, Report, RequestReport, Resource, StandbyProgress, StoreReport,
};

use crate::client::{healthy, serve};
use crate::text_format::Page;

fn durations() -> Durations {
    Durations { counts: vec![(0.001, 2), (0.002, 3), (f64::INFINITY, 1)], total_seconds: 0.5 }
}

fn report() -> Report {
    let raft = RaftReport {
        commit_index: 70,
        applied_index: 69,
        leader_changes: 3,
        leaders_seen: 2,
        ..healthy().raft
    };
    let peer = |id, lag| PeerReport {
        is_learner: false,
        id,
        is_connected: true,
        lag_entries: Some(lag),
        sent_bytes: 100 * id,
        received_bytes: 200 * id,
        failed_messages: id,
        round_trips: durations(),
    };
    let operation = |operation| RequestReport { operation, durations: durations() };

    Report {
        raft,
        quotas: QuotaSummary { rules: 1, ..QuotaSummary::default() },
        peers: vec![peer(2, 0), peer(17, 1000)],
        log: LogReport { size_bytes: 1 << 20, written_bytes: 1 << 10, syncs: durations() },
        store: StoreReport {
            keys: 7,
            size_bytes: 600,
            free_bytes: Some(400),
            ..Default::default()
        },
        clients: ClientReport {
            connections: 3,
            http_connections: 1,
            requests: vec![operation("put"), operation("range")],
            failures: vec![("busy", 4), ("no_leader", 0)],
            ..Default::default()
        },
        ..healthy()
    }
}

#[test]
fn each_number_has_our_name_and_that_of_etcd() {
    let (status, text) = serve(|| (Some(report()), None)).get("/metrics");
    assert_eq!(status, 200);
    let page = Page::read(&text);

    let expected = [
        ("kv_raft_has_leader", 1.0),
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_proposals_committed_total", 70.0),
        ("etcd_server_proposals_applied_total", 69.0),
        ("kv_raft_leader_changes_total", 3.0),
        ("etcd_server_leader_changes_seen_total", 2.0),
        ("etcd_network_peer_round_trip_time_seconds_count{To=\"11\"}", 6.0),
        ("kv_peer_lag_entries{peer=\"17\"}", 1000.0),
        ("kv_peer_sent_bytes_total{peer=\"17\"}", 1700.0),
        ("etcd_network_peer_sent_bytes_total{To=\"11\"}", 1700.0),
        ("etcd_network_peer_received_bytes_total{From=\"2\"}", 400.0),
        ("etcd_network_peer_sent_failures_total{To=\"2\"}", 2.0),
        ("etcd_network_active_peers{Local=\"1\",Remote=\"11\"}", 1.0),
        ("etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.002\"}", 5.0),
        ("kv_log_sync_seconds_count", 6.0),
        ("kv_store_keys", 7.0),
        ("etcd_mvcc_db_total_size_in_bytes", 600.0),
        ("etcd_server_quota_backend_bytes", 1000.0),
        ("kv_client_connections{protocol=\"http\"}", 1.0),
        ("kv_request_seconds_sum{operation=\"range\"}", 0.5),
        ("kv_requests_failed_total{reason=\"busy\"}", 4.0),
        ("kv_build_info{version=\"1.2.3\"}", 1.0),
    ];

    for (series, value) in expected {
        assert!((page.value(series) - value).abs() < 1e-9, "{series} {}", page.value(series));
    }
    assert!(page.value("process_cpu_seconds_total") > 0.0);
    assert!(page.value("process_start_time_seconds") > 1e9);
}

#[test]
fn a_limit_is_near_above_nine_tenths_and_any_subject_leaves_the_page_valid() {
    for (live, is_near) in [(90, false), (91, true)] {
        let mut report = report();
        report.leases.live = live;
        report.leases.max = 100;
        report.clients.max_watches = u64::MAX;
        let remaining = Duration::from_hours(if is_near { 29 * 24 } else { 31 * 24 });
        let expiry = UNIX_EPOCH.elapsed().unwrap() + remaining;
        report.user_certificate_expires_at = Some(expiry.as_secs());
        report.port_expiries = vec![Limit::expiry(Resource::Ca, 1).named("\"a\\\n, b\"")];

        let text = serve(move || (Some(report.clone()), None)).get("/metrics").1;
        Page::read(&text);
        assert_eq!(text.contains("kv_limit_near{resource=\"leases\",remedy="), is_near);
        assert_eq!(text.contains("kv_limit_near{resource=\"user_certificate\",remedy="), is_near);
        assert!(text.contains("kv_limit_near{resource=\"ca\",subject=\"a, b\",remedy="));
        assert!(!text.contains("resource=\"watches\""), "they are unlimited");
    }
}

#[test]
fn a_disk_is_near_its_limit_without_space_for_growth_or_a_second_state() {
    // In MiB.
    for (case, used, free, state, is_near) in [
        ("small and almost empty", 36, 92, 1, false),
        ("no space for the next log files", 100, 28, 1, true),
        ("2 GiB with a history", 1100, 948, 900, false),
        ("sized by the manual, at its peak", 4500, 3072, 3072, false),
        ("no space for a snapshot", 4501, 3071, 3072, true),
        ("shared, with less than a tenth free", 9100, 900, 1, true),
        ("large and shared", 950_000, 50_000, 1, false),
        ("large, shared and almost full", 998_000, 2000, 1, true),
    ] {
        let row = Limit::disk(used << 20, free << 20, state << 20).unwrap();
        assert_eq!(row.is_near(0), is_near, "{case}");
    }
}

/// A node that has just started, without peers and clients.
#[test]
fn empty_numbers_are_a_correct_page_too() {
    let infinite = Durations { counts: vec![(f64::INFINITY, 0)], total_seconds: 0.0 };
    let log = LogReport { syncs: infinite, ..Default::default() };
    let report = Report { log, ..Default::default() };

    let page = Page::read(&serve(move || (Some(report.clone()), None)).get("/metrics").1);
    assert!(page.value("kv_raft_has_leader") < 0.5);
}

#[test]
fn a_node_that_does_not_answer_has_no_metrics() {
    assert_eq!(serve(|| (None, None)).get("/metrics").0, 503);
}

/// A report with all the metrics that a node has only sometimes.
fn complete_report() -> Report {
    let mut report = report();
    report.raft.awaited_members = vec![2];
    report.rejoined_at = Some(1);
    report.capped_flags = vec!["max-request-bytes".into()];
    report.safety_options = vec![("tls=require".into(), true)];
    report.foreign_nodes = [ForeignNode::new(9, "10.0.0.9:8080")].into();

    let expires_at_unix_seconds = Some(1);
    let has_invalid_files = Some(false);
    report.ports =
        vec![PortReport { expires_at_unix_seconds, has_invalid_files, ..PortReport::default() }];
    report.port_expiries = vec![Limit::expiry(Resource::Ca, 1).of_port("raft").named("CN=ca")];
    report.authority_expires_at = Some(1);
    report.user_certificate_expires_at = Some(1);
    report.peers_without_host = vec![2];
    report.old_certificates.get_or_insert_default().unreplaced = vec![1];

    let problem = Some(ArchiveProblem::new(ArchiveTask::Upload, ProblemCause::Full));
    let age = Some(Duration::ZERO);
    report.backup = Some(BackupHealth { age, is_stale: false, problem, report_age: age });

    let mut standby = Standby::default();
    standby.problem = Some(Problem::Unreachable);
    standby.comparison = Some(Comparison::default());
    report.standby = Some(StandbyProgress::of(&standby, None, 0));
    report
}

/// Without it, the reference would lack `kv_heap_bytes`.
#[global_allocator]
static ALLOCATOR: allocator::Counting = allocator::Counting;

/// `UPDATE_REFERENCE=1` rewrites the page.
#[test]
fn the_reference_has_every_metric() {
    let text = serve(|| (Some(complete_report()), None)).get("/metrics").1;
    let mut page = "<!-- Generated: see docs/internals/testing.md. -->\n\n# Metrics\n\n\
        [Monitoring](../operate/monitor.md#metrics) says which of these to watch, and has \
        the `grpc_server_*`\nseries of etcd's API. A metric is absent while a node has no value \
        for it.\n\n| metric | type | labels | meaning |\n| --- | --- | --- | --- |\n"
        .to_owned();

    let mut families: Vec<_> = text.split("# HELP ").skip(1).collect();
    families.retain(|it| !it.starts_with("grpc_"));
    families.sort_by_key(|it| (!it.starts_with("kv_"), *it));
    for family in families {
        let [help, kind, sample] = family.lines().take(3).collect::<Vec<_>>()[..] else { panic!() };
        let (name, help) = help.split_once(' ').unwrap();
        let kind = kind.rsplit(' ').next().unwrap();
        let labels = sample.split(['{', ',']).filter_map(|it| Some(it.split_once("=\"")?.0));
        let labels = labels.filter(|it| *it != "le").collect::<Vec<_>>().join(", ");
        writeln!(page, "| `{name}` | {kind} | {labels} | {help} |").unwrap();
    }

    let source = include_str!("../src/metrics.rs");
    assert!(source.contains("\"kv_"), "the metrics have moved to another file");
    for name in source.split("\"kv_").skip(1) {
        let name = format!("`kv_{}", name.split('"').next().unwrap());
        assert!(page.contains(&name), "the report lacks {name}");
    }

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/metrics.md");
    if env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == page, "UPDATE_REFERENCE=1 rewrites metrics.md");
}
