//! `cargo xtask ci`: everything that must hold before a merge, or before a release.
//!
//! A run goes through the stages of [`steps`]. Only a failed build of the binaries stops it early,
//! so that one run reports every failure. A test or step that lacks a tool or a privilege fails.

mod steps;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use xtask::failure::Failure;
use xtask::workspace::{self, Profile};

use self::steps::{CiStage, JOBS, Row};
use crate::jobs::{Job, JobOutcomes, Queue};

const HELP: &str = "\
Run everything that a change has to pass

Usage: cargo xtask ci [OPTIONS] [STEP]...

Arguments:
  [STEP]...  Run only these steps

Options:
      --release      Also run the slow steps that a release has to pass
      --skip <STEP>  Leave out this step";

/// Runs the selected steps, and prints the duration of each.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    if crate::wants_help(arguments) {
        let slow = JOBS.iter().filter(|(stage, ..)| *stage == CiStage::Release);
        println!("{HELP}\n\nSteps: {}\nSlow steps: {}", list(&select(&[])?), list(slow));
        return Ok(());
    }

    // With this variable, the randomised tests run all of their cases.
    run_steps(arguments, &[("CI", "true")])
}

/// Runs the steps that these arguments ask for, with additional environment variables.
pub(crate) fn run_steps(arguments: &[String], variables: &[(&str, &str)]) -> Result<(), Failure> {
    let rows = select(arguments)?;
    let directory = Profile::Test.directory()?;
    let job = |(_, name, line): &Row| {
        let mut command = command(line, &directory);
        command.envs(variables.iter().copied());
        Job::new(name, command)
    };
    let jobs = |wanted: CiStage| -> Vec<Job> {
        rows.iter().filter(|(stage, ..)| *stage == wanted).map(job).collect()
    };

    let mut report = JobOutcomes::new();
    for job in jobs(CiStage::Tests) {
        report.run(job);
    }

    let binaries = binaries(&rows);
    let mut build = Profile::Test.build_command(&binaries);
    build.arg("--locked");
    if !binaries.is_empty() && !report.run(Job::new("build", build)) {
        return report.finish();
    }

    report.run_concurrently(vec![
        Queue { jobs: jobs(CiStage::Compiler), width: 1 },
        Queue { jobs: jobs(CiStage::Analysis), width: 1 },
    ]);
    report.run_concurrently(vec![Queue { jobs: jobs(CiStage::Clusters), width: 2 }]);
    for job in [CiStage::System, CiStage::Release].into_iter().flat_map(jobs) {
        report.run(job);
    }
    report.finish()
}

/// Returns the jobs that these arguments ask for.
fn select(arguments: &[String]) -> Result<Vec<Row>, Failure> {
    let mut is_release = false;
    let mut named = Vec::new();
    let mut skipped = Vec::new();
    let mut words = arguments.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match word {
            "--release" => is_release = true,
            "--skip" => skipped.push(known_step(words.next().unwrap_or_default())?),
            _ => named.push(known_step(word)?),
        }
    }

    if is_release && !named.is_empty() {
        return Err(Failure::new("--release runs every step: leave it out to run only some"));
    }

    let mut rows = JOBS.to_vec();
    if named.is_empty() {
        rows.retain(|(stage, ..)| is_release || *stage != CiStage::Release);
    } else {
        rows.retain(|row| named.contains(&step(row)));
    }
    rows.retain(|row| !skipped.contains(&step(row)));
    Ok(rows)
}

/// Returns the step that a job belongs to, which is the first word of the job's name.
fn step((_, name, _): &Row) -> &'static str {
    name.split(' ').next().unwrap_or(name)
}

fn known_step(name: &str) -> Result<&'static str, Failure> {
    let found = JOBS.iter().map(step).find(|step| *step == name);
    found.ok_or_else(|| Failure::new(format!("there is no step {name:?}, only {}", list(JOBS))))
}

/// Formats the steps of these jobs, sorted and without duplicates.
fn list<'a>(rows: impl IntoIterator<Item = &'a Row>) -> String {
    let steps: BTreeSet<_> = rows.into_iter().map(step).collect();
    Vec::from_iter(steps).join(", ")
}

