//! The released versions, from the history of the repository: builds their programs, and
//! compiles code that was written for their libraries with the current ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::failure::{Context, Failure};
use crate::workspace::{self, Programs, succeed};

/// A released version. Its nodes must work in one cluster with current ones, and programs that were
/// written for its libraries must still compile.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    pub commit: &'static str,
    /// The highest feature level that its nodes support.
    pub feature_level: u32,
    libraries: &'static [&'static str],
    /// Its programs. Together they use most of what the libraries offer.
    programs: &'static [&'static str],
    /// Cargo's flags for the targets of these programs.
    targets: &'static [&'static str],
}

/// The name of the package in `xtask/released/COMMIT`, if a release has one.
const USERS: &str = "library-users";

/// Version 0.1.0.
const FIRST: Release = Release {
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
    targets: &[],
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
    targets: &[],
};

/// Version 0.1.2, with segment files, TLS and users.
pub const LATEST: Release = Release {
    commit: "182acb7d",
    feature_level: 5,
    libraries: &[
        "wire",
        "wire-tls",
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
        "kv-server",
        "kv-store",
    ],
    // Its server and its store match the operations of `kv-proto` exhaustively, which no other
    // program can. They would stop compiling at the first new operation, so they are not listed.
    programs: &["kv-cli", USERS],
    targets: &["--bins", "--test", "released_*"],
};

/// All releases, oldest first.
pub const RELEASES: [Release; 3] = [FIRST, SECOND, LATEST];

/// Builds the programs of the commit `release`, unless an earlier run has done that. They stay in a
/// folder of the target directory, with their sources.
pub fn programs(release: &str) -> Result<Programs, Failure> {
    let target = target_directory()?;
    let folder = target.join("released").join(release);
    let programs = Programs { server: folder.join("kv-server"), cli: folder.join("kv-cli") };
    if programs.server.exists() && programs.cli.exists() {
        return Ok(programs);
    }
    let sources = folder.join("sources");
    unpack(release, &sources)?;
    // The selection, settings and build directory of the tests, so that the dependencies that both
    // versions have are already compiled.
    let mut build = workspace::test_cargo(&["build", "--locked", "--workspace"]);
    build.args(["--bin", "kv-server", "--bin", "kv-cli", "--example", "election"]);
    workspace::share_dependencies(build.current_dir(&sources), &target, &sources)?;
    // To optimise them would take longer than the tests gain from it.
    build.args(["--config", "profile.dev.package.kv-server.opt-level=0"]);
    succeed(build.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("CARGO_INCREMENTAL", "0"))?;
    for (name, program) in [("kv-server", &programs.server), ("kv-cli", &programs.cli)] {
        let compiled = sources.join("target/debug").join(name);
        fs::rename(&compiled, program).context(|| format!("cannot move {}", compiled.display()))?;
    }
    Ok(programs)
}

/// Returns the `kv-server` of [`programs`].
pub fn server(release: &str) -> Result<PathBuf, Failure> {
    Ok(programs(release)?.server)
}

/// Builds the `kv-server` of the commit `release` with all optimisations, for measurements.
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
    if release.programs.contains(&USERS) {
        let users = root.join("xtask/released").join(release.commit);
        succeed(Command::new("cp").arg("-R").arg(users).arg(folder.join("crates").join(USERS)))?;
    }
    let manifest = fs::read_to_string(folder.join("Cargo.toml")).context(cannot_change)?;
    let manifest = with_current_libraries(release, &manifest, root)?;
    fs::write(folder.join("Cargo.toml"), manifest).context(cannot_change)?;
    // The versions that are already downloaded.
    fs::copy(root.join("Cargo.lock"), folder.join("Cargo.lock")).context(cannot_change)?;
    let mut check = workspace::test_cargo(&["check"]);
    check.args(release.targets).current_dir(&folder);
    workspace::share_dependencies(&mut check, target.as_std_path(), &folder)?;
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
    // The released client uses this internal crate, whose version follows the product's.
    text += &manifest[start..].replace("/kv-store\", version = \"0.1.0\"", "/kv-store\"");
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
    let unpacked = succeed(Command::new("tar").arg("-x").current_dir(folder).stdin(files));
    let archived = archive.wait().context(|| "cannot wait for git".into())?;
    if !archived.success() {
        return Err(Failure::new(format!(
            "git does not have the released commit {release}: run this in a whole clone \
             ('git fetch --unshallow' completes a shallow one)"
        )));
    }
    unpacked
}
