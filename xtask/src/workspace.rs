//! Information from cargo: the members of the workspace, its root, and the programs it builds.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cargo_metadata::{Message, Metadata, MetadataCommand};

use crate::failure::{Context, Failure};

/// The environment variable with the directory of the programs in the profile of the tests. `cargo
/// xtask ci` sets it for its steps when it has just built them.
pub(crate) const BUILT_PROGRAMS: &str = "XTASK_BUILT_PROGRAMS";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Fastest to build, for trying out a cluster.
    Quickstart,
    /// Optimised, for production and for benchmarks.
    Release,
    /// The profile, packages and features of the tests, so that `cargo test --workspace` has
    /// already built everything.
    Test,
}

#[derive(Clone, Debug)]
pub struct Programs {
    pub server: PathBuf,
    pub cli: PathBuf,
}

/// Returns the members of the workspace and their dependencies. Downloads nothing.
pub fn metadata() -> Result<Metadata, Failure> {
    MetadataCommand::new()
        .manifest_path(Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml"))
        .no_deps()
        .exec()
        .context(|| "cargo cannot describe the workspace".into())
}

/// Returns a cargo command that runs at the root of the workspace.
pub fn cargo(args: &[&str]) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut command = Command::new(cargo);
    command.args(args);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    command
}

/// Returns a cargo command that builds tests, or programs in their profile. `.ci/run` names a file
/// with more settings for all of these in `XTASK_CARGO_CONFIG`.
pub fn test_cargo(args: &[&str]) -> Command {
    let mut command = cargo(args);
    if let Some(file) = std::env::var_os("XTASK_CARGO_CONFIG") {
        command.arg("--config").arg(file);
    }
    command
}

/// Lets a cargo command for a copy of the sources use the build directory `target`, and so its
/// compiled dependencies, but none of the members of another copy or of this workspace.
///
/// Those can have the same names, versions and relative paths. Cargo would then reuse one for the
/// other, and would not even notice that their sources differ. But it keeps apart what is compiled
/// under different wrappers, so each copy gets one, in its own `folder`.
pub(crate) fn share_dependencies(
    cargo: &mut Command,
    target: &Path,
    folder: &Path,
) -> Result<(), Failure> {
    let wrapper = folder.join("rustc-wrapper");
    // Not `sh`, which drops variables such as CARGO_BIN_EXE_kv-server from the environment.
    fs::write(&wrapper, "#!/usr/bin/env bash\nexec \"$@\"\n")
        .and_then(|()| fs::set_permissions(&wrapper, Permissions::from_mode(0o755)))
        .context(|| format!("cannot write {}", wrapper.display()))?;
    cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env("CARGO_BUILD_BUILD_DIR", target);
    cargo.env("CARGO_TARGET_DIR", folder.join("target"));
    Ok(())
}

/// Runs a command to its end, with its output on the terminal.
pub fn succeed(command: &mut Command) -> Result<(), Failure> {
    let shown = format!("{command:?}");
    let status = command.status().context(|| format!("cannot run {shown}"))?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new(format!("{shown} ended with {status}")))
}

/// Builds `kv-server` and `kv-cli`. Messages of cargo go to standard error.
pub fn build_programs(profile: Profile) -> Result<Programs, Failure> {
    let built = build(profile)?;
    Ok(Programs { server: built.program("kv-server")?, cli: built.program("kv-cli")? })
}

/// Builds `kv-backup`. It has a cargo invocation of its own: in a shared one, the features that its
/// S3 client enables in common dependencies would also be compiled into `kv-server`.
pub fn build_backup(profile: Profile) -> Result<PathBuf, Failure> {
    let selection: &[&str] = match profile {
        Profile::Quickstart => &["--profile", "quickstart", "-p", "kv-backup"],
        Profile::Release => &["--release", "-p", "kv-backup"],
        // See `TEST_PROGRAMS` for the example.
        Profile::Test => &["--workspace", "--bin", "kv-backup", "--example", "election"],
    };
    build_selection(selection)?.program("kv-backup")
}

/// Builds `raft-sim` in the test profile, which has all assertions and builds quickly.
pub fn build_simulator() -> Result<PathBuf, Failure> {
    build(Profile::Test)?.program("raft-sim")
}

