//! `kv-backup` with real clusters: what it archives is what a restore returns.
//!
//! The largest test uses an S3 server on loopback, and kills the archiver, the leader and the
//! storage in a random order under writes. It then compares 100 random revisions with the cluster's
//! own history. Others damage each kind of object, move the clock, fill the storage, and run
//! several archivers or clusters at one URL.

mod clocks;
mod damage;
mod health;
mod keys;
mod large_values;
mod logins;
mod memory;
mod moments;
mod pruning;
mod quotas;
mod readers;
mod rivals;
mod s3;
mod secrets;
mod serving;
mod standby;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kv_client::Client;
use kv_proto::{KeyValue, Range, Revision};
use kv_store::Store;
use kv_store::snapshot::{Restore, read_piece};
use kv_testkit::http::get;
use kv_testkit::{Cluster, Process, TIMEOUT, programs, run, wait_for, wait_until};
use serde_json::Value;
use tempfile::TempDir;

/// An archive, with a directory for its keys and restored files.
struct Archive {
    binary: PathBuf,
    dir: TempDir,
    url: String,
    variables: Vec<(&'static str, String)>,
}

/// The state in a restored file.
struct Restored {
    store: Store,
    file: PathBuf,
    warnings: String,
    _dir: TempDir,
}

impl Archive {
    fn new() -> Self {
        let binary = programs::path("kv-backup");
        let dir = TempDir::new().unwrap();
        let url = dir.path().join("archive").to_str().unwrap().to_owned();
        fs::create_dir(&url).unwrap();
        Self { binary, dir, url, variables: Vec::new() }
    }

    /// Encrypts what later archivers write, and gives the key to all other commands.
    fn encrypt(&mut self) {
        let key = self.dir.path().join("key.txt");
        let (code, recipient, _) = run(Command::new(&self.binary).arg("keygen").arg(&key));
        assert_eq!(code, Some(0));
        self.variables.push(("KV_BACKUP_RECIPIENT", recipient));
        self.variables.push(("KV_BACKUP_IDENTITY", key.to_str().unwrap().into()));
    }

    /// Returns a command without the caller's environment, which may name a proxy or a cloud.
    fn command(&self, action: &str, flags: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.env_clear().envs(self.variables.iter().cloned()).env("HOME", self.dir.path());
        command.env("TMPDIR", self.dir.path()).env("KV_BACKUP_INTERVAL", "100ms");
        command.stdin(Stdio::null());
        command.args([action, &self.url]).args(flags);
        command
    }

    /// Starts an archiver: `kv-backup run`.
    fn start(&self, endpoints: &str, flags: &[&str]) -> Process {
        Process::spawn(self.command("run", &["--endpoints", endpoints]).args(flags))
    }

    /// Starts an archiver, and waits until it has archived the current revision.
    fn follow(&self, cluster: &Cluster, flags: &[&str]) -> Process {
        let archiver = self.start(&cluster.client_address(1), flags);
        self.wait_for(revision(&mut cluster.client()));
        archiver
    }

    fn series(&self) -> Vec<Value> {
        serde_json::from_str(&run(&mut self.command("list", &["--json"])).1).unwrap_or_default()
    }

    fn ranges(&self) -> Vec<Value> {
        self.series().iter().flat_map(|it| it["ranges"].as_array().unwrap().clone()).collect()
    }

    /// Waits until the newest series ends at or after `revision`. Returns the time of that end.
    fn wait_for(&self, revision: u64) -> String {
        wait_long("the archive", || {
            let last =
                self.ranges().pop().filter(|it| it["last_revision"].as_u64() >= Some(revision))?;
            Some(last["to"].as_str().unwrap().to_owned())
        })
    }

