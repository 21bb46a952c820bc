//! A node under a service manager.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use kv_testkit::http::metrics;
use kv_testkit::programs::server;
use kv_testkit::{Cluster, Process, TIMEOUT, free_ports};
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
    let start = |cluster: &mut Cluster| {
        let mut command = cluster.command(1);
        command.env("NOTIFY_SOCKET", &path);
        cluster.restart_as(1, command);
    };

    start(&mut cluster);
    assert!(next_message(&manager).starts_with("STATUS=waiting"), "ready without a majority");
    cluster.restart(2);
    assert!(next_message(&manager).starts_with("READY=1\n"));

    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    start(&mut cluster);
    while !next_message(&manager).starts_with("READY=1\n") {}
    assert!(metrics(&cluster.client_address(1)).value("kv_store_keys") >= 50.0);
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
