//! Finds the compilers for targets other than this machine.
//!
//! They come from `$XTASK_TOOLCHAIN/bin`, and otherwise from `PATH`. With rustup, that directory
//! needs no Rust: `rustup target add` is enough. A Rust in that directory builds only for other
//! targets, so it may be another version than the one that builds everything else.

use std::env;
use std::ffi::OsStr;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use crate::workspace;

/// Returns a command that searches the toolchain before `PATH`, as do the commands that it starts.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);

    let inherited = env::var_os("PATH").unwrap_or_default();
    let directories = directory().into_iter().chain(env::split_paths(&inherited));
    if let Ok(path) = env::join_paths(directories) {
        command.env("PATH", path);
    }
    command
}

/// Like [`workspace::cargo`], for a build with `--target`.
pub fn cargo(args: &[&str]) -> Command {
    workspace::at_root(command("cargo"), args)
}

/// Returns whether Rust's standard library for a target is installed.
pub fn has_target(triple: &str) -> bool {
    let printed = command("rustc").args(["--print", "target-libdir", "--target", triple]).output();
    printed.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir())
}

fn directory() -> Option<PathBuf> {
    let prefix = path::absolute(env::var_os("XTASK_TOOLCHAIN")?).ok()?;
    Some(prefix.join("bin"))
}
