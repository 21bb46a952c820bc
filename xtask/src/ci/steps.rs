//! The steps of `cargo xtask ci`, other than the tests.
//!
//! Steps share their builds: lints and documentation use the checked dependencies, and all programs
//! use the compiled ones. For that, they use the profile of the tests and `--workspace`. With
//! `--package`, cargo selects other features for the dependencies and compiles them again.

use std::process::Command;

use crate::bench::instructions;
use crate::failure::{Context, Failure};
use crate::released::{self, LATEST, RELEASES, Release};
use crate::workspace::{self, Profile, succeed, test_cargo};
use crate::{console, deploy, install, mutations, sim, tidy, torture};

/// Size of the torture step: one loss of the leader and one of the whole cluster. `cargo xtask
/// torture` does more.
const TORTURE: torture::Options = torture::Options { rounds: 1, nodes: 3 };

/// Features of the libraries, with the tests that need them.
const FEATURES: [&str; 6] = [
    "--features",
    "raft-core/serde,kv-client/async",
    "--test",
    "serde_feature",
    "--test",
    "async_feature",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Concurrently with the tests, but one at a time, because cargo locks the build directory.
    Compiles,
    /// Among the tests, with the programs that are already built.
    Runs,
    /// Only with `--release`, after the others and one at a time.
    Release,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) stage: Stage,
    pub(super) run: fn() -> Result<(), Failure>,
}

const fn step(name: &'static str, stage: Stage, run: fn() -> Result<(), Failure>) -> Step {
    Step { name, stage, run }
}

/// All steps. Those of one stage start in this order.
pub(super) const STEPS: [Step; 21] = [
    step("format", Stage::Compiles, || succeed(&mut format(&["--all"]))),
    step("tidy", Stage::Compiles, tidy::run),
    step("clippy", Stage::Compiles, || succeed(&mut clippy(&["--workspace", "--all-targets"]))),
    step("docs", Stage::Compiles, || {
        let mut doc = test_cargo(&["doc", "--workspace", "--no-deps", "--locked"]);
        // With an example, cargo selects the same features for the dependencies as for clippy.
        doc.args(["--lib", "--bin", "kv-cli", "--bin", "kv-backup", "--bin", "hot-paths"]);
        doc.args(["--example", "election"]);
        succeed(doc.env("RUSTDOCFLAGS", "-D warnings"))
    }),
    step("doctests", Stage::Compiles, || succeed(&mut doctests(&["--workspace"]))),
    step("features", Stage::Compiles, || {
        succeed(&mut clippy(&[&["--workspace"], &FEATURES[..]].concat()))?;
        succeed(test_cargo(&["test", "--workspace", "--locked"]).args(FEATURES))
    }),
    step("programs", Stage::Compiles, || for_each(&[LATEST], released::check_programs)),
    step("console", Stage::Runs, console::check),
    step("go", Stage::Runs, crate::soak::lint),
    step("upgrade", Stage::Runs, || {
        for_each(&[LATEST], |release| {
            upgrade(release)?;
            let current = workspace::build_programs(Profile::Test)?;
            torture::secure_upgrade::run(&released::programs(release.commit)?, &current)
        })
    }),
    step("torture", Stage::Runs, || {
        torture::run(&workspace::build_programs(Profile::Test)?.server, TORTURE)
    }),
    step("simulation", Stage::Runs, sim::run_briefly),
    step("deny", Stage::Release, || deny(&["bans", "licenses", "sources"])),
    // Apart from the others, because it downloads a database and can fail without any change here.
    step("advisories", Stage::Release, || deny(&["advisories"])),
    step("packages", Stage::Release, deploy::run_briefly),
    step("instructions", Stage::Release, || instructions::run(instructions::Options::default())),
    step("older-releases", Stage::Release, || {
        let [older @ .., _] = &RELEASES;
        for_each(older, |release| released::check_programs(release).and_then(|()| upgrade(release)))
    }),
    step("cargo-package", Stage::Release, install::package_libraries),
    step("install", Stage::Release, install::run),
    step("mutations", Stage::Release, mutations::run_all_campaigns),
    step("fresh-seeds", Stage::Release, sim::run_fresh_seeds),
];

/// Returns the command that checks the format of these packages.
pub(super) fn format(packages: &[&str]) -> Command {
    let mut format = workspace::cargo(&["fmt", "--check"]);
    format.args(packages);
    format
}

/// Returns the command that lints these packages and targets.
pub(super) fn clippy(selection: &[&str]) -> Command {
    let mut clippy = test_cargo(&["clippy", "--locked"]);
    clippy.args(selection).args(["--", "-D", "warnings"]);
    clippy
}

/// Returns the command that runs the examples in the documentation of these packages.
pub(super) fn doctests(packages: &[&str]) -> Command {
    let mut doctests = test_cargo(&["test", "--doc", "--locked", "--no-fail-fast"]);
    doctests.args(packages);
    doctests
}

fn upgrade(release: &Release) -> Result<(), Failure> {
    torture::upgrade::run(release, &workspace::build_programs(Profile::Test)?.server)
}

fn deny(checks: &[&str]) -> Result<(), Failure> {
    if !workspace::cargo(&["deny", "--version"]).output().is_ok_and(|it| it.status.success()) {
        println!("skipped: the check of {} needs cargo-deny", checks.join(", "));
        return Ok(());
    }
    let mut deny = workspace::cargo(&["deny", "--locked", "check", "--hide-inclusion-graph"]);
    succeed(deny.args(checks))
}

/// Runs a check for each of these releases that the repository has. A shallow clone may lack some.
fn for_each(
    releases: &[Release],
    check: impl Fn(&Release) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for release in releases {
        let commit = release.commit;
        if released::is_in_history(commit) {
            check(release).context(|| format!("release {commit}"))?;
        } else {
            println!("skipped: release {commit} needs a full clone: git fetch --unshallow");
        }
    }
    Ok(())
}
