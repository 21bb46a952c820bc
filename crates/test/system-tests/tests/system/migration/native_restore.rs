//! `kv-server restore` for members that run with etcd's flags.

use std::fs;
use std::process::Command;

use kv_client::{BackupOptions, Client, Options};
use kv_testkit::programs::{resolve, server};
use kv_testkit::{TIMEOUT, rejected, run, wait_until};

use crate::backup::restore::download;
use crate::migration::fixtures::{AsEtcd, EXISTING};

fn client(etcd: &AsEtcd, name: char) -> Client {
    Client::new([etcd.client_address(name)], Options { timeout: TIMEOUT }).unwrap()
}

/// Removes a member's data, and returns the command that `kv-backup restore` prints.
fn restore(etcd: &AsEtcd, name: char) -> Command {
    if etcd.data_dir(name).exists() {
        fs::remove_dir_all(etcd.data_dir(name)).unwrap();
    }

    let mut command = server();
    command.current_dir(etcd.directory()).args(["restore", "--snapshot", "backup"]);
    command
}

pub(super) fn restore_with_flags(etcd: &AsEtcd, name: char, initial: &str) -> Command {
    let mut command = restore(etcd, name);
    command.env("ETCD_NAME", name.to_string()).args(etcd.command(name, initial).get_args());
    command
}

fn three_with_backup() -> AsEtcd {
    let mut etcd = AsEtcd::new();
    etcd.start("abc", "abc", &[]);
    wait_until("all names", || etcd.members('a').iter().all(|member| member.name.len() == 1));
    client(&etcd, 'a').put(b"before", b"").unwrap();
    let backup = download(&client(&etcd, 'a'), BackupOptions::default());
    fs::write(etcd.directory().join("backup"), backup).unwrap();
    etcd
}

fn restore_without_flags(etcd: &AsEtcd, name: char) {
    let (code, _, error) = run(restore(etcd, name).arg("--data-dir").arg(etcd.data_dir(name)));
    assert_eq!(code, Some(0), "{error}");
}

#[test]
fn of_the_members_that_were_restored_without_flags_only_the_confirmed_one_serves() {
    let mut etcd = three_with_backup();
    etcd.kill("ab");

    restore_without_flags(&etcd, 'b');
    etcd.spawn("b", "abc", &[]);
    etcd.wait_for_log('b', &format!("{} has data of its own", etcd.peer_address('c')));
    etcd.kill("c");
    resolve(&etcd.data_dir('b'), "--separate");
    etcd.wait_until_serving("b");

    // As under kubeadm, the first member's flags do not name the node that serves.
    for (name, initial) in [('a', "a"), ('c', "abc")] {
        restore_without_flags(&etcd, name);
        etcd.spawn(&name.to_string(), initial, &[]);
        let serving = format!("{} serves another cluster", etcd.peer_address('b'));
        let log = etcd.wait_for_log(name, &serving);
        assert!(log.contains("--initial-cluster-state=existing"), "{log}");
        etcd.kill(&name.to_string());
    }

    // Both remedies of the message work.
    fs::remove_dir_all(etcd.data_dir('c')).unwrap();
    etcd.start("c", "abc", &EXISTING);
    assert!(client(&etcd, 'c').get(b"before").unwrap().reply.is_some());

    resolve(&etcd.data_dir('a'), "--separate");
    etcd.start("a", "a", &[]);
}

#[test]
fn three_members_are_restored_as_one_cluster_or_not_at_all() {
    let mut etcd = three_with_backup();
    etcd.kill("abc");

    // Each manifest of kubeadm lists only the members that existed when it was written.
    for (name, initial) in [('a', "a"), ('b', "ab")] {
        let (_, error) = rejected(&mut restore_with_flags(&etcd, name, initial));
        assert!(error.contains(&format!(",c={}", etcd.peer_url('c'))), "{error}");
        assert!(!etcd.data_dir(name).exists());
    }

    // With its address in a native flag, one member is restored alone, and another can join it.
    for name in "ab".chars() {
        let mut command = restore(&etcd, name);
        command.args(["--cluster", &etcd.peer_address(name)]);
        assert_eq!(run(command.arg("--data-dir").arg(etcd.data_dir(name))).0, Some(0));
    }
    resolve(&etcd.data_dir('a'), "--separate");
    etcd.start("a", "abc", &[]);
    etcd.spawn("b", "abc", &[]);
    etcd.wait_for_log('b', "serves another cluster");
    etcd.kill("b");

    fs::remove_dir_all(etcd.data_dir('b')).unwrap();
    etcd.start("b", "abc", &EXISTING);
    assert!(client(&etcd, 'b').get(b"before").unwrap().reply.is_some());
    etcd.kill("ab");

    for name in "abc".chars() {
        let (_, out, error) = run(&mut restore_with_flags(&etcd, name, "abc"));
        assert!(out.contains("usual etcd flags") && !out.contains("--node-id"), "{out}{error}");
    }
    etcd.spawn("a", "a", &[]);
    etcd.spawn("b", "ab", &EXISTING);
    etcd.spawn("c", "abc", &EXISTING);
    etcd.wait_until_serving("abc");

    client(&etcd, 'a').put(b"after", b"").unwrap();
    for name in "abc".chars() {
        assert_eq!(etcd.members(name).len(), 3);
        assert!(client(&etcd, name).get(b"before").unwrap().reply.is_some());
        assert!(client(&etcd, name).get(b"after").unwrap().reply.is_some());
    }
}
