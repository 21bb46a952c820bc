//! `cargo xtask ci`: everything that must hold before a merge, or before a release. `cargo xtask
//! check` is its quick part, for use after an edit.
//!
//! A run builds the tests, and then runs their binaries (`binaries`) and the other steps (`steps`)
//! as concurrent processes (`jobs`). Only a failed build ends it early, so that one run reports
//! every failure.
//!
//! A test or step that lacks a tool or a privilege prints a line that starts with `skipped: `. The
//! run repeats those lines at its end, and fails if the environment variable `CI` is `true`.

mod binaries;
mod jobs;
mod steps;

use std::env;
use std::path::Path;
use std::process::Command;

use clap::Args;
use clap::builder::PossibleValuesParser;

use self::binaries::Selection;
use self::jobs::{Job, Queue, Report};
use self::steps::{STEPS, Stage};
use crate::failure::{Context, Failure};
use crate::released::{self, LATEST};
use crate::workspace::{self, Profile};

/// The name under which a user selects the test binaries.
const TESTS: &str = "tests";

/// The job that builds the latest release. It is not for users: `upgrade` implies it.
const BUILD_RELEASE: &str = "build-latest-release";

const WORKSPACE: &[&str] = &["--workspace"];

/// Options of `cargo xtask ci`.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Run only these steps
    #[arg(value_name = "STEP", value_parser = step_names())]
    steps: Vec<String>,
    /// Also run the slow steps: installation, packages, cargo-deny, instruction counts, older
    /// releases, mutation campaigns and fresh simulation seeds
    #[arg(long, conflicts_with = "steps")]
    release: bool,
}

fn step_names() -> PossibleValuesParser {
    PossibleValuesParser::new([TESTS].into_iter().chain(STEPS.map(|step| step.name)))
}

impl Options {
    fn wants(&self, name: &str, stage: Stage) -> bool {
        match &self.steps[..] {
            [] => self.release || stage != Stage::Release,
            named => named.iter().any(|it| it == name),
        }
    }

    fn steps_of(&self, stage: Stage) -> impl Iterator<Item = &'static str> {
        let steps = STEPS.into_iter().filter(move |step| step.stage == stage);
        steps.map(|step| step.name).filter(move |name| self.wants(name, stage))
    }
}

/// Runs the wanted steps, and prints the duration of each.
///
/// # Errors
///
/// If a step fails, or if one is skipped in CI.
pub fn run(options: &Options) -> Result<(), Failure> {
    let xtask = env::current_exe().context(|| "cannot find xtask".into())?;
    let jobs = |stage| options.steps_of(stage).map(|name| step_job(&xtask, name));
    let mut report = Report::new();

    let mut tests = Queue { jobs: Vec::new(), width: 1 };
    if options.wants(TESTS, Stage::Runs) {
        if !report.run(Job { name: "build".into(), command: binaries::build(WORKSPACE) }) {
            return finish(report);
        }
        tests = binaries::queue(WORKSPACE, Selection::All)?;
    }
    // The steps among the tests must not build anything: they would wait for cargo's lock while
    // other steps compile.
    if options.wants("upgrade", Stage::Runs) && !report.run(step_job(&xtask, BUILD_RELEASE)) {
        return finish(report);
    }
    let mut running: Vec<_> = jobs(Stage::Runs).collect();
    if !running.is_empty() {
        let programs = workspace::build_programs(Profile::Test)?;
        for job in &mut running {
            job.command.env(workspace::BUILT_PROGRAMS, programs.server.with_file_name(""));
        }
    }
    // They take longer than any test binary but the first.
    let after_first = tests.jobs.len().min(1);
    tests.jobs.splice(after_first..after_first, running);

    report.run_concurrently(vec![tests, Queue { jobs: jobs(Stage::Compiles).collect(), width: 1 }]);
    for job in jobs(Stage::Release) {
        report.run(job);
    }
    finish(report)
}

/// Checks the format, the lints, the rules of `tidy` and the tests that start no processes, for one
/// package or for all.
pub fn check(package: Option<&str>) -> Result<(), Failure> {
    let xtask = env::current_exe().context(|| "cannot find xtask".into())?;
    let metadata = workspace::metadata()?;
    let mut members = metadata.workspace_packages();
    let (formatted, packages) = match package {
        None => (vec!["--all"], WORKSPACE.to_vec()),
        Some(given) => {
            // A shell completes the name of a crate to its path, as in `crates/kv-store/`.
            let name = given.trim_end_matches('/').rsplit('/').next().unwrap_or(given);
            let name = name.replace('_', "-");
            let Some(member) = members.iter().copied().find(|it| it.name == name) else {
                let names: Vec<_> = members.iter().map(|it| it.name.as_str()).collect();
                let names = names.join(", ");
                return Err(Failure::new(format!("there is no crate {given:?}, only {names}")));
            };
            members = vec![member];
            (vec!["--package", &member.name], vec!["--package", &member.name])
        }
    };
    let job = |name: &str, command| Job { name: name.into(), command };
    let mut report = Report::new();
    if !report.run(job("build", binaries::build(&packages))) {
        return finish(report);
    }
    let mut others = vec![
        job("format", steps::format(&formatted)),
        step_job(&xtask, "tidy"),
        job("clippy", steps::clippy(&[&packages[..], &["--all-targets"]].concat())),
    ];
    // Cargo fails for a package without a library.
    if members.iter().flat_map(|it| &it.targets).any(|target| target.doctest) {
        others.push(job("doctests", steps::doctests(&packages)));
    }
    let tests = binaries::queue(&packages, Selection::WithoutProcesses)?;
    report.run_concurrently(vec![tests, Queue { jobs: others, width: 1 }]);
    finish(report)
}

/// Runs one step in this process. [`run`] starts a process that calls this for each step.
pub fn run_step(name: &str) -> Result<(), Failure> {
    if name == BUILD_RELEASE {
        // Without the commit, the step `upgrade` reports itself as skipped.
        if released::is_in_history(LATEST.commit) {
            released::programs(LATEST.commit)?;
        }
        return Ok(());
    }
    let step = STEPS.into_iter().find(|step| step.name == name);
    (step.ok_or_else(|| Failure::new(format!("there is no step {name:?}")))?.run)()
}

fn step_job(xtask: &Path, name: &str) -> Job {
    let mut command = Command::new(xtask);
    command.args(["step", name]);
    Job { name: name.into(), command }
}

fn finish(report: Report) -> Result<(), Failure> {
    report.finish(env::var_os("CI").is_none_or(|ci| ci != "true"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(steps: &[&str], release: bool) -> Vec<&'static str> {
        let options = Options { steps: steps.iter().map(ToString::to_string).collect(), release };
        let stages = [Stage::Compiles, Stage::Runs, Stage::Release];
        stages.into_iter().flat_map(|stage| options.steps_of(stage)).collect()
    }

    #[test]
    fn every_run_checks_the_latest_release_and_a_release_run_has_every_step() {
        let usual = selected(&[], false);
        assert!(usual.contains(&"upgrade") && usual.contains(&"programs"), "{usual:?}");
        assert!(!usual.contains(&"mutations"));
        assert_eq!(selected(&[], true), STEPS.map(|step| step.name));
    }

    #[test]
    fn a_named_step_runs_alone_whatever_its_stage() {
        assert_eq!(selected(&["deny", "clippy"], false), ["clippy", "deny"]);
    }
}
