//! `cargo xtask check`: the quick part of `cargo xtask ci`, for use after an edit.

use std::process::Stdio;

use xtask::failure::{Context, Failure};
use xtask::workspace::{SHARED_FEATURES, cargo};

use crate::ci;
use crate::jobs::{Job, JobOutcomes};

const HELP: &str = "\
Check formatting, lints, tidy and the tests of `cargo test`

Usage: cargo xtask check [CRATE]

Arguments:
  [CRATE]  Check only this crate";

/// The steps of CI that run if no crate is named.
const STEPS: [&str; 5] = ["tests", "tools", "format", "tidy", "clippy"];

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    match arguments {
        _ if crate::wants_help(arguments) => {
            println!("{HELP}");
            Ok(())
        }
        [] => ci::run_steps(&STEPS.map(String::from), &[]),
        [name] => check(&find_package(name)?),
        _ => Err(Failure::new("check takes at most one crate")),
    }
}

fn check(package: &str) -> Result<(), Failure> {
    let selection = ["-p", package, "-p", SHARED_FEATURES];
    let selected =
        |command, options: &[&str]| cargo(&[&[command], &selection[..], options].concat());

    let mut report = JobOutcomes::new();
    if !report.run(Job::new("build", selected("test", &["--no-run"]))) {
        return report.finish();
    }

    report.run(Job::new("format", cargo(&["fmt", "--check", "-p", package])));
    report.run(Job::new("tidy", cargo(&["xtask", "tidy"])));
    report.run(Job::new("clippy", selected("clippy", &["--all-targets", "--", "-D", "warnings"])));
    report.run(Job::new("tests", selected("test", &["--no-fail-fast"])));
    report.finish()
}

/// Returns the name of a member of the workspace, given as a name or as a path.
fn find_package(given: &str) -> Result<String, Failure> {
    let mut tree = cargo(&["tree", "--workspace", "--depth", "0", "--prefix", "none"]);
    let output = tree.stderr(Stdio::inherit()).output().context(|| "cannot run cargo".into())?;
    let output = String::from_utf8_lossy(&output.stdout);
    let names: Vec<_> = output.lines().filter_map(|line| line.split_whitespace().next()).collect();

    // A shell completes the name of a crate to its path, as in `crates/store/kv-store/`.
    let last_component = given.trim_end_matches('/').rsplit('/').next().unwrap_or(given);
    let wanted = last_component.replace('_', "-");

    let candidates = [format!("xtask-{wanted}"), wanted];
    let found = candidates.into_iter().find(|name| names.contains(&name.as_str()));
    found.ok_or_else(|| {
        Failure::new(format!("there is no crate {given:?}, only {}", names.join(", ")))
    })
}
