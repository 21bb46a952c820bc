//! What a node logs without `--verbose`.

use std::fs;
use std::io::Write;
use std::net::TcpStream;

use kv_proto::{MemberCommand, Setting};
use kv_testkit::{Cluster, wait_for_ok, wait_until};

#[test]
fn the_default_log_has_one_line_for_each_change_and_none_for_requests() {
    let mut cluster = Cluster::unstarted(3);
    let spawn = |cluster: &mut Cluster, id| {
        let mut command = cluster.command(id);
        command.env_remove("RUST_LOG");
        cluster.spawn_as(id, command);
    };
    (1..=3).for_each(|id| spawn(&mut cluster, id));
    cluster.wait_for_features();

    let expect = |cluster: &Cluster, line: &str| {
        cluster.wait_for_log(1, line);
        assert_eq!(cluster.log(1).matches(line).count(), 1, "{line}");
    };

    let mut client = cluster.client();
    client.transfer_leadership(Some(1)).unwrap();
    cluster.wait_for_log(1, "n1 is the leader in term");
    client.put(b"key", b"value").unwrap();

    client.change_settings([(Setting::KeepTime, Some(90_000))].into_iter().collect()).unwrap();
    expect(&cluster, "the setting keep-time is now 90s");

    let connections = |cluster: &Cluster| cluster.log(1).matches("connected to n2").count();
    let before = connections(&cluster);
    cluster.kill(2);
    spawn(&mut cluster, 2);
    wait_until("the connection", || connections(&cluster) > before);

    // The leader rejects the removal until the restarted node has responded.
    wait_for_ok("the removal", || client.change_members(MemberCommand::Remove { id: 3 }));
    expect(&cluster, "membership changed: voters 1, 2");

    let said = cluster.log(1);
    for noise in ["DEBUG", "candidate", "pre-vote", "cannot connect", "first time"] {
        assert!(!said.contains(noise), "{said}");
    }
}

#[test]
fn a_filter_for_the_server_includes_the_data_directory_and_the_native_protocol() {
    let mut cluster = Cluster::unstarted(1);
    cluster.restart_as(1, cluster.command(1));
    cluster.stop(1);

    // Not even root can read a directory as a file.
    let optional_file = cluster.data_dir(1).join("change-times");
    let _ = fs::remove_file(&optional_file);
    fs::create_dir(&optional_file).unwrap();

    let mut command = cluster.command(1);
    command.env("RUST_LOG", "kv_server=debug");
    cluster.restart_as(1, command);
    cluster.wait_for_log(1, "continuing without it");

    let mut client = TcpStream::connect(cluster.client_address(1)).unwrap();
    client.write_all(&[0xff; 64]).unwrap();
    cluster.wait_for_log(1, "closing the connection of client");
}
