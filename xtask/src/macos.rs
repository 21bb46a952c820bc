//! `cargo xtask macos`: type-checks for macOS, without a Mac.
//!
//! A machine that cannot add the target with rustup can name another Rust in `$XTASK_MACOS_RUST`.
//! Distributions lag behind, so that Rust may be older than the workspace's `rust-version`. Nothing
//! that it compiles is run.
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
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::{toolchain, workspace};

const TARGET: &str = "aarch64-apple-darwin";

/// The variable with the installation directory of a Rust that has [`TARGET`].
const OTHER_RUST: &str = "XTASK_MACOS_RUST";

/// The stable features that the workspace uses, and that are still unstable in Rust 1.96.
const RECENT_FEATURES: &str = "result_option_map_or_default,uint_bit_width";

/// The packages that need not compile for macOS.
const LINUX_TOOLS: [&str; 3] = ["system-tests", "hot-paths", "xtask-*"];

const HELP: &str = "\
Type-check the libraries, the binaries and the launcher for macOS on Apple silicon

Usage: cargo xtask macos [--all-targets]

Options:
      --all-targets  Also check their tests and examples

Needs `rustup target add aarch64-apple-darwin`, or Rust 1.96 or later with that target in
$XTASK_MACOS_RUST. Nothing is linked or run.";

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    if crate::wants_help(arguments) {
        println!("{HELP}");
        return Ok(());
    }
    if let Some(argument) = arguments.iter().find(|argument| *argument != "--all-targets") {
        return Err(Failure::new(format!("unexpected argument {argument:?}\n\n{HELP}")));
    }
    require_compiler()?;

    check(arguments)
}

/// Fails unless the compiler has the standard library for macOS.
fn require_compiler() -> Result<(), Failure> {
    if toolchain::has_target(rust_tool("rustc"), TARGET) {
        return Ok(());
    }
    Err(Failure::not_run("the check for macOS", &format!("`rustup target add {TARGET}`")))
}

fn rust_tool(name: &str) -> Command {
    let mut command = toolchain::command_from(OTHER_RUST, name);
    // Cargo would prefer a compiler that the user's environment or configuration names.
    command.env("RUSTC", "rustc");
    command
}

fn check(targets: &[String]) -> Result<(), Failure> {
    let check = ["check", "--locked", "--keep-going", "--target", TARGET];
    let mut cargo = workspace::at_root(rust_tool("cargo"), &check);
    cargo.arg("--workspace").args(LINUX_TOOLS.iter().flat_map(|tool| ["--exclude", tool]));
    // Without the tests, nothing would enable these.
    cargo.args(["--features", "kv-client/async,raft-core/serde"]).args(targets);

    // Lets an older compiler accept the code. The usual build reports the warnings.
    let flags = format!("-Zcrate-attr=feature({RECENT_FEATURES}) --cap-lints=allow");
    cargo.arg("--ignore-rust-version").env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", flags);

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
