//! `cargo xtask stress`: runs tests many times and concurrently, to find those that fail by chance.
//!
//! A run is one process of a test binary, with all of its tests that match the filter. Concurrent
//! runs compete for the processors, as tests do on a busy CI machine. Doctests are not included,
//! because they have no binary that cargo keeps.

mod binaries;
mod runs;

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use xtask::failure::{self, Failure};

use self::binaries::TestBinary;
use self::runs::Plan;

#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Run tests many times and concurrently, to find those that fail by chance
    Stress(Options),
}

#[derive(clap::Args, Debug)]
struct Options {
    /// Run the tests whose names contain this text
    filter: String,

    /// Build and search only this crate, instead of the whole workspace
    #[arg(short, long, value_name = "CRATE")]
    package: Option<String>,

    /// How often each test runs
    #[arg(long, value_name = "N", default_value = "300")]
    runs: NonZeroUsize,

    /// How many runs are in progress at a time
    #[arg(short, long, value_name = "N", default_value = "12")]
    jobs: NonZeroUsize,

    /// Kill a run after this time, and count it as failed
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u32,
}

fn main() -> ExitCode {
    let Task::Stress(options) = Task::parse();
    let binaries = binaries::build(options.package.as_deref());
    failure::exit_code(binaries.and_then(|binaries| stress(&binaries, &options)))
}

/// Repeats the matching tests of one binary after another, also after a failure.
fn stress(binaries: &[TestBinary], options: &Options) -> Result<(), Failure> {
    let Options { filter, .. } = options;
    let plan = Plan {
        runs: options.runs.get(),
        jobs: options.jobs.get(),
        timeout: Duration::from_secs(options.timeout.into()),
    };

    let mut total = 0;
    let mut failed = 0;
    for binary in binaries {
        let tests = binary.matching_tests(filter)?;
        if tests.is_empty() {
            continue;
        }

        println!("\n=== {}\n{}", binary.name, tests.join("\n"));
        let failures = plan.repeat(|| binary.command(filter))?;
        print!("{failures}");
        println!("{}: {} of {} runs failed", binary.name, failures.runs, plan.runs);

        total += plan.runs;
        failed += failures.runs;
    }

    if total == 0 {
        return Err(Failure::new(format!("no test that runs has {filter:?} in its name")));
    }
    if failed > 0 {
        return Err(Failure::new(format!("{failed} of {total} runs failed: see above")));
    }
    println!("all {total} runs passed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{env, fs, process};

    use super::*;

    /// Stresses tests of this very binary, which runs in `directory`.
    fn stress_self(directory: &Path, arguments: &str) -> Result<(), Failure> {
        let binary = TestBinary {
            name: "this".into(),
            path: env::current_exe().expect("this binary has a path"),
            directory: directory.into(),
            programs: None,
        };

        let words = ["xtask", "stress"].into_iter().chain(arguments.split(' '));
        let Task::Stress(options) = Task::parse_from(words);
        stress(&[binary], &options)
    }

    /// Takes a ticket from the working directory, and fails if it gets one. Only the tests below
    /// put any there.
    #[test]
    fn ticket_holder() {
        let take = |ticket| fs::remove_file(format!("ticket-{ticket}")).is_ok();
        assert!(!(0..3).any(take), "process {} has a ticket", process::id());
    }

    #[test]
    fn every_failed_run_is_counted_and_none_is_retried() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        for ticket in 0..3 {
            fs::write(directory.path().join(format!("ticket-{ticket}")), "").expect("a file");
        }

        let result = stress_self(directory.path(), "ticket_holder --runs 20");
        assert_eq!(result, Err(Failure::new("3 of 20 runs failed: see above")));
        assert_eq!(stress_self(directory.path(), "ticket_holder --runs 20"), Ok(()));
    }

    #[test]
    fn a_filter_that_matches_no_test_fails() {
        let failure = Failure::new(r#"no test that runs has "no_such_name" in its name"#);
        assert_eq!(stress_self(Path::new("."), "no_such_name"), Err(failure));
    }
}
