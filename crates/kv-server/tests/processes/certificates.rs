//! The certificates of users in a secure cluster, through `kv-cli`: revocation, and years passing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cli::kv_cli;
use crate::full_disk::SmallDisk;
use crate::node::{Cluster, run, server, terminate, wait_for};
use crate::secure::{credentials, node};
use crate::skip::skip;

/// Returns the library that gives a process another wall clock.
pub(crate) fn faketime() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let mut files = folders.map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
    let library = files.find(|it| it.exists());
    if library.is_none() {
        skip("libfaketime");
    }
    library
}

/// A secure cluster and its operator. With `faketime`, all their processes share a wall clock.
struct Site {
    cluster: Cluster,
    program: PathBuf,
    faketime: Option<PathBuf>,
}

impl Site {
    fn new(size: usize) -> Option<Self> {
        Some(Self { cluster: Cluster::unstarted(size), program: kv_cli()?, faketime: None })
    }

    fn with_clock(nodes: usize, days: i64) -> Option<Self> {
        let site = Self { faketime: Some(faketime()?), ..Self::new(nodes)? };
        site.set_clock(days);
        Some(site)
    }

    fn set_clock(&self, days: i64) {
        let folder = self.cluster.folder();
        fs::write(folder.join("clock.new"), format!("{days:+}d\n")).unwrap();
        fs::rename(folder.join("clock.new"), folder.join("clock")).unwrap();
    }

    fn on_clock(&self, mut command: Command) -> Command {
        if let Some(library) = &self.faketime {
            command.env("LD_PRELOAD", library).env("FAKETIME_NO_CACHE", "1");
            command.env("FAKETIME_TIMESTAMP_FILE", self.cluster.folder().join("clock"));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1");
        }
        command
    }

    fn start(&mut self, id: usize, flags: &[&str]) {
        let mut command = self.on_clock(node(&self.cluster, id, flags));
        command.env("RUST_LOG", "info");
        self.cluster.restart_as(id, command);
    }

    /// Starts the nodes, and issues the credentials `alice` to a user who may write.
    fn found(&mut self, size: usize) {
        self.start(1, &["--secure"]);
        for id in 2..=size {
            let (token, contact) = (self.as_root("join-token"), self.cluster.raft_address(1));
            self.start(id, &["--join", &contact, "--join-token", token.trim()]);
            let votes = || self.as_root("member list").matches("voter").count();
            wait_for("the vote", || (votes() == id).then_some(()));
        }
        self.as_root("role add web");
        self.as_root("role grant web readwrite web/ --prefix");
        self.as_root("user add alice --role web --no-password");
        self.as_root("cert client alice");
    }

    fn root(&self) -> PathBuf {
        credentials(&self.cluster, 1)
    }

    /// Returns the exit code and all output. Only a rejected handshake takes the whole timeout.
    fn try_as(&self, dir: impl AsRef<Path>, timeout: &str, words: &str) -> (i32, String) {
        let mut command = self.on_clock(Command::new(&self.program));
        command.current_dir(self.cluster.folder()).env("XDG_STATE_HOME", self.cluster.folder());
        command.env("KV_CREDENTIALS", dir.as_ref()).args(["--timeout", timeout]);
        let (code, out, err) = run(command.stdin(Stdio::null()).args(words.split(' ')));
        (code.unwrap(), out + &err)
    }

    fn as_user(&self, dir: impl AsRef<Path>, words: &str) -> String {
        let (code, said) = self.try_as(dir, "30s", words);
        assert_eq!(code, 0, "{words}: {said}");
        said
    }

    fn as_root(&self, words: &str) -> String {
        self.as_user(self.root(), words)
    }

    /// Waits until the exit code of a write says that these credentials are rejected.
    fn assert_rejected(&self, dir: impl AsRef<Path>) {
        wait_for("the rejection", || match self.try_as(&dir, "1s", "put web/key stolen") {
            (6, _) => Some(()),
            (4, _) => None,
            other => panic!("{other:?}"),
        });
    }

    /// Returns the state of each listed certificate.
    fn states(&self) -> Vec<String> {
        // A warning about root's own certificate may follow.
        let said = self.as_root("-o json cert list");
        let list: serde_json::Value = serde_json::from_str(said.lines().next().unwrap()).unwrap();
        let state =
            |it: &serde_json::Value| format!("{} {}", it["user"], it["state"]).replace('"', "");
        let mut states: Vec<_> = list.as_array().unwrap().iter().map(state).collect();
        states.sort();
        states
    }
}

