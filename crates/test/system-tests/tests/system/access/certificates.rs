//! The certificates of users in a secure cluster, through `kv-cli`: revocation, and years passing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_testkit::faults::SmallDisk;
use kv_testkit::programs::server;
use kv_testkit::{
    Cluster, Need, Process, Signal, faketime, programs, require, run, wait_for, wait_until,
};

use crate::access::secure::{credentials, node};

/// Runs commands against a secure cluster. With `faketime`, all processes share a wall clock.
struct Operator {
    cluster: Cluster,
    faketime: Option<PathBuf>,
}

impl Operator {
    fn new(size: usize) -> Self {
        Self { cluster: Cluster::unstarted(size), faketime: None }
    }

    fn with_clock(size: usize, days: i64) -> Self {
        let operator = Self { faketime: Some(faketime()), ..Self::new(size) };
        operator.set_clock(days);
        operator
    }

    fn set_clock(&self, days: i64) {
        let folder = self.cluster.directory();
        fs::write(folder.join("clock.new"), format!("{days:+}d\n")).unwrap();
        fs::rename(folder.join("clock.new"), folder.join("clock")).unwrap();
    }

    fn on_clock(&self, mut command: Command) -> Command {
        if let Some(library) = &self.faketime {
            command.env("LD_PRELOAD", library).env("FAKETIME_NO_CACHE", "1");
            command.env("FAKETIME_TIMESTAMP_FILE", self.cluster.directory().join("clock"));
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
    fn bootstrap(&mut self) {
        self.start(1, &["--secure"]);
        for id in 2..=self.cluster.size() {
            // A warning follows until the credentials list the member that has just joined.
            let said = self.as_root("join-token");
            let contact = self.cluster.raft_address(1);
            self.start(id, &["--join", &contact, "--join-token", said.lines().next().unwrap()]);
            let votes = || self.as_root("member list").matches("voter").count();
            wait_until("the vote", || votes() == id);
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
        let mut command = self.on_clock(programs::command(programs::path("kv-cli")));
        command
            .current_dir(self.cluster.directory())
            .env("XDG_STATE_HOME", self.cluster.directory());
        command.env("KV_CREDENTIALS", dir.as_ref()).args(["--timeout", timeout]);
        let (code, out, err) = run(command.args(words.split(' ')));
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
    let mut operator = Operator::new(1);
    operator.bootstrap();
    operator.as_root("cert client alice --out second");
    operator.as_root("cert client alice --out third");

    operator.as_root("cert revoke third");
    operator.assert_rejected("third");
    operator.as_user("alice", "put web/key 1");
    assert_eq!(operator.states(), ["alice revoked", "alice valid", "alice valid"]);

    assert_eq!(operator.try_as(operator.root(), "30s", "cert revoke --user nobody").0, 1);
    operator.as_root("cert revoke --user alice");
    for dir in ["alice", "second"] {
        operator.assert_rejected(dir);
    }

    operator.as_root("cert client alice");
    operator.as_user("alice", "put web/key 2");
    assert_eq!(
        operator.states(),
        ["alice revoked", "alice revoked", "alice revoked", "alice valid"]
    );

    // The credentials in a data directory have no record.
    let leaked = operator.cluster.directory().join("leaked");
    assert!(
        Command::new("cp").arg("-r").arg(operator.root()).arg(&leaked).status().unwrap().success()
    );
    operator.as_root("cert revoke --user=root");
    operator.assert_rejected(&leaked);
    wait_until("new credentials", || operator.try_as(operator.root(), "5s", "user list").0 == 0);
    assert!(operator.as_root("audit").contains("all of root"));
}

#[test]
fn a_full_disk_delays_no_revocation_and_leaves_root_able_to_free_space() {
    let mut operator = Operator::new(1);
    let disk = SmallDisk::mount(&operator.cluster.data_dir(1), 200);
    operator.bootstrap();
    operator.as_user("alice", "put web/key 1");

    disk.fill();
    operator.as_root("cert revoke alice");
    assert_eq!(operator.try_as("alice", "30s", "delete web/key").0, 6);

    operator.as_root("cert revoke --user root");
    wait_until("new credentials", || {
        operator.try_as(operator.root(), "5s", "delete web/key").0 == 0
    });
}

#[test]
fn a_reset_is_executed_only_while_its_command_waits() {
    let mut operator = Operator::with_clock(1, 0);
    operator.bootstrap();
    let data = operator.cluster.data_dir(1);
    let ask = |operator: &Operator, name: &str| {
        let mut command = operator.on_clock(server());
        let child = Process::spawn(command.arg(name).arg(&data));
        wait_until("the request", || data.join(name).exists());
        child
    };

    operator.cluster.kill(1);
    for name in ["reset-authority", "reset-root-password"] {
        ask(&operator, name).terminate(Signal::INT);
        assert!(!data.join(name).exists(), "release 0.1.2 would execute it");
        ask(&operator, name).terminate(Signal::KILL);
    }

    operator.start(1, &["--node-id", "1"]);
    // The node takes part in each stage of a rotation, and checks for reset requests in between.
    operator.as_root("cert rotate");
    operator.as_user("alice", "put web/key 1");

    // A reset that still waits is executed, even if the node's clock has jumped meanwhile.
    operator.cluster.kill(1);
    fs::remove_file(data.join("reset-authority")).unwrap();
    let mut reset = ask(&operator, "reset-authority");
    let (code, _, said) = run(server().arg("reset-authority").arg(&data));
    assert!(code == Some(1) && said.contains("another reset"), "{said}");

    operator.set_clock(1);
    operator.start(1, &["--node-id", "1"]);
    assert!(reset.wait_for_exit().success());
    assert_ne!(operator.try_as("alice", "1s", "put web/key 2").0, 0);
    assert!(!operator.cluster.log(1).contains("the password of root was reset"));
}

#[test]
fn a_restore_finishes_the_rotation_during_which_the_cluster_was_lost() {
    let mut operator = Operator::new(1);
    operator.bootstrap();
    operator.as_root("cert rotate");

    let folder = operator.cluster.directory().to_owned();
    let data = operator.cluster.data_dir(1);
    fs::rename(folder.join("alice"), folder.join("before")).unwrap();
    operator.as_root("cert client alice");
    operator.as_root("snapshot save backup");
    operator.cluster.kill(1);
    fs::rename(&data, folder.join("lost")).unwrap();

    let mut restore = server();
    restore.current_dir(&folder).args(["restore", "--snapshot", "backup", "--node-id", "1"]);
    restore.args([
        "--keyring",
        "lost/tls/keyring",
        "--cluster",
        &operator.cluster.member_list(),
        "--data-dir",
    ]);
    let (code, _, said) = run(restore.arg(&data));
    assert!(code == Some(0) && said.contains("middle of a rotation"), "{said}");

    operator.start(1, &["--node-id", "1"]);
    operator.as_user("alice", "put web/key 1");
    assert_ne!(operator.try_as("before", "1s", "put web/key 2").0, 0);
}

#[test]
fn a_password_cannot_be_set_without_effect() {
    let mut operator = Operator::new(1);
    operator.bootstrap();
    fs::write(operator.cluster.directory().join("password"), "secret").unwrap();

    let words = "user passwd alice --new-password-file password";
    let (code, said) = operator.try_as(operator.root(), "30s", words);
    assert!(code == 2 && said.contains("added without a password"), "{said}");
}

#[test]
fn eleven_years_need_an_operator_only_where_doctor_has_asked_for_one() {
    let mut operator = Operator::with_clock(2, 0);
    operator.bootstrap();

    let mut rotations = 0;
    for step in 1..=12 {
        operator.set_clock(340 * step);
        // In every fourth step, the nodes keep running, and must notice the expiry by themselves.
        for id in (1..=2).filter(|_| step % 4 > 0) {
            operator.cluster.kill(id);
            operator.start(id, &["--node-id", &id.to_string()]);
        }

        let said = operator.as_user("alice", "put web/key value");
        assert!(said.contains("\"CN=alice\" expires at"), "{said}");
        let findings = wait_for("the doctor's warning", || {
            Some(operator.try_as(operator.root(), "5s", "doctor").1)
                .filter(|it| it.contains("of a user"))
        });
        assert!(operator.states().contains(&"alice expiring".into()));

        let is_rotation_due = findings.contains("certificate authority expires");
        if is_rotation_due {
            rotations += 1;
            operator.as_root("cert rotate");
        }
        operator.as_root("cert client alice");
        if is_rotation_due {
            operator.as_root("cert rotate --finish");
        }

        assert!(!operator.as_user("alice", "put web/key value").contains("expires"));
        assert!(!operator.try_as(operator.root(), "5s", "doctor").1.contains("expires"));
    }

    assert_eq!(rotations, 1);
    assert!(operator.cluster.log(1).contains("the certificate of user \"alice\" expires"));
}

#[test]
fn a_rotation_finishes_only_when_no_user_depends_on_the_old_ca() {
    let mut operator = Operator::new(2);
    operator.bootstrap();

    let mut watch = programs::command(programs::path("kv-cli"));
    watch.arg("--credentials").arg(operator.cluster.directory().join("alice"));
    watch.args(["--endpoints", &format!("https://{}", operator.cluster.client_address(2))]);
    let watch = Process::spawn(watch.args(["--timeout", "30s", "watch", "web/key"]));
    let assert_watches = |value: &str| {
        wait_until("the event", || {
            operator.as_root(&format!("put web/key {value}"));
            watch.log().contains(value)
        });
    };
    assert_watches("before");

    operator.as_root("cert rotate");
    let assert_stops = |reason| {
        let (code, said) = operator.try_as(operator.root(), "5s", "cert rotate --finish");
        assert!(code == 2 && said.contains(reason), "{said}");
        assert!(operator.as_root("cert status").starts_with("rotating"));
    };
    assert_stops("alice has no new certificate");

    operator.as_root("cert client alice --out undeployed");
    assert_stops("alice uses an old certificate at node");

    // The running client reloads these files.
    operator.as_root("cert client alice");
    assert!(operator.as_root("cert rotate --finish").starts_with("ready"));
    assert_watches("after");
}

#[test]
fn a_rotation_can_lock_a_user_out_on_request() {
    let mut operator = Operator::new(1);
    operator.bootstrap();

    operator.as_root("cert rotate");
    assert!(operator.as_root("cert rotate --finish --force").starts_with("ready"));

    let (code, said) = operator.try_as("alice", "5s", "put web/key value");
    assert!(code == 4 && said.contains("certificate"), "{said}");
}

#[test]
fn a_mistyped_serial_number_is_not_reported_as_revoked() {
    let mut operator = Operator::new(1);
    operator.bootstrap();
    let serial = operator.as_root("cert list")[..16].to_owned();
    let mistyped = format!("{:016x}", u64::from_str_radix(&serial, 16).unwrap() ^ 1);

    let (code, said) = operator.try_as(operator.root(), "30s", &format!("cert revoke {mistyped}"));
    assert!(code == 2 && said.contains("nothing was revoked"), "{said}");
    assert!(!operator.as_root("cert status").contains("revoked"));

    operator.as_root(&format!("cert revoke {serial}"));
    assert_eq!(operator.states(), ["alice revoked"]);
    operator.as_root(&format!("cert revoke {mistyped} --force"));
    assert!(operator.as_root("cert status").contains(&mistyped));
}

#[test]
fn new_credentials_list_no_removed_member_but_another_name_of_a_current_one() {
    let mut operator = Operator::new(2);
    operator.bootstrap();
    let [kept, removed] = [1, 2].map(|id| operator.cluster.client_address(id));
    let alias = kept.replace("127.0.0.1", "localhost");

    let remove = kv_proto::MemberCommand::Remove { id: 2 };
    let mut root = crate::access::secure::root(&operator.cluster, 1);
    root.change_members(remove).unwrap();
    wait_until("the removal", || !operator.as_root("member list").contains(&removed));

    operator.as_root(&format!("--endpoints https://{alias},https://{removed} cert client alice"));
    let listed = fs::read_to_string(operator.cluster.directory().join("alice/endpoints")).unwrap();
    assert_eq!(listed, format!("https://{alias},https://{kept}\n"));
}

#[test]
fn audit_waits_for_a_slow_node_and_fails_without_the_records_of_a_silent_one() {
    let mut operator = Operator::new(3);
    operator.bootstrap();
    let audit = |timeout| operator.try_as(operator.root(), timeout, "audit");

    // The pause is the fault: it is longer than `status` waits for a node.
    operator.cluster.signal(3, Signal::STOP);
    let (code, said) = std::thread::scope(|scope| {
        let result = scope.spawn(|| audit("60s"));
        std::thread::sleep(std::time::Duration::from_secs(4));
        operator.cluster.signal(3, Signal::CONT);
        result.join().unwrap()
    });
    assert!(code == 0 && !said.contains("does not respond"), "{said}");

    operator.cluster.kill(3);
    let (code, said) = operator.try_as(operator.root(), "30s", "audit");
    assert!(code == 3 && said.contains("alice") && said.contains("node 3 does not"), "{said}");
}

#[test]
fn a_cluster_that_was_bootstrapped_under_a_wrong_clock_can_be_entered() {
    let mut operator = Operator::with_clock(2, 400);
    operator.bootstrap();
    let restart_at = |operator: &mut Operator, days| {
        operator.cluster.kill_all();
        operator.set_clock(days);
        (1..=2).for_each(|id| operator.start(id, &["--node-id", &id.to_string()]));
    };

    restart_at(&mut operator, 0);
    operator.as_root("put web/key kept");

    restart_at(&mut operator, 7300);
    wait_until("the remedy", || operator.cluster.log(1).contains("reset-authority"));
    let (code, _, err) =
        run(operator.on_clock(server()).arg("reset-authority").arg(operator.cluster.data_dir(1)));
    assert_eq!(code, Some(0), "{err}");

    operator.as_root("cert client alice");
    assert_eq!(operator.as_user("alice", "get web/key"), "kept\n");
}

#[test]
fn a_lone_node_that_listens_everywhere_is_reached_at_the_address_of_its_machine() {
    require(Need::NetworkNamespaces);
    let directory = tempfile::tempdir().unwrap();
    let script = r#"ip link set lo up && ip address add 192.0.2.7/32 dev lo || exit
        "$1" resolve data --bootstrap >&2 || exit
        "$1" --secure --bind 0.0.0.0:8080 --data-dir data >&2 &
        while kill -0 $! && [ ! -e data/credentials/client.pem ]; do sleep 0.1; done
        "$0" --credentials data/credentials --timeout 30s cert client root
        "$0" --credentials data/credentials --endpoints 192.0.2.7:9080 --timeout 30s \
            status --require endpoints; echo "exit $?"; kill $!; wait"#;

    let mut isolated = Command::new("unshare");
    isolated.args(["--net", "sh", "-c", script]).arg(programs::path("kv-cli"));
    let (code, out, log) = run(programs::wrap(isolated, &server()).current_dir(&directory));
    assert!(code == Some(0) && out.ends_with("exit 0\n"), "{out}{log}");

    let endpoints = fs::read_to_string(directory.path().join("root/endpoints")).unwrap();
    assert_eq!(endpoints, "https://localhost:9080\n");
}

/// With TLS, a single attempt to connect to a hung machine blocks for many seconds.
#[test]
fn a_hung_member_does_not_delay_its_replacement_until_the_audit_copy_times_out() {
    let mut operator = Operator::new(3);
    operator.bootstrap();
    let said = operator.as_root("join-token");
    let token = said.lines().next().unwrap();
    let contact = operator.cluster.raft_address(1);

    operator.cluster.signal(3, Signal::STOP);
    let new = operator.cluster.add(&[]);
    operator.start(new, &["--join", &contact, "--join-token", token, "--replace", "3"]);

    // Only a voter marks this gap.
    operator.cluster.wait_for_log(new, "node 3 has left");
    for node in [1, 2] {
        assert!(!operator.cluster.log(node).contains("has not copied the audit log"));
    }
}