    /// Returns the state, or the exit code and the message.
    fn restore(&self, flags: &[&str]) -> Result<Restored, (i32, String)> {
        let dir = TempDir::new_in(&self.dir).unwrap();
        let file = dir.path().join("restored.snap");

        // A slow machine would add lines of progress to the warnings.
        let mut command = self.command("restore", flags);
        let (code, _, said) = run(command.env("RUST_LOG", "warn").arg("--output").arg(&file));
        let left = fs::read_dir(&dir).unwrap().count();
        assert_eq!(left, usize::from(code == Some(0)), "only a complete file is left: {said}");
        if code != Some(0) {
            return Err((code.unwrap(), said));
        }

        let state = dir.path().join("state");
        fs::create_dir(&state).unwrap();
        let mut restore = Restore::begin(&state).unwrap();
        let mut pieces = File::open(&file).unwrap();
        while let Some(piece) = read_piece(&mut pieces).unwrap() {
            restore.take(&piece).unwrap();
        }
        restore.finish().unwrap().put_in_place().unwrap();

        let options = kv_store::Options { reserve_bytes: 0, ..kv_store::Options::default() };
        let store = Store::open(&state, &options).unwrap();
        Ok(Restored { store, file, warnings: said, _dir: dir })
    }

    fn restore_revision(&self, revision: u64) -> Result<Restored, (i32, String)> {
        self.restore(&["--revision", &revision.to_string()])
    }

    fn newest_revision(&self) -> Result<u64, (i32, String)> {
        self.restore(&[]).map(|it| it.store.revision().get())
    }

    fn assert_intact(&self) {
        let (code, out, said) = run(&mut self.command("verify", &[]));
        assert!(code == Some(0) && out.contains("digests of the cluster match"), "{out}{said}");
    }

    /// Returns the names of the objects in a directory archive that contain `part`, in order.
    fn objects(&self, part: &str) -> Vec<String> {
        let found = run(Command::new("find").args([&self.url, "-type", "f", "-printf", "%P\n"])).1;
        let names = found.lines().filter(|name| name.contains(part) && !name.contains('#'));
        let names = names.map(|name| name.trim_start_matches("series/").to_owned());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    fn path(&self, name: &str) -> PathBuf {
        Path::new(&self.url).join("series").join(name)
    }
}

impl Restored {
    fn pairs(&self) -> Vec<KeyValue> {
        self.store.range(&Range::prefix(b"")).unwrap().kvs
    }
}

/// Polls for longer and less often than other tests: an S3 server may be starting, and most polls
/// run a process.
fn wait_long<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }

        assert!(start.elapsed() < 4 * TIMEOUT, "waited in vain for {what}");
        std::thread::sleep(
            (start.elapsed() / 10).clamp(Duration::from_millis(20), Duration::from_secs(1)),
        );
    }
}

fn revision(client: &mut Client) -> u64 {
    client.get(b"none").unwrap().header.revision.get()
}

/// Writes until node 1 has removed all log entries that it has now.
fn remove_log(cluster: &Cluster, client: &mut Client) {
    let files = fs::read_dir(cluster.data_dir(1)).unwrap().map(|it| it.unwrap().path());
    let newest = files.filter(|it| it.extension().is_some_and(|it| it == "raft")).max().unwrap();
    wait_for("the compaction", || {
        client.put(b"large", &vec![7; 200 << 10]).unwrap();
        (!newest.exists()).then_some(())
    });
}

fn wait_for_metric(cluster: &Cluster, line: &str) {
    wait_until(line, || {
        get(&cluster.client_address(1), "/metrics").1.contains(&format!("\n{line}"))
    });
}

fn put(client: &mut Client, key: &str) -> u64 {
    client.put(key.as_bytes(), b"value").unwrap().header.revision.get()
}

/// Reads what the cluster had at a revision, from its own history.
fn pairs_at(client: &mut Client, revision: u64) -> Vec<KeyValue> {
    let mut range = Range::prefix(b"");
    range.options.revision = Some(Revision::new(revision));
    let reply = client.range(&range).unwrap().reply;
    assert!(!reply.more);
    reply.kvs
}