#[test]
fn all_certificates_of_a_user_are_revoked_together_and_root_gets_new_ones() {
    let Some(mut site) = Site::new(1) else { return };
    site.found(1);
    site.as_root("cert client alice --out second");
    site.as_root("cert client alice --out third");
    site.as_root("cert revoke third");
    site.assert_rejected("third");
    site.as_user("alice", "put web/key 1");
    assert_eq!(site.states(), ["alice revoked", "alice valid", "alice valid"]);

    assert_eq!(site.try_as(site.root(), "30s", "cert revoke --user nobody").0, 1);
    site.as_root("cert revoke --user alice");
    for dir in ["alice", "second"] {
        site.assert_rejected(dir);
    }
    site.as_root("cert client alice");
    site.as_user("alice", "put web/key 2");
    assert_eq!(site.states(), ["alice revoked", "alice revoked", "alice revoked", "alice valid"]);

    // The credentials in a data directory have no record.
    let leaked = site.cluster.folder().join("leaked");
    assert!(Command::new("cp").arg("-r").arg(site.root()).arg(&leaked).status().unwrap().success());
    site.as_root("cert revoke --user=root");
    site.assert_rejected(&leaked);
    wait_for("new credentials", || {
        (site.try_as(site.root(), "5s", "user list").0 == 0).then_some(())
    });
    assert!(site.as_root("audit").contains("all of root"));
}

#[test]
fn a_full_disk_delays_no_revocation_and_leaves_root_able_to_free_space() {
    let Some(mut site) = Site::new(1) else { return };
    let Some(disk) = SmallDisk::mount_with(&site.cluster.data(1), 200) else { return };
    site.found(1);
    site.as_user("alice", "put web/key 1");
    disk.fill();
    site.as_root("cert revoke alice");
    assert_eq!(site.try_as("alice", "30s", "delete web/key").0, 6);
    site.as_root("cert revoke --user root");
    wait_for("new credentials", || {
        (site.try_as(site.root(), "5s", "delete web/key").0 == 0).then_some(())
    });
}

#[test]
fn a_reset_is_executed_only_while_its_command_waits() {
    let Some(mut site) = Site::with_clock(1, 0) else { return };
    site.found(1);
    let data = site.cluster.data(1);
    let ask = |site: &Site, name: &str| {
        let mut command = site.on_clock(server());
        let child = command.arg(name).arg(&data).stdout(Stdio::null()).spawn().unwrap();
        wait_for("the request", || data.join(name).exists().then_some(()));
        child
    };
    site.cluster.kill(1);
    for name in ["reset-authority", "reset-root-password"] {
        terminate(&mut ask(&site, name), "-INT");
        assert!(!data.join(name).exists(), "release 0.1.2 would execute it");
        terminate(&mut ask(&site, name), "-KILL");
    }
    site.start(1, &["--node-id", "1"]);
    // The node has to do its part for each stage, and looks for requests in between.
    site.as_root("cert rotate");
    site.as_user("alice", "put web/key 1");

    // An operator who corrects the clocks may be late with one.
    site.cluster.kill(1);
    fs::remove_file(data.join("reset-authority")).unwrap();
    let mut reset = ask(&site, "reset-authority");
    let (code, _, said) = run(server().arg("reset-authority").arg(&data));
    assert!(code == Some(1) && said.contains("another reset"), "{said}");
    site.set_clock(1);
    site.start(1, &["--node-id", "1"]);
    assert!(reset.wait().unwrap().success());
    assert_ne!(site.try_as("alice", "1s", "put web/key 2").0, 0);
    assert!(!site.cluster.said(1).contains("the password of root was reset"));
}

#[test]
fn a_restore_finishes_the_rotation_during_which_the_cluster_was_lost() {
    let Some(mut site) = Site::new(1) else { return };
    site.found(1);
    site.as_root("cert rotate");
    let (folder, data) = (site.cluster.folder().to_owned(), site.cluster.data(1));
    fs::rename(folder.join("alice"), folder.join("before")).unwrap();
    site.as_root("cert client alice");
    site.as_root("snapshot save backup");
    site.cluster.kill(1);
    fs::rename(&data, folder.join("lost")).unwrap();
    let mut restore = server();
    restore.current_dir(&folder).args(["restore", "--snapshot", "backup", "--node-id", "1"]);
    restore.args([
        "--keyring",
        "lost/tls/keyring",
        "--cluster",
        &site.cluster.flag(),
        "--data-dir",
    ]);
    let (code, _, said) = run(restore.arg(&data));
    assert!(code == Some(0) && said.contains("middle of a rotation"), "{said}");
    site.start(1, &["--node-id", "1"]);
    site.as_user("alice", "put web/key 1");
    assert_ne!(site.try_as("before", "1s", "put web/key 2").0, 0);
}

