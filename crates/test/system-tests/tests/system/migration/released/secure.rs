//! Secure directories and credentials of released versions. Certificates and tokens expire, so all
//! processes run with the wall clock of the moment at which the sample was written.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

use kv_testkit::{Cluster, faketime, programs, run, wait_for, wait_for_ok};
use serde_json::Value;

use super::{FORMAT_7, SECURE_CLIENT_PORTS, SECURE_PORTS, TENANTS_PORT, reserve_ports};
use crate::migration::fixtures::{unpack, unpack_only};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");

/// A minute after the node `tenants` of [`FORMAT_7`] was killed.
const TENANTS_UNIX_SECONDS: i64 = 1_799_428_860;

const AS_ROOT: &str = "--credentials 1/credentials";

/// An unpacked sample, with its own wall clock.
struct Sample {
    cluster: Cluster,
    faketime: PathBuf,
    clock_offset_seconds: i64,
}

impl Sample {
    fn new(cluster: Cluster, unix_seconds: i64) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
        Self { cluster, faketime: faketime(), clock_offset_seconds: unix_seconds - now }
    }

    /// Unpacks `secure-VERSION.tar.xz`. Node 3 has no data yet.
    fn unpack(version: &str) -> Self {
        let mut cluster = Cluster::unstarted(3);
        let directory = cluster.directory().to_owned();
        unpack(&format!("{SAMPLES}/secure-{version}.tar.xz"), &directory);

        for id in [1, 2] {
            fs::rename(directory.join(format!("n{id}")), cluster.data_dir(id)).unwrap();
            cluster.set_raft_port(id, SECURE_PORTS[id - 1]);
            cluster.set_client_port(id, SECURE_CLIENT_PORTS[id - 1]);
            // Without `--secure`: the directory alone must keep a node secure.
            cluster.set_member_flags(id, &["--node-id", &id.to_string()]);
        }

        let unix_seconds = fs::read_to_string(directory.join("time")).unwrap().parse().unwrap();
        Self::new(cluster, unix_seconds)
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.cluster.directory().join(file)).unwrap()
    }

    fn prepare(&self, mut command: Command) -> Command {
        command.env("LD_PRELOAD", &self.faketime);
        command.env("FAKETIME", format!("{:+}", self.clock_offset_seconds));
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1");

        let directory = self.cluster.directory();
        command.current_dir(directory).env("XDG_STATE_HOME", directory.join("state"));
        command
    }

    fn start(&mut self, id: usize) {
        let command = self.prepare(self.cluster.command(id));
        self.cluster.restart_as(id, command);
    }

    /// Runs `kv-cli` against one node. Returns its output, or its error message.
    fn try_within(&self, timeout: &str, id: usize, words: &str) -> Result<String, String> {
        let mut command = self.prepare(programs::command(programs::path("kv-cli")));
        command.args(["--timeout", timeout, "--endpoints", &self.cluster.client_address(id)]);

        let (code, out, err) = run(command.args(words.split(' ')));
        if code == Some(0) { Ok(out) } else { Err(err) }
    }

    #[track_caller]
    fn run(&self, id: usize, words: &str) -> String {
        self.try_within("30s", id, words).unwrap()
    }

    #[track_caller]
    fn assert_fails(&self, id: usize, words: &str, reason: &str) {
        let error = self.try_within("30s", id, words).unwrap_err();
        assert!(error.contains(reason), "{words}: {error}");
    }

    #[track_caller]
    fn assert_revoked(&self, id: usize, credentials: &str) {
        // `kv-cli` retries a failed handshake until its timeout, so that is short. On a busy
        // machine it may then expire before the first handshake.
        let words = format!("--credentials {credentials} get app/stored");
        wait_for("the rejection", || {
            self.try_within("500ms", id, &words).unwrap_err().contains("revoked").then_some(())
        });
    }

    /// Checks each way in which the user `app` can prove its identity to this node.
    fn assert_app_is_admitted(&self, id: usize, with_saved_login: bool) {
        let mut ways =
            vec!["--credentials app", "--cacert app/ca.crt --user app --password-file password"];
        ways.extend(with_saved_login.then_some("--cacert app/ca.crt"));

        for way in ways {
            assert_eq!(self.run(id, &format!("{way} get app/stored")).trim(), "by the release");
            self.run(id, &format!("{way} put app/later today"));
            self.assert_fails(id, &format!("{way} put other 1"), "permission");
        }
    }
}

