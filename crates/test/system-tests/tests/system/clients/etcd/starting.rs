//! After a start, a node serves etcd's clients only once it has caught up.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use etcd_messages::{RangeRequest, RangeResponse};
use kv_proto::Setting;
use kv_testkit::grpc::{Client, Failure};
use kv_testkit::http::{get, post};
use kv_testkit::{Cluster, TIMEOUT, free_address, programs, run, wait_for_ok, wait_until};

use crate::storage::snapshots::{MANY, SHORT_LOG, put_many};

fn stale_colour(address: &str) -> Result<Vec<u8>, Failure> {
    let read = RangeRequest { key: "colour".into(), serializable: true, ..RangeRequest::default() };
    let mut client = Client::connect(address).unwrap();
    let response: RangeResponse = client.call("/etcdserverpb.KV/Range", &read)?;
    Ok(response.kvs[0].value.to_vec())
}

/// Returns three nodes, the third of which has stopped before the colour became green.
fn with_outdated_node_3(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(3, flags);
    cluster.kv().put("colour", "red").unwrap();
    cluster.wait_until_equal();
    wait_until("readiness", || get(&cluster.client_address(3), "/readyz").0 == 200);

    cluster.stop(3);
    cluster.kv().put("colour", "green").unwrap();
    cluster
}

fn restart_node_3(cluster: &mut Cluster, wait_for_leader: &str, flags: &[&str]) {
    let mut command = cluster.command(3);
    command.env("KV_WAIT_FOR_LEADER", wait_for_leader).args(flags);
    cluster.restart_as(3, command);
}

fn assert_only_etcds_clients_are_turned_away(cluster: &Cluster) {
    let address = cluster.client_address(3);

    let failure = stale_colour(&address).unwrap_err();
    assert!(failure.code == 14 && failure.message.contains("has not caught up"), "{failure}");
    let (status, json) = post(&address, "/v3/maintenance/status", "{}");
    assert!(status == 503 && json.contains("has not caught up"), "{json}");
    cluster.wait_for_log(3, "not serving etcd's clients");
    for path in ["/readyz", "/readyz/serializable_read", "/health"] {
        assert_eq!(get(&address, path).0, 503, "{path}");
    }

    for path in ["/livez", "/health?serializable=true", "/metrics", "/"] {
        assert_eq!(get(&address, path).0, 200, "{path}");
    }
    assert!(cluster.stale_read(3, b"colour").is_some(), "the native protocol");
}

#[test]
fn a_node_with_a_leader_waits_for_its_data_beyond_the_wait_for_a_leader() {
    let mut cluster = with_outdated_node_3(&SHORT_LOG);
    cluster.set(Setting::SnapshotRate, 16 << 10);
    put_many(&cluster, 0, MANY);
    // A restart commits the state, so that the log is compacted.
    for node in [1, 2] {
        cluster.stop(node);
        cluster.restart(node);
    }
    cluster.kv().put("other", "value").unwrap();

    // A request that waited for this node's election timeout would never get its rejection.
    restart_node_3(&mut cluster, "3s", &["--election-timeout-max=1h"]);
    assert_only_etcds_clients_are_turned_away(&cluster);
    let (_, findings, _) = run(programs::cli(&cluster.endpoints()).arg("doctor"));
    assert!(findings.contains("node 3: it has not caught up since its start"), "{findings}");
    stale_colour(&cluster.client_address(3)).unwrap_err();

    cluster.set(Setting::SnapshotRate, 0);
    let colour = wait_for_ok("the first read", || stale_colour(&cluster.client_address(3)));
    assert_eq!(colour, b"green");
}

#[test]
fn a_node_without_a_leader_serves_stale_reads_only_if_its_wait_is_limited() {
    let mut cluster = with_outdated_node_3(&[]);
    let address = cluster.client_address(3);
    cluster.kill_all();

    restart_node_3(&mut cluster, "1s", &[]);
    assert_eq!(wait_for_ok("a read without a quorum", || stale_colour(&address)), b"red");
    cluster.stop(3);

    // gRPC's libraries send their settings, and use the connection once they have the server's.
    cluster.restart(3);
    let begin_handshake = || {
        let mut grpc = TcpStream::connect(&address).unwrap();
        grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
        grpc.set_read_timeout(Some(TIMEOUT)).unwrap();
        grpc
    };
    let mut grpc = begin_handshake();
    assert_only_etcds_clients_are_turned_away(&cluster);
    grpc.set_nonblocking(true).unwrap();
    let received = grpc.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(received, Ok(0) | Err(ErrorKind::WouldBlock)), "{received:?}");

    cluster.spawn(1);
    wait_for_ok("the settings", || begin_handshake().read_exact(&mut [0]));
    assert_eq!(stale_colour(&address).unwrap(), b"green");
}

#[test]
fn a_node_that_its_peers_cannot_reach_waits_for_them_unless_the_wait_is_set() {
    let mut cluster = with_outdated_node_3(&[]);
    let bind = format!("--bind={}", free_address());
    let advertise = format!("--advertise={}", cluster.raft_address(3));

    cluster.restart_with(3, &[&bind, &advertise]);
    assert_only_etcds_clients_are_turned_away(&cluster);
    cluster.stop(3);

    restart_node_3(&mut cluster, "1s", &[&bind, &advertise]);
    let colour = wait_for_ok("a stale read", || stale_colour(&cluster.client_address(3)));
    assert_eq!(colour, b"red");
}
