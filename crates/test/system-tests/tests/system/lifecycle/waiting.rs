//! A node that waits for its cluster is live and not ready, and says why.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use etcd_messages::{RangeRequest, RangeResponse};
use kv_client::{Client, Options};
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::http::{get, post};
use kv_testkit::{Cluster, TIMEOUT, free_address, programs, run, wait_for};

use crate::lifecycle::fixtures::confirm_rejoin;

/// Restarts node 2 of three nodes without its data, while node 3 is down.
pub(crate) fn make_node_2_wait(cluster: &mut Cluster, flags: &[&str]) {
    for id in [1, 3] {
        wait_for("all to meet", || cluster.log(id).contains("connected to n2 at").then_some(()));
    }

    cluster.kill(3);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    let mut command = cluster.command(2);
    command.args(flags);
    cluster.spawn_as(2, command);
}

/// Returns what the node waits for, as soon as it tells its clients.
fn await_reason(cluster: &Cluster, id: usize) -> String {
    let client = cluster.client();
    let address = cluster.client_address(id);
    wait_for("the wait", || Some(client.status(&address).err()?.waiting_reason()?.to_owned()))
}

#[test]
fn a_waiting_node_says_why_in_every_protocol_and_is_live_until_it_serves() {
    let mut cluster = Cluster::start(3);
    let probes = free_address();
    cluster.kv().put("key", "value").unwrap();
    make_node_2_wait(&mut cluster, &["--metrics-bind", &probes]);
    let address = cluster.client_address(2);
    await_reason(&cluster, 2);

    // The reason may become more precise while the node waits.
    let has_reason = |text: &dyn Fn() -> String| {
        wait_for("the reason", || text().contains(&await_reason(&cluster, 2)).then_some(()));
    };
    for at in [&probes, &address] {
        assert_eq!(get(at, "/livez"), (200, "ok\n".into()));
        assert!(get(at, "/metrics").1.contains("\nkv_raft_has_leader 0\n"));
        for path in ["/readyz", "/readyz/non_learner", "/health", "/version"] {
            assert_eq!(get(at, path).0, 503);
            has_reason(&|| get(at, path).1);
        }
    }

    let (status, json) = post(&address, "/v3/kv/range", "{}");
    assert!(status == 503 && json.contains(r#""code":14"#), "{json}");
    let mut etcd = EtcdClient::connect(&address).unwrap();
    let range = RangeRequest::default();
    let failure = etcd.call::<RangeResponse>("/etcdserverpb.KV/Range", &range).unwrap_err();
    assert!(failure.code == 14 && failure.message.starts_with("the node is waiting"), "{failure}");

    let both = [address.clone(), cluster.client_address(1)];
    let cli = |endpoints: &[String], name| {
        let flags = ["--timeout", "2s", "--endpoints", &endpoints.join(","), name];
        run(programs::command(programs::path("kv-cli")).args(flags))
    };
    let (code, out, _) = cli(&both, "status");
    assert!(code == Some(4) && out.contains("node 2 is waiting: "), "{out}");
    let (code, out, _) = cli(&both, "doctor");
    assert!(code == Some(4) && out.contains("node 2: waiting: "), "{out}");
    let (code, _, said) = cli(&both[..1], "status");
    assert!(code == Some(4) && said.contains("the node is waiting: "), "{said}");

    let is_ready = AtomicBool::new(false);
    confirm_rejoin(&cluster, 2);
    cluster.spawn(3);
    thread::scope(|scope| {
        scope.spawn(|| {
            wait_for("readiness", || {
                assert_eq!(get(&probes, "/livez").0, 200);
                is_ready.load(Ordering::Relaxed).then_some(())
            });
        });
        wait_for("readiness", || (get(&probes, "/readyz").0 == 200).then_some(()));
        is_ready.store(true, Ordering::Relaxed);
    });
    assert_eq!(get(&address, "/readyz").0, 200);
}

#[test]
fn clients_pass_over_a_waiting_node() {
    let mut waiting = Cluster::start(3);
    make_node_2_wait(&mut waiting, &[]);
    await_reason(&waiting, 2);

    // The other cluster has another ID, so the put fails if the client pins the waiting node's.
    let other = Cluster::start(1);
    let endpoints = [waiting.client_address(2), other.client_address(1)];
    Client::new(endpoints.clone(), Options { timeout: TIMEOUT }).unwrap().put(b"a", b"b").unwrap();

    let (code, out, _) = run(programs::cli(&endpoints).arg("doctor"));
    let expected = format!("the node at {} is waiting: ", endpoints[0]);
    assert!(code == Some(3) && out.contains(&expected), "{out}");

    // gRPC's libraries send their settings, and use the connection once they have the server's.
    let mut grpc = TcpStream::connect(&endpoints[0]).unwrap();
    let mut received = Vec::new();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    grpc.set_read_timeout(Some(TIMEOUT)).unwrap();
    grpc.read_to_end(&mut received).unwrap();
    assert_eq!(received, b"");
}
