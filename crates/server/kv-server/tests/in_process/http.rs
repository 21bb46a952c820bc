//! The client port answers HTTP: metrics and health of a real node.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use kv_testkit::http::{get, metrics, request, send};
use kv_testkit::native::RawClient;
use kv_testkit::workload::incompressible;
use kv_testkit::{Cluster, TIMEOUT, free_address, wait_for, wait_until};

#[test]
fn metrics_follow_the_work_of_the_clients() {
    let cluster = Cluster::in_process(3);
    let leader = cluster.leader();
    let address = cluster.client_address(leader);
    let mut client = cluster.client_of(leader);
    client.put(b"first", b"value").unwrap();
    let before = metrics(&address);

    for number in 0..20_u32 {
        // A follower that catches up would receive repetitive values in far fewer bytes.
        client.put(&number.to_le_bytes(), &incompressible(number, 10_000)).unwrap();
    }
    client.get(b"first").unwrap();
    // `kv-client` would not send this.
    RawClient::greeted(&address).put(1, b"", b"no key");

    // Requests for the metrics raise this counter too, so a wait for it would always succeed.
    let grew = |series: &str| metrics(&address).value(series) - before.value(series);
    let received = grew("kv_client_received_bytes_total");
    assert!(received >= 200_000.0, "only {received} bytes were counted");

    // A write needs only a majority, so any one node, even the leader, may store it later.
    for (series, at_least) in [
        ("kv_request_seconds_count{operation=\"put\"}", 20.0),
        ("kv_request_seconds_count{operation=\"range\"}", 1.0),
        ("kv_requests_failed_total{reason=\"empty_key\"}", 1.0),
        ("kv_log_written_bytes_total", 200_000.0),
        ("kv_log_sync_seconds_count", 1.0),
        ("etcd_disk_wal_fsync_duration_seconds_count", 1.0),
        ("etcd_server_proposals_applied_total", 20.0),
        ("kv_store_keys", 20.0),
        ("kv_store_revision", 20.0),
    ] {
        wait_until(&format!("{series} to grow by {at_least}"), || grew(series) >= at_least);
    }

    // The state file follows the log a little later.
    wait_for("a commit of the state file", || {
        let commits = metrics(&address).value("etcd_disk_backend_commit_duration_seconds_count");
        (commits >= 1.0).then_some(())
    });

    let after = metrics(&address);
    assert!(after.value("kv_client_connections{protocol=\"native\"}") >= 1.0);
    assert!(after.value("kv_client_connections{protocol=\"http\"}") >= 1.0);
    assert!(after.value("kv_raft_elections_won_total") >= 1.0);
    assert!(after.value("kv_log_size_bytes") > 0.0 && after.value("kv_store_size_bytes") > 0.0);

    for id in (1..=3).filter(|id| *id != leader) {
        let peer = format!("{{peer=\"{id}\"}}");
        let sent = format!("kv_peer_sent_bytes_total{peer}");
        // Heartbeats alone reach only a tenth of this bound before the wait ends.
        wait_until("the writes to be sent", || metrics(&address).value(&sent) > 200_000.0);
        after.value(&format!("kv_peer_lag_entries{peer}"));

        let follower = wait_for("the follower to apply the writes", || {
            let page = metrics(&cluster.client_address(id));
            (page.value("kv_store_keys") >= 21.0).then_some(page)
        });
        assert!(follower.value("etcd_server_has_leader") > 0.5);
        assert!(follower.value("etcd_server_is_leader") < 0.5);
    }
}

