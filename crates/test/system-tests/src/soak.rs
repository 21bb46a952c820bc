//! `cargo xtask soak`: a secure cluster under Kubernetes' traffic and random faults, for hours.
//!
//! The program is in `xtask/etcd/soak`, because it uses the Go client that Kubernetes has. It runs
//! in new namespaces for processes, mounts and the network, so it needs root, and leaves no process
//! or mount behind.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::Args;
use kv_testkit::{Need, require};
use units::whole;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile, succeed};

use crate::etcd::{go, isolated};

/// The options of `cargo xtask soak`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// For how long faults are injected
    #[arg(long, default_value = "140m", value_parser = units::duration)]
    duration: Duration,
    /// Determines the faults, but not their timing [default: from the clock]
    #[arg(long, value_parser = whole(0..=u64::MAX))]
    seed: Option<u64>,
    /// Test kv-server, kv-cli and kv-backup in this directory, instead of a release build
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

/// Runs the soak. After a failure, the logs, the disks and the archive are kept.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    require(Need::Mounts);
    require(Need::NetworkNamespaces);
    let mut go = go(".");

    let binaries = if let Some(dir) = &options.binaries {
        dir.clone()
    } else {
        workspace::build_programs(Profile::ReleaseLto)?;
        workspace::build_backup(Profile::ReleaseLto)?.with_file_name("")
    };

    let work = tempfile::Builder::new().prefix("kv-soak-").tempdir();
    let work = work.context(|| "cannot make a temporary directory".into())?.keep();
    succeed(go.args(["build", "-o"]).arg(work.join("soak")).arg("./soak"))?;

    let mut soak = isolated(&work.join("soak"));
    soak.arg("--dir").arg(&work);
    for name in ["server", "cli", "backup"] {
        // The soak runs copies, because a concurrent build could replace the binaries.
        let file = format!("kv-{name}");
        let from = binaries.join(&file);
        let to = work.join(&file);
        fs::copy(&from, &to).context(|| format!("cannot copy {}", from.display()))?;
        soak.arg(format!("--{name}")).arg(to);
    }

    let clock = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let seed = options.seed.unwrap_or_else(clock);
    soak.args([format!("--seed={seed}"), format!("--duration={}s", options.duration.as_secs())]);

    println!("seed {seed}, in {}", work.display());
    if !soak.status().context(|| "cannot run unshare".into())?.success() {
        return Err(Failure::new(format!("the logs and disks are kept in {}", work.display())));
    }
    fs::remove_dir_all(&work).context(|| format!("cannot remove {}", work.display()))
}
