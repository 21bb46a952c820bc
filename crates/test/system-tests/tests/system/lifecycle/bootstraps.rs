//! Two bootstraps with the same flags are different clusters to clients.

use std::fs;
use std::time::Duration;

use etcd_messages::{StatusRequest, StatusResponse};
use kv_client::{Client, Error, Kv, Options};
use kv_proto::Watch;
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::{Cluster, TIMEOUT, programs, run, wait_for, wait_for_ok};

use crate::lifecycle::fixtures::bootstrap_only;

/// The timeout of calls that are expected to fail.
const SHORT: Options = Options { timeout: Duration::from_millis(300) };

/// Kills all nodes, and empties their directories.
fn empty(cluster: &mut Cluster, size: usize) {
    cluster.kill_all();
    (1..=size).for_each(|id| fs::remove_dir_all(cluster.data_dir(id)).unwrap());
}

/// Returns the cluster id in the first response of etcd's API.
fn etcd_cluster_id(address: &str) -> u64 {
    let path = "/etcdserverpb.Maintenance/Status";
    let status: StatusResponse = wait_for_ok("a status", || {
        // A node that has not caught up yet rejects the call, and closes the connection.
        EtcdClient::connect(address).unwrap().call(path, &StatusRequest::default())
    });
    status.header.unwrap().cluster_id
}

/// Repeats a call that must fail until its error has this text. An attempt may time out instead.
fn fails_with<T: std::fmt::Debug>(text: &str, mut call: impl FnMut() -> Result<T, Error>) {
    wait_for(text, || call().unwrap_err().to_string().contains(text).then_some(()));
}

#[test]
fn clients_of_etcd_see_one_cluster_id_for_each_bootstrap() {
    let mut cluster = Cluster::unstarted(3);
    bootstrap_only(&mut cluster, &[1]);
    let address = cluster.client_address(1);
    let early = std::thread::spawn(move || etcd_cluster_id(&address));
    cluster.start_together(&[2, 3]);
    let first = early.join().unwrap();
    for id in 1..=3 {
        assert_eq!(etcd_cluster_id(&cluster.client_address(id)), first);
    }

    cluster.kill_all();
    cluster.start_all();
    assert_eq!(etcd_cluster_id(&cluster.client_address(2)), first);

    empty(&mut cluster, 3);
    cluster.start_all();
    assert_ne!(etcd_cluster_id(&cluster.client_address(2)), first);
}

#[test]
fn native_clients_stay_with_the_bootstrap_that_has_served_them() {
    let mut cluster = Cluster::unstarted(2);
    bootstrap_only(&mut cluster, &[1]);

    // Both clients connect before the first election, so no handshake tells them the timeline.
    let address = cluster.client_address(1);
    let options = Options { timeout: TIMEOUT };
    let shared = Kv::with_options([&address], options).unwrap();
    shared.with(Client::membership).unwrap();
    let early = Kv::with_options([&address], options).unwrap();
    early.with(Client::membership).unwrap();

    cluster.restart(2);
    cluster.kv().put("key", "first").unwrap();
    assert!(early.get("key").unwrap().is_some());
    let mut watcher = shared.watch(Watch::prefix(b"")).unwrap();

    empty(&mut cluster, 2);
    bootstrap_only(&mut cluster, &[1]);
    let early = early.and_options(SHORT);
    fails_with("does not have the state of this cluster", || early.with(Client::membership));

    cluster.restart(2);
    let second = cluster.kv();
    second.put("key", "second").unwrap();
    second.put("key", "second again").unwrap();

    fails_with("founded or restored separately", || early.put("stray", ""));
    fails_with("founded or restored separately", || early.with(Client::cluster_status));
    fails_with("founded or restored separately", || {
        early.with(|client| client.backup(kv_client::BackupOptions::default()))
    });

    let ended = watcher.next_within(TIMEOUT).unwrap_err();
    assert!(ended.to_string().contains("another cluster"), "{ended}");
    assert_eq!(second.get("stray").unwrap(), None);
}

#[test]
fn status_and_doctor_fail_if_another_cluster_is_at_the_client_address_of_a_member() {
    let mut cluster = Cluster::start(3);
    let endpoints = [cluster.client_address(1)];
    wait_for("all addresses", || {
        let members = cluster.client().status(&endpoints[0]).ok()?.reply.members;
        members.iter().all(|member| member.client_address.is_some()).then_some(())
    });

    cluster.kill(3);
    let other = cluster.add(&["--client-bind", &cluster.client_address(3)]);
    cluster.restart(other);

    for name in ["status", "doctor"] {
        wait_for(name, || {
            let (code, out, _) = run(programs::cli(&endpoints).arg(name));
            assert_ne!(code, Some(0), "{out}");
            (code == Some(3) && out.contains("belong to different clusters")).then_some(())
        });
    }
}

#[test]
fn doctor_names_a_node_of_another_cluster_that_calls_a_member() {
    let cluster = Cluster::start(3);
    let mut other = Cluster::start(2);

    // The address of node 1 of the other cluster now belongs to a member of the first cluster.
    other.kill_all();
    other.set_raft_port(1, cluster.raft_address(1).rsplit_once(':').unwrap().1.parse().unwrap());
    other.restart(2);

    wait_for("the finding", || {
        let (code, out, _) = run(programs::cli(&[cluster.client_address(1)]).arg("doctor"));
        let expected = "node 1: it has met nodes of another cluster or timeline";
        (code == Some(3) && out.contains(expected)).then_some(())
    });
}
