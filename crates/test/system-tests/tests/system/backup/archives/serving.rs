//! `kv-backup serve`: a private copy of one moment, which leaves nothing behind.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kv_client::{Client, Credentials};
use kv_proto::auth::ROOT;
use kv_testkit::{Cluster, Process, Signal, programs, run, wait_for_ok, wait_until};
use serde_json::Value;

use super::{Archive, put};
use crate::access::secure::{bootstrap, config, credentials, root};

struct Served {
    process: Process,
    address: String,
    credentials: PathBuf,
}

impl Served {
    fn start(command: &mut Command) -> Self {
        let process = Process::spawn(command.arg("--json"));
        let log = process.wait_for_log("}\n");
        let line = log.lines().find(|line| line.starts_with('{')).unwrap();
        let report: Value = serde_json::from_str(line).unwrap();

        let address = report["endpoint"].as_str().unwrap().replace("https://", "");
        Self { process, address, credentials: report["credentials"].as_str().unwrap().into() }
    }

    fn cli(&self, words: &str) -> String {
        cli(["--credentials", self.credentials.to_str().unwrap()], words)
    }

    fn read_as(&self, login: Option<Credentials>) -> Result<(), String> {
        let mut config = config(&self.credentials, None);
        config.credentials = login;
        let mut client = Client::with_config([&self.address], config).unwrap();
        client.get(b"kept").map(drop).map_err(|error| error.to_string())
    }
}

fn cli(connection: [&str; 2], words: &str) -> String {
    let mut command = Command::new(programs::path("kv-cli"));
    command.env_clear().args(connection).args(["--timeout", "30s"]).args(words.split(' '));

    let (code, out, said) = run(&mut command);
    assert_eq!(code, Some(0), "{words}: {said}");
    out.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn work_directories(archive: &Archive) -> Vec<PathBuf> {
    let entries = fs::read_dir(&archive.dir).unwrap().map(Result::unwrap);
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("kv-backup-"));
    own.map(|entry| entry.path()).collect()
}

#[test]
fn a_served_moment_is_isolated_keeps_its_leases_and_is_removed() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let live = |words| cli(["--endpoints", &cluster.client_address(1)], words);
    let mut archiver = archive.follow(&cluster, &[]);

    let kv = cluster.kv();
    kv.put("kept", "value").unwrap();
    // On a busy machine, the lease can expire before the put.
    let leased = wait_for_ok("a leased key", || {
        kv.put_leased("leased", "value", &kv.lease(Duration::from_secs(1))?)
    });
    archive.wait_for(put(&mut cluster.client(), "later"));
    archiver.stop();

    // A node that obeyed these variables would not start, or would call the listener.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut command = archive.command("serve", &["--revision", &leased.to_string()]);
    for name in ["KV_JOIN", "KV_ENDPOINTS", "KV_TIMEOUT", "KV_CONFIG", "ETCD_CONFIG_FILE"] {
        command.env(name, &address);
    }
    let mut served = Served::start(&mut command);
    served.cli("put scratch value");

    // A longer lease of the cluster shows that the archived lease would have expired.
    live("lease grant 3s");
    wait_until("the expiry", || live("lease list").is_empty());
    assert_eq!(served.cli("list"), "kept leased scratch");
    assert_eq!(live("list"), "kept later");

    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err());
    let denial = served.read_as(None).unwrap_err();
    assert!(denial.contains("authentication is required"), "{denial}");
    let mode = work_directories(&archive)[0].metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);

    served.process.stop();
    assert_eq!(work_directories(&archive), Vec::<PathBuf>::new());

    let (code, _, said) = run(&mut archive.command("serve", &["--revision", "1000"]));
    assert_eq!(code, Some(1), "{said}");
    assert_eq!(work_directories(&archive), Vec::<PathBuf>::new());
}

#[test]
fn the_copy_of_a_full_store_accepts_writes() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut archiver = archive.follow(&cluster, &[]);

    let mut client = cluster.client();
    put(&mut client, "kept");
    let before_deletion = put(&mut client, "deleted");
    for words in ["quota set s --keys 1", "put s full", "config set quota 1B", "delete deleted"] {
        cli(["--endpoints", &cluster.client_address(1)], words);
    }
    archive.wait_for(before_deletion + 2);
    archiver.stop();

    let mut served = Served::start(&mut archive.command("serve", &[]));
    wait_until("the end of the quota", || served.cli("config get quota") == "unlimited");

    // The node can raise the alarm just before it lifts the quota. The alarm then clears itself.
    let mut write = programs::command(programs::path("kv-cli"));
    write.arg("--credentials").arg(&served.credentials).args(["put", "scratch", "value"]);
    wait_until("a write", || run(&mut write).0 == Some(0));

    assert_eq!(served.cli("list"), "kept s scratch");
    served.process.stop();
}

#[test]
fn a_served_node_has_fresh_credentials_and_exits_with_a_killed_parent() {
    let archive = Archive::new();
    let cluster = bootstrap(1);
    let mut client = root(&cluster, 1);
    client.set_password(ROOT, "old".into()).unwrap();
    client.add_user("ann", Some("old".into())).unwrap();

    let dir = credentials(&cluster, 1);
    let flags = ["--credentials", dir.to_str().unwrap(), "--plaintext"];
    let mut archiver = archive.start(&cluster.client_address(1), &flags);
    archive.wait_for(put(&mut client, "kept"));
    archiver.stop();

    let mut served = Served::start(&mut archive.command("serve", &[]));
    let password = fs::read_to_string(served.credentials.join("password")).unwrap();
    assert_eq!(served.read_as(Some(Credentials::password(ROOT, password.trim()))), Ok(()));
    assert!(served.cli("user list").contains("ann"));

    let log_in = |user, password| served.read_as(Some(Credentials::password(user, password)));
    let wrong_password = log_in(ROOT, "wrong").unwrap_err();
    for (user, password) in [(ROOT, "old"), ("ann", "old"), ("ann", "locked")] {
        assert_eq!(log_in(user, password).unwrap_err(), wrong_password, "{user}");
    }

    served.process.terminate(Signal::KILL);
    wait_until("the node's exit", || TcpStream::connect(&served.address).is_err());
}
