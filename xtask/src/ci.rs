//! `cargo xtask ci`: everything that must hold before a merge.
//!
//! Small mistakes are reported early: the fast steps come first. The steps share their builds:
//! lints and documentation use the checked dependencies, and all programs use the compiled ones.
//! For that, every step uses the same profile and `--workspace`. With `--package`, cargo selects
//! other features for the dependencies and compiles them again.
//!
//! Tests mostly wait, for elections, disks and time limits. So the steps that compile something
//! else run beside them (`BESIDE_TESTS`).

use std::fs::File;
use std::io::{self, Seek};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use crate::bench::instructions;
use crate::failure::{Context, Failure};
use crate::released::{self, RELEASES, Release};
use crate::torture;
use crate::workspace::{self, Profile, succeed};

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

/// Number of additional threads for tests. Those of whole clusters mostly wait, for an election,
/// the disk or a time limit. Others can use the processors meanwhile.
const WAITING_TESTS: usize = 6;

type Step = (&'static str, fn() -> Result<(), Failure>);

/// Steps that run beside the tests when all steps run. Their order is that of [`STEPS`].
const BESIDE_TESTS: [&str; 7] =
    ["install", "features", "mutations", "simulation", "docs", "instructions", "programs"];

const STEPS: [Step; 16] = [
    ("format", || succeed(&mut workspace::cargo(&["fmt", "--all", "--", "--check"]))),
    ("clippy", || {
        let mut clippy = workspace::cargo(&["clippy", "--workspace", "--all-targets", "--locked"]);
        clippy.args(["--", "-D", "warnings"]);
        succeed(&mut clippy)
    }),
    ("tidy", crate::tidy::run),
    ("build", || {
        let mut build = workspace::test_cargo(&["test", "--workspace", "--locked", "--no-run"]);
        succeed(&mut build)
    }),
    ("tests", || {
        let mut tests = workspace::test_cargo(&["test", "--workspace", "--locked"]);
        // The steps beside the tests run to their end anyway.
        tests.arg("--no-fail-fast");
        if std::env::var_os("RUST_TEST_THREADS").is_none() {
            let processors = std::thread::available_parallelism().map_or(1, usize::from);
            tests.env("RUST_TEST_THREADS", (processors + WAITING_TESTS).to_string());
        }
        succeed(&mut tests)
    }),
    // The first one beside the tests: it has a target folder of its own, while `cargo test` still
    // checks the common one.
    ("install", crate::install::run),
    ("features", || {
        let mut clippy = workspace::cargo(&["clippy", "--workspace", "--locked"]);
        succeed(clippy.args(FEATURES).args(["--", "-D", "warnings"]))?;
        let mut test = workspace::test_cargo(&["test", "--workspace", "--locked"]);
        succeed(test.args(FEATURES))
    }),
    ("mutations", crate::mutations::run_briefly),
    ("simulation", crate::sim::run_briefly),
    ("docs", || {
        let mut doc = workspace::cargo(&["doc", "--workspace", "--no-deps", "--locked"]);
        doc.env("RUSTDOCFLAGS", "-D warnings");
        succeed(&mut doc)
    }),
    ("instructions", || instructions::run(instructions::Options::default())),
    ("programs", || {
        for_each_release(|release| {
            released::check_programs(release)?;
            // For the upgrade.
            released::server(release.commit).map(drop)
        })
    }),
    ("console", crate::console::check),
    ("torture", || {
        let programs = workspace::build_programs(Profile::Test)?;
        torture::run(&programs.server, TORTURE)
    }),
    ("packages", crate::deploy::run_briefly),
    ("upgrade", || {
        let programs = workspace::build_programs(Profile::Test)?;
        for_each_release(|release| torture::upgrade::run(release, &programs.server))
    }),
];

/// Runs a step for each release in the repository. A shallow clone may lack some.
fn for_each_release(step: impl Fn(&Release) -> Result<(), Failure>) -> Result<(), Failure> {
    for release in &RELEASES {
        let commit = release.commit;
        if released::is_in_history(commit) {
            step(release).context(|| format!("release {commit}"))?;
        } else {
            println!("skipped: this is no whole clone, and lacks the released commit {commit}");
        }
    }
    Ok(())
}

/// Returns the names of all steps, in order.
pub fn steps() -> Vec<&'static str> {
    STEPS.iter().map(|(name, _)| *name).collect()
}

/// Runs the named steps, or all steps if there are no names. Prints the duration of each step.
///
/// # Errors
///
/// The first failed step. Later steps do not run.
pub fn run(wanted: &[String]) -> Result<(), Failure> {
    let start = Instant::now();
    let mut times = Vec::new();
    let is_wanted = |name: &str| match wanted {
        [] => !BESIDE_TESTS.contains(&name),
        wanted => wanted.iter().any(|wanted| wanted == name),
    };
    let cannot_run_others = || "cannot run the steps beside the tests".to_owned();
    for (name, step) in STEPS.into_iter().filter(|(name, _)| is_wanted(name)) {
        let has_others = wanted.is_empty() && name == "tests";
        let others = has_others.then(Beside::start).transpose().context(cannot_run_others)?;
        println!("\n=== {name}");
        let start = Instant::now();
        let outcome = step();
        times.push((name, start.elapsed()));
        // Also after a failure: no process may stay behind, and its failures are worth knowing too.
        let others = others.map_or(Ok(true), Beside::finish).context(cannot_run_others)?;
        outcome.context(|| format!("ci stops at step `{name}` (cargo xtask ci {name})"))?;
        if !others {
            return Err(Failure::new("a step beside the tests has failed: see above"));
        }
    }
    println!("\n{}", summary(&times, start.elapsed()));
    if wanted.is_empty() {
        println!("ci: everything is right");
    }
    Ok(())
}

/// The steps that run beside the tests, in a process of their own. Its output appears when the
/// tests have ended.
struct Beside {
    process: Child,
    output: File,
}

impl Beside {
    fn start() -> io::Result<Self> {
        // The tests get the processors first, because some of them have time limits.
        let mut steps = Command::new("nice");
        steps.arg(std::env::current_exe()?).arg("ci").args(BESIDE_TESTS);
        let output = tempfile::tempfile()?;
        steps.stdout(output.try_clone()?).stderr(output.try_clone()?);
        Ok(Self { process: steps.spawn()?, output })
    }

    /// Waits for the steps, and prints their output. Returns whether all of them succeeded.
    fn finish(mut self) -> io::Result<bool> {
        let status = self.process.wait()?;
        self.output.rewind()?;
        println!("\n=== beside the tests");
        io::copy(&mut self.output, &mut io::stdout())?;
        Ok(status.success())
    }
}

fn summary(times: &[(&str, Duration)], all: Duration) -> String {
    let rows = times.iter().copied().chain([("all of it", all)]);
    let rows = rows.map(|(name, time)| format!("{name:<12} {:>6.1} s", time.as_secs_f64()));
    rows.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_runs_once() {
        let names = steps();
        assert!(BESIDE_TESTS.iter().all(|beside| names.contains(beside)));
    }

    #[test]
    fn the_summary_has_every_step() {
        let times = [("format", Duration::from_millis(500)), ("clippy", Duration::from_secs(90))];
        let expected = "format          0.5 s\nclippy         90.0 s\nall of it      90.5 s";
        assert_eq!(summary(&times, Duration::from_millis(90_500)), expected);
    }
}
