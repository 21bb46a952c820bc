//! The released versions, and their sources in the history of the repository.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::failure::{Context, Failure};
use crate::workspace::{self, succeed};

/// The commit of the latest release. `crates/system-tests/src/released.rs` describes all of them.
pub const LATEST: &str = "07a055ed";

/// Returns the directory for the copy of a release that has this `name`.
pub fn directory(commit: &str, name: &str) -> Result<PathBuf, Failure> {
    Ok(workspace::target_directory()?.join("released").join(commit).join(name))
}

/// Extracts the files of a commit to its [`directory`], which is emptied first, and returns that.
pub fn unpack(commit: &str, name: &str) -> Result<PathBuf, Failure> {
    if succeed(git(&["cat-file", "-e", commit]).stderr(Stdio::null())).is_err() {
        let needs = "Git and a full clone (git fetch --unshallow)";
        return Err(Failure::not_run(&format!("release {commit}"), needs));
    }

    let copy = directory(commit, name)?;
    if copy.exists() {
        fs::remove_dir_all(&copy).context(|| format!("cannot remove {}", copy.display()))?;
    }
    fs::create_dir_all(&copy).context(|| format!("cannot create {}", copy.display()))?;

    let archive = copy.join("sources.tar");
    succeed(git(&["archive", commit, "--output"]).arg(&archive))?;
    succeed(Command::new("tar").arg("-xf").arg(&archive).current_dir(&copy))?;
    Ok(copy)
}

fn git(args: &[&str]) -> Command {
    let mut git = Command::new("git");
    git.args(args).current_dir(workspace::root());
    git
}
