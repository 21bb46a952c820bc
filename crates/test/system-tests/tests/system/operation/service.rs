//! A node under a service manager.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use kv_testkit::faults::with_slow_syncs;
use kv_testkit::http::{get, metrics};
use kv_testkit::programs::server;
use kv_testkit::{Cluster, Process, TIMEOUT, free_address, free_ports, wait_until};
use tempfile::TempDir;

use crate::access::secure;
use crate::storage::snapshots::put_many;

fn next_message(manager: &UnixDatagram) -> String {
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut message = [0; 200];
    let length = manager.recv(&mut message).unwrap();
    String::from_utf8_lossy(&message[..length]).into_owned()
}

#[test]
fn a_node_is_ready_only_when_it_reaches_a_majority_and_has_caught_up() {
    let mut cluster = Cluster::start(2);
    put_many(&cluster, 0, 50);
    cluster.kill_all();

    let path = cluster.directory().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let spawn = |cluster: &mut Cluster| {
        let mut command = cluster.command(1);
        command.env("NOTIFY_SOCKET", &path);
        cluster.spawn_as(1, command);
    };

    spawn(&mut cluster);
    cluster.wait_until_ready(1);
    assert!(next_message(&manager).starts_with("STATUS=waiting"), "ready without a majority");
    cluster.restart(2);
    assert!(next_message(&manager).starts_with("READY=1\n"));

    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    spawn(&mut cluster);
    cluster.confirm_rejoin(1);
    while !next_message(&manager).starts_with("READY=1\n") {}
    assert!(metrics(&cluster.client_address(1)).value("kv_store_keys") >= 50.0);
}

#[test]
fn a_new_node_tells_its_manager_whom_it_waits_for() {
    let mut cluster = Cluster::unstarted(2);
    let path = cluster.directory().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();

    let mut command = cluster.command(1);
    command.env("NOTIFY_SOCKET", &path);
    cluster.spawn_as(1, command);

    while !next_message(&manager).contains(&cluster.raft_address(2)) {}
}

#[test]
fn a_node_that_joins_a_secure_cluster_is_ready_only_with_credentials() {
    let mut cluster = secure::bootstrap(3);
    let path = cluster.directory().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();

    for id in [2, 3] {
        let token = secure::root(&cluster, 1).join_token().unwrap();
        let mut command = secure::joiner(&cluster, id, 1, token.expose());
        command.env("NOTIFY_SOCKET", &path);
        cluster.restart_as(id, command);

        while !next_message(&manager).starts_with("READY=1\n") {}
        assert!(secure::credentials(&cluster, id).join("client.pem").exists(), "node {id}");
    }
}

/// Lets a node join node 1, and returns its number as soon as it gives this sign of readiness.
fn join_until(cluster: &mut Cluster, sign: &str, flags: &[&str]) -> usize {
    let contact = cluster.contacts(&[1]);
    let node = cluster.add(&[&["--join", &contact, "--name=new"], flags].concat());
    let path = cluster.directory().join(format!("notify{node}"));
    let manager = UnixDatagram::bind(&path).unwrap();

    let mut command = cluster.command(node);
    command.env("NOTIFY_SOCKET", &path);
    cluster.restart_as(node, command);

    match sign {
        "systemd" => while !next_message(&manager).starts_with("READY=1\n") {},
        "log" => cluster.wait_for_log(node, "ready to serve client requests"),
        path => wait_until(path, || get(&cluster.client_address(node), path).0 == 200),
    }
    node
}

#[test]
fn a_joining_voter_is_ready_only_with_its_vote_and_a_learner_without() {
    // A member change waits for the commit of the one before it, and so for the leader's disk.
    let mut cluster = Cluster::start(1);
    cluster.kv().put("key", "value").unwrap();
    cluster.stop(1);
    let trace = cluster.directory().join("syncs");
    cluster.restart_as(1, with_slow_syncs(&cluster.command(1), Duration::from_millis(200), &trace));

    for (sign, flags) in [("/health", &[][..]), ("systemd", &[]), ("log", &["--replace=2"])] {
        let node = join_until(&mut cluster, sign, flags);
        let (status, text) = get(&cluster.client_address(node), "/readyz/non_learner");
        assert_eq!(status, 200, "after {sign}: {text}");
    }

    let learner = join_until(&mut cluster, "systemd", &["--learner"]);
    cluster.wait_for_log(learner, "ready to serve client requests");
    let (_, text) = get(&cluster.client_address(learner), "/health");
    assert!(!text.contains("does not vote"), "{text}");
}

#[test]
fn a_secure_node_passes_its_probe_only_with_credentials() {
    let mut cluster = secure::bootstrap(2);
    let token = secure::root(&cluster, 1).join_token().unwrap();
    let probes = free_address();
    let mut command = secure::joiner(&cluster, 2, 1, token.expose());
    command.args(["--metrics-bind", &probes]);

    let trace = cluster.directory().join("syncs");
    cluster.restart_as(2, with_slow_syncs(&command, Duration::from_millis(100), &trace));
    wait_until("readiness", || get(&probes, "/readyz?exclude=non_learner").0 == 200);
    assert!(secure::credentials(&cluster, 2).join("client.pem").exists());
}

#[test]
fn the_data_directory_of_a_unit_yields_to_the_configuration_file() {
    let directory = TempDir::new().unwrap();
    let name = directory.path().to_str().unwrap();
    let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap();
    let file = directory.path().join("kv-server.toml");

    for (line, dir) in [("", "of-unit"), ("data-dir = 'of-file'", "of-file")] {
        let ports = free_ports(2);
        let binds =
            format!("bind = '127.0.0.1:{}'\nclient-bind = '127.0.0.1:{}'", ports[0], ports[1]);
        fs::write(&file, format!("{binds}\n{line}")).unwrap();

        let mut command = server();
        command.current_dir(&directory).arg("--config").arg(&file);
        command.env("KV_DEFAULT_DATA_DIR", "of-unit").env("NOTIFY_SOCKET", format!("@{name}"));
        let mut node = Process::start_server(&mut command);
        while !next_message(&manager).starts_with("READY=1\n") {}
        node.stop();
        assert!(directory.path().join(dir).join("meta").exists(), "{dir}");
    }
}