#[test]
fn a_node_without_a_majority_is_alive_and_not_ready() {
    let mut cluster = Cluster::in_process(2);
    let address = cluster.client_address(1);
    wait_until("the cluster to be ready", || get(&address, "/readyz").0 == 200);
    assert_eq!(get(&address, "/health"), (200, r#"{"health":"true","reason":""}"#.to_owned()));
    cluster.stop(2);
    let body = wait_for("the node to miss the other one", || {
        Some(get(&address, "/health")).filter(|(status, _)| *status == 503)
    });
    assert!(body.1.starts_with(r#"{"health":"false","reason":"R"#), "{body:?}");
    assert_eq!(get(&address, "/livez"), (200, "ok\n".to_owned()));
    let (status, body) = get(&address, "/readyz");
    assert_eq!(status, 503);
    assert!(body.contains("[+]serializable_read ok\n[-]linearizable_read failed: "), "{body}");
    assert_eq!(request(&address, "HEAD /readyz", "Host: a", "").0, 503);
    assert_eq!(request(&address, "OPTIONS /health", "Host: a", "").0, 200, "as in etcd");
    cluster.restart(2);
    wait_until("the cluster to be ready again", || get(&address, "/readyz").0 == 200);
}

#[test]
fn the_metrics_port_runs_the_check_that_an_options_request_names() {
    let probes = free_address();
    let _cluster = Cluster::in_process_with(1, &["--metrics-bind", &probes]);

    wait_until("OPTIONS to report the linearizable read", || {
        let (_, _, body) = request(&probes, "OPTIONS /readyz?verbose", "Host: a", "");
        body.contains("[+]linearizable_read ok")
    });
}

/// The bytes of a request may arrive one by one, and those of the native protocol as well.
#[test]
fn the_first_bytes_tell_the_protocols_apart_however_they_arrive() {
    let cluster = Cluster::in_process(1);
    let address = cluster.client_address(1);
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    for byte in b"GET /version HTTP/1.0\r\n\r\n" {
        stream.write_all(&[*byte]).unwrap();
    }
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains(r#""etcdserver":"#), "{answer}");
    let mut hello = Vec::new();
    kv_proto::ClientHello::default().write(&mut hello).unwrap();
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.set_nodelay(true).unwrap();
    for byte in hello {
        stream.write_all(&[byte]).unwrap();
    }
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.read_exact(&mut [0; wire::frame::HEADER_BYTES]).unwrap();
}

#[test]
fn every_address_for_clients_speaks_everything_and_the_first_is_advertised() {
    let more = [free_address(), free_address()];
    let cluster = Cluster::in_process_with(1, &["--client-bind", &more.join(",")]);
    for address in &more {
        assert_eq!(get(address, "/livez").0, 200);
        let node = cluster.client().status(address).unwrap().reply.node;
        assert_eq!(node.member.client_address, Some(cluster.client_address(1)));
    }
}

#[test]
fn a_health_check_may_use_any_method_and_version() {
    let probes = free_address();
    let cluster = Cluster::in_process_with(1, &["--metrics-bind", &probes]);
    let clients = cluster.client_address(1);
    wait_until("the node to be ready", || get(&clients, "/readyz").0 == 200);

    let check = |address: &str, line: &str| {
        let mut response = String::new();
        let mut stream = send(address, &format!("{line}\r\nConnection: close\r\n\r\n"));
        if address == probes {
            // This fails if the node has already responded and closed the connection.
            let _ = stream.shutdown(Shutdown::Write);
        }
        stream.read_to_string(&mut response).unwrap();
        assert_eq!(response.split(' ').nth(1), Some("200"), "{line}: {response}");
        assert!(!line.starts_with("HEAD") || response.ends_with("\r\n\r\n"), "{response}");
    };

    for address in [&clients, &probes] {
        for version in ["HTTP/1.0", "HTTP/1.1\r\nHost: balancer.example", "HTTP/1.1\r\nHost:"] {
            check(address, &format!("OPTIONS / {version}"));
            check(address, &format!("OPTIONS * {version}"));
            for method in ["GET", "HEAD", "OPTIONS", "POST"] {
                for path in ["/health", "/livez", "/readyz", "/metrics"] {
                    check(address, &format!("{method} {path} {version}"));
                }
            }
        }
    }
    for line in ["GET / HTTP/1.0", "HEAD / HTTP/1.0", "HEAD /version HTTP/1.0"] {
        check(&clients, line);
    }
}
