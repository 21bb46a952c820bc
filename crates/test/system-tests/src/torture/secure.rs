//! `cargo xtask secure`: takes a plaintext cluster of the last release all the way to a rotated
//! CA, as an operator would, while clients write.
//!
//! Writers run from the first step to the last. Not one write may fail, and at the end the store
//! must hold every one of them exactly once.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kv_testkit::{Cluster, TIMEOUT};
use xtask::failure::{Context, Failure};
use xtask::releases::LATEST;
use xtask::workspace::Programs;

use super::nodes;
use crate::cli::Cli;
use crate::released;

/// The number of writes by each writer between two steps.
const WRITES_BETWEEN_STEPS: u64 = 20;

/// A running client reads its files every second.
const RELOAD_TIME: Duration = Duration::from_secs(3);

/// Runs all steps with the current programs.
///
/// # Errors
///
/// The first failed write or step. The data and logs of every node are kept then.
pub(crate) fn run(programs: &Programs) -> Result<(), Failure> {
    let old = released::programs()?.server;
    println!("from plaintext with {LATEST} to a rotated CA");

    nodes::run_scenario(Cluster::unstarted(3).with_program(old), |cluster| {
        cluster.start_all();
        // Until then, a write has no ID, and cannot be retried.
        cluster.wait_for_features();

        let cli = Cli::new(&programs.cli).with("--timeout", "20s");
        let plain = cli.with("--endpoints", cluster.endpoints().join(","));
        let root = cli.with("--credentials", cluster.data_dir(1).join("credentials"));
        Run { cluster, cli, plain, root, writers: Vec::new(), written: 0 }.steps(&programs.server)
    })
}

/// Adds the user `app`, who may use `load/`, and writes its password to a file.
pub(super) fn add_app(root: &Cli, password: &Path) -> Result<(), Failure> {
    std::fs::write(password, "correct horse").context(|| "cannot write a file".into())?;
    root.run("role add app")?;
    root.run("role grant app readwrite load/ --prefix")?;
    root.run(&format!("user add app --new-password-file {}", password.display()))?;
    root.run("user grant app app").map(drop)
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    /// `kv-cli` without an address.
    cli: Cli,
    /// `kv-cli` for all nodes, in plaintext.
    plain: Cli,
    /// `kv-cli` with root's credentials.
    root: Cli,
    writers: Vec<Writer>,
    /// The writes of the writers that have stopped.
    written: u64,
}

impl Run<'_> {
    fn steps(&mut self, server: &Path) -> Result<(), Failure> {
        self.writers = vec![Writer::start(&self.plain, "a")?, Writer::start(&self.plain, "b")?];
        self.finish_step("the release serves plaintext")?;

        for node in self.cluster.numbers() {
            nodes::replace(self.cluster, node, server);
        }
        self.finish_step("all nodes are upgraded")?;

        for (step, next) in [("accept", "dial"), ("dial", "ready")] {
            self.restart_all(&["--secure", "--tls", step], &self.cli.clone());
            self.plain.wait_for("cert status", |it| it.starts_with(next));
            self.finish_step(&format!("all nodes run with --secure --tls {step}"))?;
        }

        let dir = self.cluster.directory().join("app");
        let password = self.cluster.directory().join("password");
        add_app(&self.root, &password)?;
        let issue = format!("cert client app --out {}", dir.display());
        self.root.run(&issue)?;

        let by_certificate = self.cli.with("--credentials", &dir);
        let by_password = self.plain.with("--cacert", dir.join("ca.crt"));
        let by_password = by_password.with("--user", "app").with("--password-file", &password);
        let encrypted =
            vec![Writer::start(&by_certificate, "c")?, Writer::start(&by_password, "d")?];
        self.replace_writers(encrypted)?;
        self.finish_step("clients use TLS, one with a certificate and one with a password")?;

        self.root.run("auth enable")?;
        self.finish_step("authentication is enabled")?;

        self.restart_all(&["--secure"], &self.root.clone());
        self.finish_step("all nodes require TLS")?;

        let before = self.cluster.directory().join("before");
        self.root.run(&format!("cert client app --out {}", before.display()))?;
        self.root.run("cert rotate")?;
        self.root.run(&issue)?;
        thread::sleep(RELOAD_TIME);
        self.finish_step("both authorities are trusted, and clients have new credentials")?;

        self.root.run("cert rotate --finish")?;
        let hasty = Cli::new(&server.with_file_name("kv-cli")).with("--timeout", "1s");
        let plain = hasty.with("--endpoints", self.cluster.endpoints().join(","));
        let old = hasty.with("--credentials", &before).with("--cacert", dir.join("ca.crt"));
        if [plain, old].iter().any(|cli| cli.run("put load/intruder 1").is_ok()) {
            return Err(Failure::new("a client without valid credentials could write"));
        }
        self.finish_step("the old authority is dropped, and its certificates are rejected")?;

        self.replace_writers(Vec::new())?;
        self.check_store()
    }

    /// Restarts the nodes one at a time, each when the one before serves a linearizable read.
    fn restart_all(&mut self, flags: &[&str], cli: &Cli) {
        for node in self.cluster.numbers() {
            self.cluster.stop(node);
            self.cluster.restart_with(node, flags);

            let cli = cli.with("--endpoints", self.cluster.client_address(node));
            cli.wait_for("get load/a/0", |_| true);
        }
    }

    /// Waits for more writes by every writer, and reports the step.
    fn finish_step(&mut self, step: &str) -> Result<(), Failure> {
        let counts = self.writers.iter_mut().map(Writer::wait_for_more);
        let running = counts.sum::<Result<u64, _>>().context(|| format!("when {step}"))?;
        println!("{step}: {} writes, none failed", self.written + running);
        Ok(())
    }

    fn replace_writers(&mut self, new: Vec<Writer>) -> Result<(), Failure> {
        for mut writer in std::mem::replace(&mut self.writers, new) {
            self.written += writer.stop()?;
        }
        Ok(())
    }

    fn check_store(&self) -> Result<(), Failure> {
        let listed = self.root.run("-o json list load/")?;
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap_or_default();
        let pairs = listed["kvs"].as_array().map_or(&[][..], Vec::as_slice);

        let once = pairs.iter().filter(|pair| pair["version"] == 1).count();
        let written = self.written;
        let keys = pairs.len();
        if once as u64 != written || keys as u64 != written {
            return Err(Failure::new(format!(
                "{written} writes, but {keys} keys, {once} put once"
            )));
        }

        println!("{} writes: all there, each applied once", self.written);
        Ok(())
    }
}

