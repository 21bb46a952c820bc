//! The operations that `repair` measures.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;
use kv_testkit::programs;
use serde_json::json;
use xtask::failure::{Context, Failure};
use xtask::workspace::succeed;

use super::Options;
use crate::cluster::server::Server;
use crate::cluster::site::{Schedule, Site, Step};

/// The nodes and their leases alone take most of this.
const MIN_DATA_BYTES: u64 = 60_000_000;

/// The only member after a restore.
const RESTORED: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Operation {
    /// Only the traffic, and the background work that the previous step has left
    Steady,
    /// Stream all objects
    Relist,
    /// Compact the whole history
    Compaction,
    /// Kill a member, and start it without its page cache
    Restart,
    /// Save a snapshot with etcdctl
    SnapshotSave,
    /// Save a backup with kv-cli
    NativeBackup,
    /// Start an empty member instead of a lost one, until it serves
    Replacement,
    /// Restore one member from the snapshot with etcdutl, until it serves
    EtcdutlRestore,
    /// Restore one member from the backup with kv-server, until it serves
    NativeRestore,
    /// For scale: copy the snapshot, and sync the copy
    Copy,
}

/// Rejects options that would fail only after the long fill.
pub(super) fn check(options: &Options) -> Result<(), Failure> {
    if options.data.0 < MIN_DATA_BYTES {
        let why = format!("--data must be at least {}MB", MIN_DATA_BYTES / 1_000_000);
        return Err(Failure::new(why));
    }

    for (at, step) in options.steps.iter().enumerate() {
        let before = &options.steps[..at];
        if let Some(source) = step.source().filter(|source| !before.contains(source)) {
            let why = format!("--steps: {} needs {} before it", step.name(), source.name());
            return Err(Failure::new(why));
        }
        if step.source().is_none() && before.iter().any(|it| it.source().is_some()) {
            let why = format!("--steps: {} must come before restores and the copy", step.name());
            return Err(Failure::new(why));
        }

        let (flag, tool) = match step {
            Operation::SnapshotSave => ("--etcdctl", &options.etcdctl),
            Operation::EtcdutlRestore => ("--etcdutl", &options.etcdutl),
            _ => continue,
        };
        let version = programs::command(tool).arg("version").output();
        version.context(|| format!("cannot run {}: name it with {flag}", tool.display()))?;
    }
    Ok(())
}

impl Operation {
    pub(super) fn name(self) -> String {
        self.to_possible_value().map_or_default(|value| value.get_name().to_owned())
    }

    /// Returns the operation that has the same purpose with etcd.
    pub(super) fn with_etcd(self) -> Self {
        match self {
            Self::NativeBackup => Self::SnapshotSave,
            Self::NativeRestore => Self::EtcdutlRestore,
            other => other,
        }
    }

    pub(super) fn suits(self, site: &Site<'_>, options: &Options) -> bool {
        let is_offered = matches!(site.server, Server::Quorate(_)) || self.with_etcd() == self;
        is_offered && (self != Self::Replacement || options.site.members >= 3)
    }

    pub(super) fn writes_file(self) -> bool {
        matches!(self, Self::SnapshotSave | Self::NativeBackup | Self::Copy)
    }

    /// Returns the backup whose file this operation reads. Such an operation ends the cluster.
    fn source(self) -> Option<Self> {
        match self {
            Self::EtcdutlRestore | Self::Copy => Some(Self::SnapshotSave),
            Self::NativeRestore => Some(Self::NativeBackup),
            _ => None,
        }
    }

    fn file(self, site: &Site<'_>) -> PathBuf {
        site.scratch_directory().join(self.name())
    }

    pub(super) fn measure(
        self,
        site: &mut Site<'_>,
        options: &Options,
        schedule: Schedule,
    ) -> Result<Step, Failure> {
        let output = self.file(site);
        // There is no such file before the first round.
        let _ = fs::remove_file(&output);

        if let Some(source) = self.source() {
            let input = source.file(site);
            site.wipe_all();
            settle()?;
            return site.step(None, |site| self.run_offline(site, options, &input, &output));
        }

        let leader = site.leader()?;
        let follower = leader % options.site.members + 1;
        if self == Self::Replacement {
            site.prepare_replacement(follower)?;
        }
        settle()?;

        site.step(Some(schedule), |site| match self {
            Self::Relist => site.call_at("relist", leader),
            Self::Compaction => site.call("compact", json!({})),
            Self::Restart => site.restart_cold(follower),
            Self::SnapshotSave => save(site, &options.etcdctl, leader, &output),
            Self::NativeBackup => {
                save(site, &site.server.binary().with_file_name("kv-cli"), leader, &output)
            }
            Self::Replacement => site.start_until_serving(follower),
            _ => site.wait(options.duration),
        })
    }

    fn run_offline(
        self,
        site: &mut Site<'_>,
        options: &Options,
        input: &Path,
        output: &Path,
    ) -> Result<(), Failure> {
        let mut restore = match self {
            Self::EtcdutlRestore => {
                let peer_url = site.peer_url(RESTORED);
                let mut etcdutl = programs::command(&options.etcdutl);
                etcdutl.args(["snapshot", "restore"]).arg(input);
                etcdutl.arg(format!("--name=n{RESTORED}"));
                etcdutl.arg(format!("--initial-cluster=n{RESTORED}={peer_url}"));
                etcdutl.arg(format!("--initial-advertise-peer-urls={peer_url}"));
                etcdutl
            }
            Self::NativeRestore => {
                // With etcd's flags, a list that is shorter than the backup's counts as a mistake.
                let address = site.cluster.raft_address(RESTORED);
                let mut server = programs::command(site.server.binary());
                server.args(["restore", "--snapshot"]).arg(input);
                server.arg(format!("--node-id={RESTORED}"));
                server.arg(format!("--cluster={RESTORED}={address}"));
                server
            }
            _ => return site.run(&copy_command(input, output)),
        };

        restore.arg("--data-dir").arg(site.cluster.data_dir(RESTORED));
        site.run(&restore)?;
        site.start_until_serving(RESTORED)
    }
}

/// Saves a backup with `etcdctl` or `kv-cli`, whose arguments are alike.
fn save(site: &mut Site<'_>, tool: &Path, node: usize, file: &Path) -> Result<(), Failure> {
    let mut command = programs::command(tool);
    command.arg(format!("--endpoints=https://{}", site.cluster.client_address(node)));
    site.certificates.add_client_flags(&mut command);
    command.args(["snapshot", "save"]).arg(file);
    site.run(&command)
}

/// Unlike `cp`, this copies the bytes on every file system.
fn copy_command(input: &Path, output: &Path) -> Command {
    let mut dd = programs::command("dd");
    dd.arg(format!("if={}", input.display()));
    dd.arg(format!("of={}", output.display()));
    dd.args(["bs=4M", "conv=fsync"]);
    dd
}

/// Flushes what earlier steps have written or deleted, which would delay the next one.
fn settle() -> Result<(), Failure> {
    succeed(&mut Command::new("sync"))
}
