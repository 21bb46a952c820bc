//! The released versions, from the history of the repository: builds their `kv-server`, and
//! compiles their programs with the current libraries.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::failure::{Context, Failure};
use crate::workspace::{self, quick_cargo, quick_folder, succeed};

/// A released version. Its nodes must work in one cluster with current ones, and programs that were
/// written for its libraries must still compile.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// The released commit.
    pub commit: &'static str,
    /// The highest feature level that its nodes support.
    pub feature_level: u32,
    /// Its public libraries.
    libraries: &'static [&'static str],
    /// Its programs. Together they use most of what the libraries offer.
    programs: &'static [&'static str],
}

/// Version 0.1.0.
pub const FIRST: Release = Release {
    commit: "772ba77",
    feature_level: 0,
    libraries: &[
        "wire",
        "handoff",
        "raft-core",
        "raft-storage",
        "raft-net-tcp",
        "kv-proto",
        "kv-client",
    ],
    programs: &["kv-server", "kv-cli", "durable-counter"],
};

/// The release with etcd's API and `raft-node`.
const SECOND: Release = Release {
    commit: "fdf782e",
    feature_level: 3,
    libraries: &[
        "wire",
        "handoff",
        "addresses",
        "durable-fs",
        "pacing",
        "raft-core",
        "raft-storage",
        "raft-net-tcp",
        "raft-node",
        "raft-node-sim",
        "kv-proto",
        "kv-client",
    ],
    // The simulator is the user of `raft-node-sim`, and of the inner parts of `raft-node`.
    programs: &["kv-server", "kv-cli", "durable-counter", "raft-sim"],
};

/// All releases, oldest first.
pub const RELEASES: [Release; 2] = [FIRST, SECOND];

/// Builds the `kv-server` of the commit `release`, unless an earlier run has done that. The program
/// and its sources stay in a folder of the target directory.
///
/// # Errors
///
/// If the repository lacks the commit, or the server does not compile.
pub fn server(release: &str) -> Result<PathBuf, Failure> {
    let folder = target_directory()?.join("released").join(release);
    let program = folder.join("kv-server");
    if program.exists() {
        return Ok(program);
    }
    let sources = folder.join("sources");
    unpack(release, &sources)?;
    let mut build = quick_cargo(&["build", "--locked", "--package", "kv-server"])?;
    succeed(build.arg("--manifest-path").arg(sources.join("Cargo.toml")))?;
    // The next build in the same folder replaces the program.
    let compiled = quick_folder()?.join("debug/kv-server");
    fs::copy(&compiled, &program).context(|| format!("cannot copy {}", compiled.display()))?;
    Ok(program)
}

/// Builds the `kv-server` of the commit `release` with all optimisations, for measurements.
///
/// # Errors
///
/// As [`server`].
pub fn optimised_server(release: &str) -> Result<PathBuf, Failure> {
    let sources = target_directory()?.join("released").join(release).join("optimised");
    let program = sources.join("target/release/kv-server");
    if !program.exists() {
        unpack(release, &sources)?;
        let mut build = workspace::cargo(&["build", "--release", "--locked", "-p", "kv-server"]);
        succeed(build.current_dir(&sources).env("CARGO_TARGET_DIR", sources.join("target")))?;
    }
    Ok(program)
}

/// Checks that the programs of `release` compile with the current libraries. They may use items
/// that are deprecated since.
///
/// # Errors
///
/// If the repository lacks the commit, or a program no longer compiles.
pub fn check_programs(release: &Release) -> Result<(), Failure> {
    let metadata = workspace::metadata()?;
    let (root, target) = (metadata.workspace_root.as_std_path(), &metadata.target_directory);
    let folder = target.join("released").join(release.commit).join("programs").into_std_path_buf();
    if folder.exists() {
        fs::remove_dir_all(&folder).context(|| format!("cannot remove {}", folder.display()))?;
    }
    unpack(release.commit, &folder)?;
    let cannot_change = || format!("cannot change the sources in {}", folder.display());
    let manifest = fs::read_to_string(folder.join("Cargo.toml")).context(cannot_change)?;
    let manifest = with_current_libraries(release, &manifest, root)?;
    fs::write(folder.join("Cargo.toml"), manifest).context(cannot_change)?;
    // The versions that are already downloaded.
    fs::copy(root.join("Cargo.lock"), folder.join("Cargo.lock")).context(cannot_change)?;
    let mut check = workspace::cargo(&["check"]);
    check.current_dir(&folder).env("CARGO_TARGET_DIR", target);
    succeed(check.args(release.programs.iter().flat_map(|program| ["--package", program])))
}

/// Returns the manifest of a workspace that has only the programs, and takes the libraries from the
/// workspace at `root`.
fn with_current_libraries(
    release: &Release,
    manifest: &str,
    root: &Path,
) -> Result<String, Failure> {
    let start = manifest.find("[workspace.package]");
    let start = start.ok_or_else(|| Failure::new("the released workspace has no common fields"))?;
    let members = release.programs.iter().map(|program| format!("\"crates/{program}\""));
    let members = members.collect::<Vec<_>>().join(", ");
    let mut text = format!("[workspace]\nresolver = \"3\"\nmembers = [{members}]\n\n");
    text += &manifest[start..];
    for library in release.libraries {
        let path = format!("crates/{library}");
        let current = format!("\"{}\"", root.join(&path).display());
        text = text.replace(&format!("\"{path}\""), &current);
    }
    let lints = "[workspace.lints.rust]\n";
    Ok(text.replace(lints, &format!("{lints}deprecated = \"allow\"\n")))
}

/// Returns whether the repository has this commit. A shallow clone may lack it.
pub fn is_in_history(release: &str) -> bool {
    let mut ask = Command::new("git");
    ask.current_dir(env!("CARGO_MANIFEST_DIR")).args(["cat-file", "-e", release]);
    ask.stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Returns the target directory of the workspace.
fn target_directory() -> Result<PathBuf, Failure> {
    let metadata = crate::workspace::metadata()?;
    Ok(metadata.target_directory.into_std_path_buf())
}

/// Extracts the files of a commit to `folder`, without changing the checkout.
fn unpack(release: &str, folder: &Path) -> Result<(), Failure> {
    fs::create_dir_all(folder).context(|| format!("cannot make {}", folder.display()))?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut archive = Command::new("git");
    archive.current_dir(root).args(["archive", "--format=tar", release]).stdout(Stdio::piped());
    let mut archive = archive.spawn().context(|| "cannot run git".into())?;
    let files = archive.stdout.take().map_or_else(Stdio::null, Stdio::from);
    // The files get the current time. With that of the commit, cargo would take them for those of a
    // later version that it has already built in the same folder.
    let unpacked = succeed(Command::new("tar").arg("-xm").current_dir(folder).stdin(files));
    let archived = archive.wait().context(|| "cannot wait for git".into())?;
    if !archived.success() {
        return Err(Failure::new(format!(
            "git does not have the released commit {release}: run this in a whole clone \
             ('git fetch --unshallow' completes a shallow one)"
        )));
    }
    unpacked
}