fn assert_secure_sample_opens(version: &str) {
    let _ports = reserve_ports();
    let mut sample = Sample::unpack(version);

    // Both nodes are needed for a majority, so they must accept each other's certificates.
    sample.start(1);
    sample.start(2);
    for id in [1, 2] {
        sample.assert_app_is_admitted(id, true);
        sample.assert_revoked(id, "revoked");

        let status = sample.run(id, &format!("--credentials {id}/credentials auth status"));
        assert!(status.trim().ends_with("enabled; you are root"), "{status}");
    }

    let token = sample.read("join-token");
    let contact = sample.cluster.raft_address(1);
    sample.cluster.set_member_flags(3, &["--join", &contact, "--join-token", &token]);
    sample.start(3);
    wait_for_ok("the third voter", || {
        let members = sample.run(1, &format!("{AS_ROOT} -o json member list"));
        if members.matches("\"voter\"").count() == 3 { Ok(()) } else { Err(members) }
    });
    sample.assert_app_is_admitted(3, false);

    // Version 0.1.2 has not recorded its certificates. A node does so when it sees one.
    wait_for_ok("the certificate to be listed", || {
        let list = sample.run(1, &format!("{AS_ROOT} cert list"));
        let is_listed = list.lines().any(|line| line.contains("\tapp\t") && line.contains("valid"));
        if is_listed { Ok(()) } else { Err(list) }
    });
    sample.run(1, &format!("{AS_ROOT} cert revoke --user app"));
    sample.assert_fails(1, "--credentials app put app/later today", "revoked");
}

fn assert_secure_backup_restores(version: &str) {
    let _ports = reserve_ports();
    let mut sample = Sample::unpack(version);
    let list = sample.cluster.member_list_of([(3, 3)]);
    let member_flags = ["--node-id", "3", "--cluster", &list];

    let mut restore = sample.prepare(programs::server());
    restore.args(["restore", "--snapshot", "backup.snap", "--keyring", "1/tls/keyring"]);
    let (code, _, err) = run(restore.args(member_flags).args(["--data-dir", "3"]));
    assert_eq!(code, Some(0), "{err}");

    sample.cluster.set_member_flags(3, &member_flags);
    sample.start(3);
    sample.assert_app_is_admitted(3, false);
    sample.assert_revoked(3, "revoked");
}

#[test]
fn a_secure_cluster_of_version_0_1_2_opens_with_all_credentials() {
    assert_secure_sample_opens("0.1.2");
}

#[test]
fn a_secure_cluster_of_version_0_2_0_opens_with_all_credentials() {
    assert_secure_sample_opens("0.2.0");
}

#[test]
fn a_secure_cluster_of_version_0_5_0_opens_with_all_credentials() {
    assert_secure_sample_opens("0.5.0");
}

#[test]
fn secure_backups_of_releases_restore_with_their_keyrings() {
    for version in ["0.1.2", "0.2.0", "0.5.0"] {
        assert_secure_backup_restores(version);
    }
}

#[test]
fn quotas_and_credentials_of_feature_level_9_open_completely() {
    let _ports = reserve_ports();
    let mut cluster = Cluster::unstarted(1);
    let files = ["tenants", "alpha-credentials", "expected-tenants.json"];
    unpack_only(FORMAT_7, cluster.directory(), &files);
    fs::rename(cluster.directory().join("tenants"), cluster.data_dir(1)).unwrap();
    cluster.set_raft_port(1, TENANTS_PORT);
    cluster.set_member_flags(1, &["--secure", "--production"]);

    let mut sample = Sample::new(cluster, TENANTS_UNIX_SECONDS);
    let expected: Value = serde_json::from_str(&sample.read("expected-tenants.json")).unwrap();
    sample.start(1);

    assert_eq!(sample.run(1, &format!("{AS_ROOT} get / --prefix")), expected["pairs"]);
    let quotas = sample.run(1, &format!("{AS_ROOT} quota list"));
    let words = quotas.lines().filter_map(|line| line.split_whitespace().next());
    let mut prefixes: Vec<_> = words.filter(|word| word.starts_with('/')).collect();
    prefixes.sort_unstable();
    assert_eq!(Value::from(prefixes), expected["quotas"]);

    let as_alpha = |words| format!("--credentials alpha-credentials {words}");
    assert_eq!(sample.run(1, &as_alpha("get /alpha/0")), expected["alpha reads its own"]);
    sample.assert_fails(1, &as_alpha("get /beta/0"), "permission");
    sample.assert_fails(1, &as_alpha("put /alpha/one-more 1"), "quota");

    // The stored usage must fall with deletions.
    sample.run(1, &as_alpha("del /alpha/1 --prefix"));
    wait_for_ok("space in the prefix", || {
        sample.try_within("30s", 1, &as_alpha("put /alpha/one-more 1"))
    });
}