/// A `kv-cli` that runs a script of puts, each to a key of its own.
struct Writer {
    should_stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl Writer {
    fn start(cli: &Cli, name: &'static str) -> Result<Self, Failure> {
        let should_stop = Arc::<AtomicBool>::default();
        let count = Arc::<AtomicU64>::default();

        let thread = thread::Builder::new().spawn({
            let cli = cli.clone();
            let should_stop = Arc::clone(&should_stop);
            let count = Arc::clone(&count);
            move || write_until_stopped(&cli, name, &should_stop, &count)
        });
        let thread = thread.context(|| "cannot start a writer".into())?;
        Ok(Self { should_stop, count, thread: Some(thread) })
    }

    /// Returns the number of writes, once it has grown.
    fn wait_for_more(&mut self) -> Result<u64, Failure> {
        let goal = self.count.load(Ordering::Relaxed) + WRITES_BETWEEN_STEPS;
        let deadline = Instant::now() + TIMEOUT;
        while self.count.load(Ordering::Relaxed) < goal {
            if Instant::now() > deadline || self.thread.as_ref().is_none_or(JoinHandle::is_finished)
            {
                return self.stop().and(Err(Failure::new("a writer makes no progress")));
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(self.count.load(Ordering::Relaxed))
    }

    /// Returns the number of writes, or the error of a failed write.
    fn stop(&mut self) -> Result<u64, Failure> {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let result = thread.join().map_err(|_| Failure::new("a writer panicked"))?;
            result.context(|| "a write has failed".into())?;
        }
        Ok(self.count.load(Ordering::Relaxed))
    }
}

fn write_until_stopped(
    cli: &Cli,
    name: &str,
    should_stop: &AtomicBool,
    count: &AtomicU64,
) -> io::Result<()> {
    let (output, sink) = io::pipe()?;
    let mut child =
        cli.command().stdin(Stdio::piped()).stdout(sink.try_clone()?).stderr(sink).spawn()?;
    let mut script = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut lines = BufReader::new(output).lines().map_while(Result::ok);

    let mut result = Ok(());
    while result.is_ok() && !should_stop.load(Ordering::Relaxed) {
        writeln!(script, "put load/{name}/{} value", count.load(Ordering::Relaxed))?;
        // Warnings have no line number.
        match lines.find(|line| line == "ok" || line.starts_with("kv-cli: line")) {
            Some(line) if line == "ok" => _ = count.fetch_add(1, Ordering::Relaxed),
            other => result = Err(io::Error::other(other.unwrap_or("kv-cli has exited".into()))),
        }
    }

    drop(script);
    child.wait().and(result)
}
