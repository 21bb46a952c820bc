//! The latest release: extracts its sources from the repository's history, and builds them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::failure::{Context, Failure};
use crate::workspace::{self, Profile, succeed};

/// The commit of the latest release, 0.5.0. No test builds an earlier one.
pub const LATEST: &str = "09312cfd";

/// The compiler flags for a release's own crates. Optimising them would take longer than the tests
/// gain from it. The released binaries do not unwind, and their lints cannot be fixed any more.
/// Debug assertions stay on: they check what a current node sends to a released one.
const QUICK_BUILD_FLAGS: &str = "-Copt-level=0 -Cdebuginfo=0 -Cpanic=abort --cap-lints=allow";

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

/// Builds binaries from the `copy` of a release, into its `target/debug`.
pub fn build(copy: &Path, binaries: &[&str]) -> Result<(), Failure> {
    // With the profile, features and build directory of the tests, the dependencies that both
    // versions have are already compiled.
    write_manifest(copy, &read_manifest(copy)?)?;
    let mut build = Profile::Test.build_command(binaries);
    build.args(["--locked", "--features", "raft-core/serde"]).env("CARGO_INCREMENTAL", "0");

    let target = workspace::target_directory()?;
    workspace::share_dependencies(&mut build, &target, copy, QUICK_BUILD_FLAGS)?;
    succeed(&mut build)
}

/// Builds the optimised `kv-server` of the latest release, unless an earlier run has done that.
pub fn optimised_server() -> Result<PathBuf, Failure> {
    let target = directory(LATEST, "optimised")?.join("target");
    let server = target.join("release-lto/kv-server");
    if !server.exists() {
        let sources = unpack(LATEST, "optimised")?;
        // The profile of the packages, as for the current server that it is compared with.
        let mut build = Profile::ReleaseLto.build_command(&["kv-server"]);
        build.arg("--locked").current_dir(sources).env("CARGO_TARGET_DIR", target);
        succeed(&mut build)?;
    }
    Ok(server)
}

pub fn read_manifest(directory: &Path) -> Result<String, Failure> {
    let path = directory.join("Cargo.toml");
    fs::read_to_string(&path).context(|| format!("cannot read {}", path.display()))
}

/// Writes the manifest of a copy, with the profiles of this workspace instead of its own.
fn write_manifest(copy: &Path, manifest: &str) -> Result<(), Failure> {
    let current = read_manifest(workspace::root())?;
    let (rest, _) = split_at_profiles(manifest);
    let (_, profiles) = split_at_profiles(&current);

    let path = copy.join("Cargo.toml");
    fs::write(&path, [rest, profiles].concat())
        .context(|| format!("cannot write {}", path.display()))
}

/// The profiles are the last sections of the workspace's manifest.
fn split_at_profiles(manifest: &str) -> (&str, &str) {
    manifest.split_at(manifest.find("\n[profile.").unwrap_or(manifest.len()))
}

fn git(args: &[&str]) -> Command {
    let mut git = Command::new("git");
    git.args(args).current_dir(workspace::root());
    git
}