/// Returns the binaries of the workspace that these jobs run.
fn binaries(rows: &[Row]) -> Vec<&'static str> {
    let mut binaries = BTreeSet::new();
    for (stage, _, line) in rows {
        let program = line.split(' ').find(|word| !word.contains('='));
        binaries.extend(program);
        if matches!(stage, CiStage::Clusters | CiStage::System) {
            binaries.extend(["kv-server", "kv-cli"]);
        }
    }

    binaries.remove("cargo");
    Vec::from_iter(binaries)
}

/// Parses the command line of a [`Row`]. The binaries of the workspace are in `directory`.
fn command(line: &str, directory: &Path) -> Command {
    let variables: Vec<_> = line.split(' ').map_while(|word| word.split_once('=')).collect();
    let mut words = line.split(' ').skip(variables.len());

    let mut command = match words.next().unwrap_or_default() {
        "cargo" => workspace::cargo(&[]),
        binary => Command::new(directory.join(binary)),
    };
    command.args(words).envs(variables);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(arguments: &str) -> Result<Vec<Row>, Failure> {
        select(&arguments.split_whitespace().map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn every_run_checks_the_latest_release_and_a_release_run_has_every_step() {
        let usual = list(&selected("").expect("no arguments are needed"));
        assert!(usual.contains("upgrade") && usual.contains("programs"), "{usual}");
        assert!(!usual.contains("mutations"));
        assert_eq!(selected("--release").as_deref(), Ok(JOBS));
    }

    #[test]
    fn the_hosted_workflow_runs_every_step_once() {
        let listed = |job: &str| {
            let lines = job.lines().filter_map(|line| line.trim().strip_prefix("- steps: "));
            let mut steps: Vec<_> = lines.flat_map(str::split_whitespace).collect();
            steps.sort_unstable();
            steps.join(", ")
        };

        let workflow = include_str!("../../../.github/workflows/ci.yml");
        let (for_changes, _) = workflow.split_once("\n  release:\n").expect("it has that job");
        assert_eq!(listed(for_changes), list(&selected("").expect("no arguments are needed")));
        assert_eq!(listed(workflow), list(JOBS));
    }

    #[test]
    fn the_workflows_and_the_containerfile_use_the_required_rust() {
        let version = env!("CARGO_PKG_RUST_VERSION");
        for (file, prefix) in [
            (".github/workflows/ci.yml", "rustup default "),
            (".github/workflows/release.yml", "rustup default "),
            ("packaging/Containerfile", "/rust:"),
        ] {
            let text = std::fs::read_to_string(workspace::source_path(file)).expect(file);
            assert!(text.contains(&format!("{prefix}{version}")), "{file} needs Rust {version}");
        }
    }

    #[test]
    fn the_crates_that_cargo_test_omits_are_tested_with_its_build() {
        let rows = selected("slow-crates").expect("it exists");
        let words: Vec<_> = rows[0].2.split(' ').collect();
        let packages = words.windows(2).filter(|pair| pair[0] == "-p").map(|pair| pair[1]);

        let expected = [&workspace::SLOW_CRATES[..], &[workspace::SHARED_FEATURES]].concat();
        assert_eq!(packages.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_named_step_runs_alone_whatever_its_stage() {
        let rows = selected("deny clippy").expect("both exist");
        assert_eq!(list(&rows), "clippy, deny");
        assert_eq!(binaries(&rows), ["xtask-release"]);
    }

    #[test]
    fn skipping_the_tests_leaves_every_other_step() {
        assert_eq!(selected("--skip tests --release").as_deref(), Ok(&JOBS[1..]));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for arguments in ["clipy", "--skip", "--skip clipy", "--release clippy", "--fast"] {
            assert!(selected(arguments).is_err(), "{arguments}");
        }
    }

    #[test]
    fn only_assignments_before_the_binary_are_environment_variables() {
        let command = command("A=1 tool --b=2", Path::new("built"));
        assert_eq!(format!("{command:?}"), r#"A="1" "built/tool" "--b=2""#);
    }
}
