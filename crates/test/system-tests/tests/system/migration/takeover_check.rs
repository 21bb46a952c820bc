//! `kv-server etcd --check-config` before a takeover.

use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

use kv_testkit::faults::SmallDisk;
use kv_testkit::{Need, require, run};
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;

use crate::migration::fixtures::{AsEtcd, unpack};
use crate::migration::takeover::{AGED, DATABASE, install};
use crate::pki::Pki;

/// Checks member `a`, whose flags must be valid, and returns the warnings.
#[track_caller]
fn warnings(etcd: &AsEtcd, flags: &[String]) -> String {
    let (code, out, said) = run(etcd.command('a', "a").arg("--check-config").args(flags));
    assert_eq!((code, out.trim()), (Some(0), "the configuration is valid"), "{said}");
    said.split_inclusive('\n').filter(|line| line.contains("warning: ")).collect()
}

#[track_caller]
fn assert_only_warning(said: &str, expected: &str) {
    assert!(said.lines().count() == 1 && said.contains(expected), "{said}");
}

#[test]
fn the_check_changes_nothing_beside_a_running_etcd() {
    let etcd = AsEtcd::new();
    install(&etcd, 'a', "a");

    let database = File::open(etcd.data_dir('a').join(DATABASE)).unwrap();
    database.lock().unwrap();
    let addresses = [etcd.peer_address('a'), etcd.client_address('a'), etcd.metrics_address('a')];
    let _ports = addresses.map(|address| TcpListener::bind(address).unwrap());

    let files = || run(Command::new("find").arg(etcd.directory()).args(["-printf", "%p %s %C@\n"]));
    let before = files();
    assert_eq!(warnings(&etcd, &[]), "");
    assert_eq!(files(), before);
}

#[test]
fn the_check_warns_of_data_that_a_takeover_would_miss() {
    let etcd = AsEtcd::new();
    assert_only_warning(&warnings(&etcd, &[]), "has no data of etcd");
    assert!(!etcd.data_dir('a').exists());

    unpack(AGED, etcd.directory());
    assert_only_warning(&warnings(&etcd, &[]), "the same --wal-dir as etcd");
    assert_only_warning(&warnings(&etcd, &["--wal-dir=a.wal".into()]), "/network/config");
}

#[test]
fn keys_of_api_v2_stop_a_takeover_only_if_etcd_has_served_them() {
    let etcd = AsEtcd::new();
    unpack(AGED, etcd.directory());
    let with_api_v2 = |etcd: &AsEtcd, flags: &[&str]| {
        run(etcd.command('a', "a").env("ETCD_ENABLE_V2", "true").args(flags))
    };

    for last in ["--check-config", "--force-new-cluster"] {
        let (code, _, said) = with_api_v2(&etcd, &["--wal-dir=a.wal", last]);
        assert!(code != Some(0) && said.contains("remove ETCD_ENABLE_V2"), "{said}");
    }
    assert_only_warning(&warnings(&etcd, &["--wal-dir=a.wal".into()]), "/network/config");

    // An installer may set the variable for every cluster.
    let unused = AsEtcd::new();
    install(&unused, 'a', "a");
    assert_eq!(with_api_v2(&unused, &["--check-config"]).0, Some(0));
}

#[test]
fn the_check_warns_of_a_full_disk() {
    let etcd = AsEtcd::new();
    let disk = SmallDisk::mount(&etcd.data_dir('a'), 4);
    install(&etcd, 'a', "a");
    disk.fill();

    assert_only_warning(&warnings(&etcd, &[]), "free some space");
}

#[test]
fn under_sudo_the_check_has_the_permissions_of_etcds_user() {
    const USER: u32 = 4711;

    require(Need::Root);
    let etcd = AsEtcd::new();
    install(&etcd, 'a', "a");
    let dir = etcd.data_dir('a');
    fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
    run(Command::new("chown").args(["-R", &USER.to_string()]).arg(dir.join("member")));
    assert_only_warning(&warnings(&etcd, &[]), "user 4711 cannot write to a.etcd:");

    chown(dir, Some(USER), None).unwrap();
    assert_eq!(warnings(&etcd, &[]), "");
}

#[test]
fn the_check_warns_of_certificates_that_peers_would_reject() {
    let etcd = AsEtcd::new();
    install(&etcd, 'a', "a");

    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("good", &ca);
    pki.issue("stranger", &pki.authority("other-ca", None));
    pki.issue_with("server", Some(&ca), |it| it.extended_key_usages = vec![ServerAuth]);
    // etcd accepts a leaf with CA:TRUE.
    pki.authority("issuer", Some(&ca));

    let check = |name: &str, host: &str| {
        let file = |flag, file: &str| format!("--peer-{flag}-file={}", pki.path(file).display());
        let flags = [
            format!("--listen-peer-urls=https://{host}:1"),
            format!("--initial-cluster=a=https://{host}:1"),
            file("cert", &format!("{name}.crt")),
            file("key", &format!("{name}.key")),
            file("trusted-ca", "ca.crt"),
        ];
        warnings(&etcd, &flags)
    };

    assert_eq!(check("good", "127.0.0.1"), "");
    assert_only_warning(&check("good", "127.0.0.9"), "127.0.0.9");
    for name in ["stranger", "server", "issuer"] {
        assert_only_warning(&check(name, "127.0.0.1"), "other nodes may reject this node");
    }
}