/// The programs in the profile of the tests. The small example is there for its dependencies: with
/// them, cargo selects the same features as for `cargo test --workspace`, and has built everything.
const TEST_PROGRAMS: [&str; 9] = [
    "--workspace",
    "--bin",
    "kv-server",
    "--bin",
    "kv-cli",
    "--bin",
    "raft-sim",
    "--example",
    "election",
];

fn build(profile: Profile) -> Result<Built, Failure> {
    if let (Profile::Test, Some(directory)) = (profile, std::env::var_os(BUILT_PROGRAMS)) {
        let program = |name: &str| (name.to_owned(), Path::new(&directory).join(name));
        return Ok(Built(["kv-server", "kv-cli", "raft-sim"].map(program).into()));
    }
    build_selection(match profile {
        Profile::Quickstart => &["--profile", "quickstart", "-p", "kv-server", "-p", "kv-cli"],
        Profile::Release => &["--release", "-p", "kv-server", "-p", "kv-cli"],
        Profile::Test => &TEST_PROGRAMS,
    })
}

fn build_selection(selection: &[&str]) -> Result<Built, Failure> {
    let output = test_cargo(&["build", "--message-format=json-render-diagnostics"])
        .args(selection)
        .stderr(Stdio::inherit())
        .output()
        .context(|| "cannot run cargo build".into())?;
    if !output.status.success() {
        return Err(Failure::new("the programs do not build: see above"));
    }
    Built::from_messages(&output.stdout)
}

/// The paths of the built programs, by name.
struct Built(Vec<(String, PathBuf)>);

impl Built {
    fn from_messages(messages: &[u8]) -> Result<Self, Failure> {
        let mut programs = Vec::new();
        for message in Message::parse_stream(messages) {
            let message = message.context(|| "cannot read what cargo build printed".into())?;
            let Message::CompilerArtifact(artifact) = message else {
                continue;
            };
            let is_test = artifact.profile.test;
            if let (Some(path), false) = (artifact.executable, is_test) {
                programs.push((artifact.target.name, path.into_std_path_buf()));
            }
        }
        Ok(Self(programs))
    }

    fn program(&self, name: &str) -> Result<PathBuf, Failure> {
        let found = self.0.iter().find(|(built, _)| built == name);
        found
            .map(|(_, path)| path.clone())
            .ok_or_else(|| Failure::new(format!("cargo built no program called {name}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_build_shows_what_it_does() {
        let config = include_str!("../../.cargo/config.toml");
        let alias = config.lines().find(|line| line.starts_with("xtask = "));
        assert!(alias.is_some_and(|alias| !alias.contains("quiet")), "{alias:?}");
    }

    #[test]
    fn copies_with_equal_names_and_versions_are_each_built_from_their_own_sources() {
        let target = tempfile::tempdir().expect("a temporary folder");
        for word in ["first", "second"] {
            let copy = target.path().join(word);
            fs::create_dir_all(copy.join("src")).expect("a folder");
            let manifest = "[package]\nname = \"same\"\nedition = \"2024\"\n[workspace]\n";
            fs::write(copy.join("Cargo.toml"), manifest).expect("a file");
            let source = format!("fn main() {{ print!(\"{word}\") }}");
            fs::write(copy.join("src/main.rs"), source).expect("a file");
            let mut run = cargo(&["run", "--offline"]);
            share_dependencies(run.current_dir(&copy), target.path(), &copy).expect("a wrapper");
            let output = run.output().expect("cargo runs");
            assert_eq!(String::from_utf8_lossy(&output.stdout), word, "{output:?}");
        }
    }

    #[test]
    fn a_command_that_fails_is_shown_with_its_status() {
        assert_eq!(succeed(&mut Command::new("true")), Ok(()));
        let failure = succeed(&mut Command::new("false")).expect_err("it ends with 1");
        assert_eq!(failure.to_string(), "\"false\" ended with exit status: 1");
        let failure = succeed(&mut Command::new("no-such-program")).expect_err("nothing to run");
        assert!(failure.to_string().starts_with("cannot run \"no-such-program\""));
    }
}
