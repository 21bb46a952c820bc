//! The directories of the workspace, and the cargo commands that build its binaries.

use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};

use crate::failure::{Context, Failure};

/// The package whose dev-dependencies enable all features that the workspace uses. A command that
/// selects it beside other packages shares the build of `cargo test`.
pub const SHARED_FEATURES: &str = "shared-features";

/// The crates whose tests `cargo test` leaves to CI, apart from the system tests and the tools.
pub const SLOW_CRATES: [&str; 4] = ["kv-backup", "raft-model", "raft-node-sim", "raft-sim"];

/// The environment variable that gives the system tests the result of [`build_tested_programs`].
pub const PROGRAMS_VARIABLE: &str = "TEST_PROGRAMS";

/// A cargo profile, with the selection of packages that is built in it.
///
/// Cargo unifies the features of dependencies across the selected packages, and compiles them again
/// for another selection. So the selection does not depend on which binaries are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Fastest to build, for the demo.
    Quickstart,
    /// Optimised, as by `cargo install`.
    Release,
    /// Optimised at any cost in build time, for the packages and for benchmarks.
    ReleaseLto,
    /// Shares everything that `cargo test` has built.
    Test,
}

impl Profile {
    pub fn build_command(self, binaries: &[&str]) -> Command {
        let selection: &[&str] = match self {
            // With an example, cargo includes the features that dev-dependencies enable.
            Self::Test => &["--workspace", "--example", "election"],
            _ => release_selection(binaries.first().unwrap_or(&"kv-server")),
        };

        let mut build = cargo(&["build", "--profile", self.name()]);
        build.args(selection).args(binaries.iter().flat_map(|binary| ["--bin", binary]));
        // Piped input is for the binary that runs afterwards.
        build.stdin(Stdio::null());
        build
    }

    /// Returns the directory of the binaries.
    pub fn directory(self) -> Result<PathBuf, Failure> {
        let name = if self == Self::Test { "debug" } else { self.name() };
        Ok(target_directory()?.join(name))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Quickstart => "quickstart",
            Self::Release => "release",
            Self::ReleaseLto => "release-lto",
            Self::Test => "test",
        }
    }
}

/// Returns cargo's options that select the packages which are built together with a `program`.
pub fn release_selection(program: &str) -> &'static [&'static str] {
    match program {
        // Built alone, or the features of its S3 client would be compiled into the server.
        "kv-backup" => &["-p", "kv-backup"],
        _ => &["-p", "kv-server", "-p", "kv-cli"],
    }
}

/// The paths of `kv-server` and `kv-cli` from one build.
#[derive(Clone, Debug)]
pub struct Programs {
    pub server: PathBuf,
    pub cli: PathBuf,
}

impl Programs {
    pub fn in_directory(directory: &Path) -> Self {
        Self { server: directory.join("kv-server"), cli: directory.join("kv-cli") }
    }
}

/// Builds binaries of the workspace, and returns their directory.
pub fn build(profile: Profile, binaries: &[&str]) -> Result<PathBuf, Failure> {
    let status = profile.build_command(binaries).status().context(|| "cannot run cargo".into())?;
    if !status.success() {
        return Err(Failure::new(format!("cannot build {}: see above", binaries.join(", "))));
    }
    profile.directory()
}

pub fn build_programs(profile: Profile) -> Result<Programs, Failure> {
    Ok(Programs::in_directory(&build(profile, &["kv-server", "kv-cli"])?))
}

pub fn build_backup(profile: Profile) -> Result<PathBuf, Failure> {
    Ok(build(profile, &["kv-backup"])?.join("kv-backup"))
}

/// Builds the binaries that the system tests run, and returns their directory.
pub fn build_tested_programs() -> Result<PathBuf, Failure> {
    build(Profile::Test, &["kv-server", "kv-cli", "kv-backup"])
}

pub fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().unwrap_or(package)
}