#[test]
fn a_password_cannot_be_set_without_effect() {
    let Some(mut site) = Site::new(1) else { return };
    site.found(1);
    fs::write(site.cluster.folder().join("password"), "secret").unwrap();
    let words = "user passwd alice --new-password-file password";
    let (code, said) = site.try_as(site.root(), "30s", words);
    assert!(code == 2 && said.contains("added without a password"), "{said}");
}

#[test]
fn eleven_years_need_an_operator_only_where_doctor_has_asked_for_one() {
    let Some(mut site) = Site::with_clock(2, 0) else { return };
    site.found(2);
    let mut rotations = 0;
    for step in 1..=12 {
        site.set_clock(340 * step);
        // Otherwise a node has to notice by itself that its certificates have expired.
        for id in (1..=2).filter(|_| step % 4 > 0) {
            site.cluster.kill(id);
            site.start(id, &["--node-id", &id.to_string()]);
        }
        let said = site.as_user("alice", "put web/key value");
        assert!(said.contains("\"CN=alice\" expires at"), "{said}");
        let findings = wait_for("the doctor's warning", || {
            Some(site.try_as(site.root(), "5s", "doctor").1).filter(|it| it.contains("of a user"))
        });
        assert!(site.states().contains(&"alice expiring".into()));
        let is_rotation_due = findings.contains("certificate authority expires");
        if is_rotation_due {
            rotations += 1;
            site.as_root("cert rotate");
        }
        site.as_root("cert client alice");
        if is_rotation_due {
            site.as_root("cert rotate --finish");
        }
        assert!(!site.as_user("alice", "put web/key value").contains("expires"));
        assert!(!site.try_as(site.root(), "5s", "doctor").1.contains("expires"));
    }
    assert_eq!(rotations, 1);
    assert!(site.cluster.said(1).contains("the certificate of user \"alice\" expires"));
}

#[test]
fn a_cluster_that_was_founded_under_a_wrong_clock_can_be_entered() {
    let Some(mut site) = Site::with_clock(2, 400) else { return };
    site.found(2);
    let restart_at = |site: &mut Site, days| {
        (1..=2).for_each(|id| site.cluster.kill(id));
        site.set_clock(days);
        (1..=2).for_each(|id| site.start(id, &["--node-id", &id.to_string()]));
    };
    restart_at(&mut site, 0);
    site.as_root("put web/key kept");

    restart_at(&mut site, 7300);
    wait_for("the remedy", || site.cluster.said(1).contains("reset-authority").then_some(()));
    let (code, _, err) =
        run(site.on_clock(server()).arg("reset-authority").arg(site.cluster.data(1)));
    assert_eq!(code, Some(0), "{err}");
    site.as_root("cert client alice");
    assert_eq!(site.as_user("alice", "get web/key"), "kept\n");
}

#[test]
fn a_lone_node_that_listens_everywhere_is_reached_at_the_address_of_its_machine() {
    let Some(program) = kv_cli() else { return };
    let folder = tempfile::tempdir().unwrap();
    let in_own_network = |script: &str| {
        let mut command = Command::new("unshare");
        let network = "ip link set lo up && ip address add 192.0.2.7/32 dev lo";
        command.args(["--net", "sh", "-c", &format!("{network} && {script}")]);
        command.arg(server().get_program()).arg(&program).current_dir(folder.path());
        command.stdin(Stdio::null()).output().ok().filter(|output| output.status.success())
    };
    if in_own_network("true").is_none() {
        return skip("unshare, ip, and permission to create a network namespace");
    }
    let script = r#"{ "$0" --secure --bind 0.0.0.0:8080 --data-dir data >/dev/null & }
        while kill -0 $! && [ ! -e data/credentials/client.pem ]; do sleep 0.1; done
        "$1" --credentials data/credentials --endpoints 192.0.2.7:9080 --timeout 30s \
            status --require endpoints; echo "exit $?"; kill $!; wait"#;
    let output = in_own_network(script).unwrap();
    assert!(output.stdout.ends_with(b"exit 0\n"), "{output:?}");
}
