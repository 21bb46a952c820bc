//! `cargo xtask system-tests`: builds the binaries, and runs the tests in
//! `crates/test/system-tests`.
//!
//! Cargo alone cannot do that, because a test cannot depend on the binaries of other packages.

use xtask::failure::Failure;
use xtask::workspace;

const HELP: &str = "\
Test the binaries as processes, under faults

Usage: cargo xtask system-tests [OPTIONS] [FILTER]...

The options are those of any Rust test binary, such as --list, --skip FILTER and --nocapture.";

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    if crate::wants_help(arguments) {
        println!("{HELP}");
        return Ok(());
    }

    let programs = workspace::build_tested_programs()?;

    let mut test = workspace::cargo(&["test", "--workspace", "--test", "system", "--"]);
    // After a `--`, typed out of habit from `cargo test`, options would be taken for filters.
    test.args(arguments.iter().filter(|word| *word != "--"));
    test.env(workspace::PROGRAMS_VARIABLE, programs);
    Err(workspace::exec(&mut test))
}
