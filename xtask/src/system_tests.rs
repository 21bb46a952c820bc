//! `cargo xtask system-tests`: builds the binaries, and runs the tests in `crates/system-tests`.
//!
//! Cargo alone cannot do that, because a test cannot depend on the binaries of other packages.

use std::{env, thread};

use xtask::failure::Failure;
use xtask::workspace::{self, Profile};

/// The number of concurrent tests beyond one per core. Most of the time, a test waits for an
/// election, the disk or a timeout.
const EXTRA_THREADS: usize = 6;

const HELP: &str = "\
Test the binaries as processes, under faults

Usage: cargo xtask system-tests [OPTIONS] [FILTER]...

The options are those of any Rust test binary, such as --list, --skip FILTER and --nocapture.";

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    if crate::wants_help(arguments) {
        println!("{HELP}");
        return Ok(());
    }

    let programs = workspace::build(Profile::Test, &["kv-server", "kv-cli", "kv-backup"])?;

    let mut test = workspace::cargo(&["test", "--workspace", "--test", "system", "--"]);
    // After a `--`, typed out of habit from `cargo test`, options would be taken for filters.
    test.args(arguments.iter().filter(|word| *word != "--"));
    test.env("TEST_PROGRAMS", programs);
    if env::var_os("RUST_TEST_THREADS").is_none() {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        test.env("RUST_TEST_THREADS", (cores + EXTRA_THREADS).to_string());
    }
    Err(workspace::exec(&mut test))
}
