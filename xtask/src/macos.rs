//! `cargo xtask macos`: type-checks for macOS, without a Mac.
//!
//! `cargo check` needs no linker, but it runs build scripts, and that of `aws-lc-sys` compiles C
//! against Apple's SDK. So this command overrides that one script with the output that Rust needs.
//!
//! The check omits that C code, doctests and Intel Macs. These tests run on Linux, and take the
//! code paths that macOS uses:
//!
//! ```text
//! cargo test -p raft-storage portable    the log without Linux's file operations
//! cargo test -p raft-net-tcp platform    waking a listener by connecting to it
//! cargo test -p platform                 nohup without /proc; no hard limit on files
//! cargo xtask system-tests macos         the demo and `kv-cli lock` without /proc, with 256 files
//! ```
//!
//! The non-blocking send in `wire/src/platform.rs` rests on the source of XNU 11417, and cannot run
//! on Linux. On a Mac, `cargo test -p wire transport` hangs if that send blocks. There,
//! `cargo test` skips the tests that need `/proc`, `setsid` or Linux's listen queue.

use std::fs;

use xtask::failure::{Context, Failure};
use xtask::{toolchain, workspace};

const TARGET: &str = "aarch64-apple-darwin";

const HELP: &str = "\
Type-check what `cargo test` and `cargo xtask demo` build, for macOS on Apple silicon

Usage: cargo xtask macos

Needs `rustup target add aarch64-apple-darwin`. Nothing is linked or run.";

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    if crate::wants_help(arguments) {
        println!("{HELP}");
        return Ok(());
    }
    if let Some(argument) = arguments.first() {
        return Err(Failure::new(format!("unexpected argument {argument:?}\n\n{HELP}")));
    }
    if !toolchain::has_target(TARGET) {
        return Err(Failure::new(format!(
            "not run: this task needs the standard library for macOS: `rustup target add {TARGET}`"
        )));
    }

    // The launcher is not a default member, so the second check omits it.
    check(&["--package", "xtask"])?;
    check(&["--all-targets"])
}

fn check(selection: &[&str]) -> Result<(), Failure> {
    let mut cargo = toolchain::cargo(&["check", "--locked", "--keep-going", "--target", TARGET]);
    cargo.args(selection);
    // A directory of its own has a lock of its own, so other builds can run concurrently.
    cargo.arg("--target-dir").arg(workspace::target_directory()?.join("macos"));

    // `universal` selects the pregenerated bindings. `aws-lc-rs` requires that `include` is set.
    let library = aws_lc_library()?;
    for output in ["rustc-cfg=['universal','aws_lc_has_native_private_seed']", "include=''"] {
        cargo.arg("--config").arg(format!("target.{TARGET}.{library}.{output}"));
    }
    workspace::succeed(&mut cargo)
}

/// Returns the `links` key of `aws-lc-sys`, which contains the version of that package.
fn aws_lc_library() -> Result<String, Failure> {
    let path = workspace::source_path("Cargo.lock");
    let lock = fs::read_to_string(&path).context(|| format!("cannot read {}", path.display()))?;

    let mut package = lock.lines().skip_while(|line| *line != r#"name = "aws-lc-sys""#);
    let version = package.find_map(|line| line.strip_prefix("version = "));
    let version = version.ok_or_else(|| Failure::new("Cargo.lock does not list aws-lc-sys"))?;
    Ok(format!("aws_lc_{}", version.trim_matches('"').replace('.', "_")))
}
