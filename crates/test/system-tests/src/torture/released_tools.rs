//! The tools of the latest release keep working while their cluster is upgraded, and afterwards.
//!
//! Its `kv-cli` writes all the time, and no call may fail. Its `kv-backup` archives the cluster,
//! and its mirror copies the cluster to a standby, which is upgraded too. In the end, the cluster,
//! the archive and the standby must each have every write.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread;

use kv_testkit::{Cluster, Process, programs, wait_until};
use xtask::failure::Failure;
use xtask::workspace::Programs;

use super::nodes;
use crate::cli::Cli;

const PREFIX: &str = "load/";

/// The number of writes between two restarts.
const WRITES_BETWEEN_STEPS: usize = 5;

/// Upgrades a cluster and its standby to the `current` programs, beside the `released` tools.
///
/// # Errors
///
/// If a call fails, a tool exits, or a write is missing. The data and logs are kept then.
pub(crate) fn run(released: &Programs, current: &Programs) -> Result<(), Failure> {
    println!("upgrade beside the release's kv-cli, kv-backup and mirror");
    let unstarted = |size| Cluster::unstarted(size).with_program(&released.server);

    nodes::run_scenario(unstarted(3), |cluster| {
        nodes::run_scenario(unstarted(1), |standby| {
            start(cluster);
            start(standby);
            upgrade_beside(&Tools::new(released, cluster, standby), cluster, standby, current)
        })
    })
}

fn start(cluster: &mut Cluster) {
    for node in cluster.numbers() {
        let command = cluster.command(node);
        cluster.spawn_as(node, command);
    }
    for node in cluster.numbers() {
        cluster.wait_until_ready(node);
    }
    cluster.wait_for_features();
}

fn upgrade_beside(
    tools: &Tools,
    cluster: &mut Cluster,
    standby: &mut Cluster,
    current: &Programs,
) -> Result<(), Failure> {
    let writes = AtomicUsize::new(0);
    let running = tools.start();

    while_writing(&tools.cli, &writes, |wait_for_writes| {
        let leader = cluster.leader();
        for node in [leader % 3 + 1, (leader + 1) % 3 + 1, leader] {
            wait_for_writes();
            nodes::replace(cluster, node, &current.server);
        }

        wait_for_writes();
        nodes::replace(standby, 1, &current.server);
    })?;
    tools.check(running, writes.load(Ordering::Relaxed))?;

    // Now each tool begins with current nodes.
    let running = tools.start();
    while_writing(&tools.cli, &writes, |_| {})?;
    tools.check(running, writes.load(Ordering::Relaxed))
}

/// Runs `steps` while `cli` writes. They get a function that waits for a few more writes.
fn while_writing(
    cli: &Cli,
    writes: &AtomicUsize,
    steps: impl FnOnce(&dyn Fn()),
) -> Result<(), Failure> {
    thread::scope(|scope| {
        // A panic of the steps drops the sender too, so the scope cannot hang.
        let (is_wanted, receiver) = mpsc::channel();
        let writing = scope.spawn(move || write_until_dropped(cli, writes, &receiver));

        let wait_for_writes = || {
            let goal = writes.load(Ordering::Relaxed) + WRITES_BETWEEN_STEPS;
            wait_until("writes", || {
                writes.load(Ordering::Relaxed) >= goal || writing.is_finished()
            });
        };
        steps(&wait_for_writes);
        wait_for_writes();

        drop(is_wanted);
        writing.join().expect("the writer does not panic")
    })
}

fn write_until_dropped(
    cli: &Cli,
    writes: &AtomicUsize,
    is_wanted: &Receiver<()>,
) -> Result<(), Failure> {
    while is_wanted.try_recv() == Err(TryRecvError::Empty) {
        cli.run(&format!("put {PREFIX}{} value", writes.load(Ordering::Relaxed)))?;
        writes.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// The programs of the release, pointed at the two clusters.
struct Tools {
    cli: Cli,
    standby_cli: Cli,
    backup: PathBuf,
    archive: PathBuf,
    endpoints: String,
}

impl Tools {
    fn new(released: &Programs, cluster: &Cluster, standby: &Cluster) -> Self {
        let cli = Cli::new(&released.cli).with("--timeout", "30s");
        let endpoints = cluster.endpoints().join(",");
        Self {
            cli: cli.with("--endpoints", &endpoints),
            standby_cli: cli.with("--endpoints", standby.client_address(1)),
            backup: released.server.with_file_name("kv-backup"),
            archive: cluster.directory().join("archive"),
            endpoints,
        }
    }

    /// Starts the archiver and the mirror, and waits until both follow the cluster.
    fn start(&self) -> [Process; 2] {
        let mut archiver = programs::command(&self.backup);
        archiver.arg("run").arg(&self.archive).args(["--endpoints", &self.endpoints]);
        let archiver = Process::spawn(archiver.args(["--interval", "100ms"]));

        let mut mirror = self.standby_cli.command();
        let mirror = mirror.args(["migrate", "mirror", "--from-etcd", &self.endpoints]);
        let mirror = Process::spawn(mirror);

        archiver.wait_for_log("series");
        mirror.wait_for_log("both stores are equal");
        [archiver, mirror]
    }

    /// Waits until every copy has all writes, and stops the tools, which must still be running.
    fn check(&self, running: [Process; 2], writes: usize) -> Result<(), Failure> {
        for cli in [&self.cli, &self.standby_cli] {
            cli.wait_for(&format!("list {PREFIX} --count-only"), |it| it == writes.to_string());
        }
        wait_until("the archive", || archived_keys(&self.backup, &self.archive) == writes);
        self.cli.run("status")?;

        for mut tool in running {
            if let Some(status) = tool.exit_status() {
                return Err(Failure::new(format!("a tool has exited, {status}: {}", tool.log())));
            }
            tool.terminate(kv_testkit::Signal::TERM);
        }
        println!("{writes} writes, none failed: all in the cluster, the archive and the standby");
        Ok(())
    }
}

/// Restores the newest moment, and counts its keys. A failure counts as none.
fn archived_keys(backup: &Path, archive: &Path) -> usize {
    let mut restore = programs::command(backup);
    restore.arg("restore").arg(archive).args(["--format", "jsonl", "--prefix", PREFIX]);
    kv_testkit::run(&mut restore).1.lines().filter(|line| line.contains(PREFIX)).count()
}
