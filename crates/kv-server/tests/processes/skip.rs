//! Tests whose prerequisites are missing, such as a tool or a privilege.

use std::io::{self, Write};
use std::{env, thread};

/// Reports that the current test cannot run because it `needs` something. The caller then returns.
///
/// The test harness has no result for that, and counts the test as passed. So in CI this fails the
/// test, and elsewhere it prints a line that `cargo xtask ci` repeats at the end of its run.
pub(crate) fn skip(needs: &str) {
    let thread = thread::current();
    let line = format!("skipped: {} needs {needs}", thread.name().unwrap_or("a test"));
    // The harness would hide the output of `eprintln!`, and may be in the middle of a line.
    io::stderr().write_all(format!("\n{line}\n").as_bytes()).unwrap();
    assert!(env::var_os("CI").is_none_or(|ci| ci != "true"), "in CI, this test needs {needs}");
}
