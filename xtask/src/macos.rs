//! `cargo xtask macos`: type-checks for macOS, without a Mac, and with the minimum Rust version.
//!
//! Another target shares no build with the tests, so the older compiler costs no extra time. That
//! compiler does not see Linux-only code, where clippy reports newer items of the standard library.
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
use std::path::Path;
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::{toolchain, workspace};

const TARGET: &str = "aarch64-apple-darwin";

/// The `rust-version` of the workspace.
const MINIMUM_RUST: &str = env!("CARGO_PKG_RUST_VERSION");

/// The packages that need not compile for macOS.
const LINUX_TOOLS: [&str; 3] = ["system-tests", "hot-paths", "xtask-*"];

const HELP: &str = "\
Type-check the libraries, the binaries and the launcher for macOS on Apple silicon

Usage: cargo xtask macos [--all-targets]

Options:
      --all-targets  Also check their tests and examples

Needs the minimum Rust version, with the target aarch64-apple-darwin, from rustup or in
$XTASK_TOOLCHAIN. Nothing is linked or run.";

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

/// Fails unless the compiler has the minimum version, and the standard library for macOS.
fn require_compiler() -> Result<(), Failure> {
    let version = rustc_output(&["--version"]);
    let library = rustc_output(&["--print", "target-libdir", "--target", TARGET]);
    if version.starts_with(&format!("rustc {MINIMUM_RUST}.")) && Path::new(&library).is_dir() {
        println!("checking with {version}");
        return Ok(());
    }

    let needs = format!(
        "Rust {MINIMUM_RUST}, and no other version in $XTASK_TOOLCHAIN: \
         `rustup toolchain install {MINIMUM_RUST} --target {TARGET}`"
    );
    Err(Failure::not_run("the check for macOS", &needs))
}

/// Returns what the compiler prints, which is nothing if it is not installed.
fn rustc_output(args: &[&str]) -> String {
    let mut rustc = toolchain::command("rustc");
    select_minimum_rust(&mut rustc);

    let printed = rustc.args(args).output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&printed).trim().to_owned()
}

fn select_minimum_rust(command: &mut Command) {
    command.env("RUSTUP_TOOLCHAIN", MINIMUM_RUST).env("RUSTUP_AUTO_INSTALL", "0");
    // Cargo would prefer a compiler that the user's environment or configuration names.
    command.env("RUSTC", "rustc");
}

fn check(targets: &[String]) -> Result<(), Failure> {
    let mut cargo = toolchain::cargo(&["check", "--locked", "--keep-going", "--target", TARGET]);
    select_minimum_rust(&mut cargo);
    cargo.arg("--workspace").args(LINUX_TOOLS.iter().flat_map(|tool| ["--exclude", tool]));
    // Without the tests, nothing would enable these.
    cargo.args(["--features", "kv-client/async,raft-core/serde"]).args(targets);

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
