//! Finds the compilers for targets other than this machine.
//!
//! A variable names the directory of a toolchain, whose `bin` is searched before `PATH`. The C
//! compilers for the packages are in `$XTASK_TOOLCHAIN`.

use std::env;
use std::ffi::OsStr;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use crate::workspace;

/// Returns a command that uses the toolchain for the packages.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    command_from("XTASK_TOOLCHAIN", program)
}

/// Returns a command that searches the toolchain in `variable` before `PATH`, as do the commands
/// that it starts.
pub fn command_from(variable: &str, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);

    let inherited = env::var_os("PATH").unwrap_or_default();
    let directories = directory(variable).into_iter().chain(env::split_paths(&inherited));
    if let Ok(path) = env::join_paths(directories) {
        command.env("PATH", path);
    }
    command
}

/// Like [`workspace::cargo`], for a build with `--target`.
pub fn cargo(args: &[&str]) -> Command {
    workspace::at_root(command("cargo"), args)
}

/// Returns whether a compiler has the standard library for a target.
pub fn has_target(mut rustc: Command, triple: &str) -> bool {
    let printed = rustc.args(["--print", "target-libdir", "--target", triple]).output();
    printed.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir())
}

fn directory(variable: &str) -> Option<PathBuf> {
    let prefix = path::absolute(env::var_os(variable)?).ok()?;
    Some(prefix.join("bin"))
}
