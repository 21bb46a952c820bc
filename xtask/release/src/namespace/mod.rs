//! `cargo xtask namespace`: the runbook for a deleted namespace, under a real API server and
//! controller manager.
//!
//! The runbook consists of shell commands, and so does its test, `scenario.sh`. This module runs
//! the test in network and PID namespaces of its own.
//!
//! Secrets are encrypted at rest, and the history is compacted after the deletion. Built-in and
//! custom objects must return with the same contents, and survive the garbage collector. A claim
//! must bind to its retained volume, and later writes elsewhere must be unchanged. The archived
//! moment has webhooks and an aggregated API whose servers do not exist.
//!
//! `quota.sh` then uses the same control plane: a custom resource fills its quota by prefix.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile, succeed};

/// The flags of `cargo xtask namespace`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Test the kv-server, kv-cli and kv-backup in this directory instead of building them
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let binaries = if let Some(dir) = &options.binaries {
        dir.canonicalize().context(|| format!("no {}", dir.display()))?
    } else {
        workspace::build_programs(Profile::Test)?;
        workspace::build_backup(Profile::Test)?.with_file_name("")
    };

    let inherited = env::var_os("PATH").unwrap_or_default();
    let own = [binaries, workspace::root().join("packaging")];
    let path = env::join_paths(own.into_iter().chain(env::split_paths(&inherited)));
    let path = path.context(|| "cannot extend PATH".into())?;
    let work = tempfile::tempdir().context(|| "cannot create a directory".into())?;

    // When the first process exits, the kernel kills all others in its namespace.
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]);
    unshare.arg("bash").arg(workspace::root().join("xtask/release/src/namespace/scenario.sh"));
    unshare.env_clear().env("PATH", path).env("HOME", work.path()).current_dir(&work);

    succeed(&mut unshare).map_err(|failure| {
        Failure::new(format!("{failure}\nthe logs are in {}", work.keep().display()))
    })
}