/// The directories in `crates`. A crate depends only on its own layer and on those before it.
pub const LAYERS: [&str; 8] =
    ["base", "raft", "store", "client", "etcd", "server", "tools", "test"];

/// Returns the directory of a crate, relative to the root.
pub fn crate_directory(name: &str) -> Result<String, Failure> {
    let mut candidates = LAYERS.iter().map(|layer| format!("crates/{layer}/{name}"));
    let found = candidates.find(|directory| source_path(directory).exists());
    found.ok_or_else(|| Failure::new(format!("there is no crate {name}")))
}

/// Returns the path of a file of the repository.
pub fn source_path(relative: &str) -> PathBuf {
    root().join(relative)
}

/// Returns cargo's target directory. However that is configured, this process runs from it.
pub fn target_directory() -> Result<PathBuf, Failure> {
    let mut path = env::current_exe().context(|| "cannot find the target directory".into())?;

    // The path of this binary is TARGET/PROFILE/NAME.
    path.pop();
    path.pop();
    Ok(path)
}

/// Returns a cargo command that runs at the root of the workspace.
pub fn cargo(args: &[&str]) -> Command {
    at_root(Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into())), args)
}

/// Prepares a `command` whose program is some cargo to run at the root of the workspace.
pub fn at_root(mut command: Command, args: &[&str]) -> Command {
    command.args(args).current_dir(root());

    // A relative path refers to the user's working directory.
    if let Some(Ok(target)) = env::var_os("CARGO_TARGET_DIR").map(path::absolute) {
        command.env("CARGO_TARGET_DIR", target);
    }

    // `cargo run` has set these for the launcher. Build scripts that watch them would run again
    // whenever builds from here alternate with builds from a shell.
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Lets a cargo command for a `copy` of the sources use the build directory `target`, and so its
/// compiled dependencies, but none of the members of another copy or of this workspace.
///
/// Those can have the same names, versions and relative paths. Cargo would then reuse one for the
/// other, and would not even notice that their sources differ. But it keeps apart what is compiled
/// under different wrappers, so each copy gets one. The wrapper adds `rustc_flags` for the members.
pub fn share_dependencies(
    cargo: &mut Command,
    target: &Path,
    copy: &Path,
    rustc_flags: &str,
) -> Result<(), Failure> {
    let wrapper = copy.join("rustc-wrapper");
    // Not `sh`, which drops variables such as CARGO_BIN_EXE_kv-server from the environment.
    fs::write(&wrapper, format!("#!/usr/bin/env bash\nexec \"$@\" {rustc_flags}\n"))
        .and_then(|()| fs::set_permissions(&wrapper, Permissions::from_mode(0o755)))
        .context(|| format!("cannot write {}", wrapper.display()))?;

    cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env("CARGO_BUILD_BUILD_DIR", target);
    cargo.env("CARGO_TARGET_DIR", copy.join("target")).current_dir(copy);
    Ok(())
}

/// Runs a command until it exits, with its output on the terminal.
pub fn succeed(command: &mut Command) -> Result<(), Failure> {
    let status = command.status().context(|| format!("cannot run {}", describe(command)))?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new(format!("{} failed with {status}", describe(command))))
}

/// Replaces this process with a command, so that signals reach it. Returns only on failure.
pub fn exec(command: &mut Command) -> Failure {
    let error = command.exec();
    Failure::new(format!("cannot run {}: {error}", describe(command)))
}

/// Formats a command without its environment.
fn describe(command: &Command) -> String {
    format!("{:?}", Command::new(command.get_program()).args(command.get_args()))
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
    fn a_command_that_fails_is_shown_with_its_status() {
        assert_eq!(succeed(&mut Command::new("true")), Ok(()));

        let failure = succeed(&mut Command::new("false")).expect_err("it ends with 1");
        assert_eq!(failure.to_string(), "\"false\" failed with exit status: 1");

        let failure = succeed(&mut Command::new("no-such-program")).expect_err("nothing to run");
        assert!(failure.to_string().starts_with("cannot run \"no-such-program\""));
    }
}
