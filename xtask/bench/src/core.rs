//! `cargo xtask bench core`: compares raft-core with raft-rs. This builds and runs the two programs
//! of `xtask/peers/core`. They are a separate workspace, so that only users of this command have to
//! build raft-rs.
//!
//! Three nodes run on one thread, with commands of 16 bytes. *Depth* is the number of commands that
//! are proposed together. raft-rs is measured twice: driven as its documentation shows, and with a
//! tuned driver.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use units::whole;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

/// Manifest of the comparison, relative to the root.
const MANIFEST: &str = "xtask/peers/core/Cargo.toml";

/// The comparison's target directory, inside that of the workspace.
const TARGET_DIRECTORY: &str = "peers-core";

/// The programs: the first measures time, the second counts allocations.
const PROGRAMS: [&str; 2] = ["speed", "allocations"];

/// Options of `cargo xtask bench core`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of runs per measurement; the median is reported
    #[arg(long, default_value_t = 9, value_parser = whole(1..=u32::MAX))]
    pub(crate) rounds: u32,
    /// Duration of each measurement, in milliseconds
    #[arg(long, default_value_t = 150, value_parser = whole(1..=u32::MAX))]
    pub(crate) slice_ms: u32,
    /// Length of the longest log, in entries
    #[arg(long, default_value_t = 10_000_000, value_parser = whole(1..=u64::MAX))]
    pub(crate) longest_log: u64,
    /// Write all results to this file as JSON Lines
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

/// Builds the comparison and runs it.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let programs = build()?;
    let json = options.json.as_deref().map(start_file).transpose()?;

    for program in PROGRAMS {
        let mut run = Command::new(programs.join(program));
        run.arg("--rounds").arg(options.rounds.to_string());
        run.arg("--slice-ms").arg(options.slice_ms.to_string());
        run.arg("--longest-log").arg(options.longest_log.to_string());
        if let Some(json) = &json {
            run.arg("--json").arg(json);
        }
        succeed(&mut run)?;
    }
    Ok(())
}

/// Builds the comparison and returns the directory of its programs.
pub(super) fn build() -> Result<PathBuf, Failure> {
    let target = workspace::target_directory()?.join(TARGET_DIRECTORY);
    let mut build = workspace::cargo(&["build", "--release", "--manifest-path"]);
    build.arg(MANIFEST).arg("--target-dir").arg(&target);
    succeed(&mut build)?;
    Ok(target.join("release"))
}

/// Creates an empty file, to which the programs append.
fn start_file(path: &Path) -> Result<PathBuf, Failure> {
    fs::write(path, "").context(|| format!("cannot write {}", path.display()))?;
    std::path::absolute(path).context(|| format!("cannot find {}", path.display()))
}
