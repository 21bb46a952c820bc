//! Runs a command many times, and collects its failures.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::panic;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;
use xtask::failure::{Context, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) runs: usize,
    /// The number of concurrent runs.
    pub(crate) jobs: usize,
    /// The time limit of one run.
    pub(crate) timeout: Duration,
}

impl Plan {
    /// Runs the command as planned. Prints the output of a failure immediately, unless an earlier
    /// one had the same culprits.
    pub(crate) fn repeat(self, command: impl Fn() -> Command + Sync) -> Result<Failures, Failure> {
        let started = AtomicUsize::new(0);
        let failures = Mutex::new(Failures::default());

        let work = || -> io::Result<()> {
            while started.fetch_add(1, Relaxed) < self.runs {
                let Some(failed) = run(command(), self.timeout)? else { continue };
                let mut failures = failures.lock().unwrap_or_else(PoisonError::into_inner);
                if failures.add(&failed) {
                    println!("\n--- a run failed ({})\n{}", failed.ending, failed.output);
                }
            }
            Ok(())
        };

        let result = thread::scope(|scope| {
            let workers: Vec<_> =
                (0..self.jobs.min(self.runs)).map(|_| scope.spawn(work)).collect();
            let mut results = workers.into_iter().map(ScopedJoinHandle::join);
            results.try_for_each(|result| result.unwrap_or_else(|it| panic::resume_unwind(it)))
        });
        result.context(|| format!("cannot run {}", command().get_program().display()))?;
        Ok(failures.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

#[derive(Debug)]
struct FailedRun {
    /// The exit status, or the timeout.
    ending: String,
    output: String,
}

impl FailedRun {
    /// Returns the names of the failed tests. After a crash or a timeout there may be none, and the
    /// ending takes their place.
    fn culprits(&self) -> Vec<&str> {
        // The harness lists them last, indented, under its second heading of this name.
        let list = self.output.rsplit_once("\nfailures:\n").map_or("", |(_, list)| list);
        let names: Vec<_> = list.lines().map_while(|line| line.strip_prefix("    ")).collect();
        if names.is_empty() { vec![&self.ending] } else { names }
    }
}

/// Runs the command once. Returns `None` if it has succeeded.
fn run(mut command: Command, timeout: Duration) -> io::Result<Option<FailedRun>> {
    // Not a pipe: a process that a failed test leaves behind would keep that open for ever.
    let file = NamedTempFile::new()?;
    let mut reader = file.reopen()?;
    let file = file.into_file();

    let mut process = command.stdout(file.try_clone()?).stderr(file).spawn()?;
    let deadline = Instant::now() + timeout;
    let ending = loop {
        match process.try_wait()? {
            Some(status) if status.success() => return Ok(None),
            Some(status) => break status.to_string(),
            None if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            None => {
                process.kill()?;
                process.wait()?;
                break format!("killed after {} s", timeout.as_secs());
            }
        }
    };

    let mut output = Vec::new();
    reader.read_to_end(&mut output)?;
    Ok(Some(FailedRun { ending, output: String::from_utf8_lossy(&output).into_owned() }))
}

#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The number of failed runs.
    pub(crate) runs: usize,
    by_culprit: BTreeMap<String, usize>,
}

impl Failures {
    /// Counts a run, and returns whether it has a new culprit.
    fn add(&mut self, failed: &FailedRun) -> bool {
        let known = self.by_culprit.len();

        self.runs += 1;
        for culprit in failed.culprits() {
            *self.by_culprit.entry(culprit.into()).or_default() += 1;
        }
        self.by_culprit.len() > known
    }
}

impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.by_culprit.iter().try_for_each(|(culprit, runs)| writeln!(f, "{runs:>6}  {culprit}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: Plan = Plan { runs: 3, jobs: 3, timeout: Duration::from_mins(10) };

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn runs_are_concurrent() {
        let directory = tempfile::tempdir().expect("a temporary directory");

        // Each run succeeds only if it sees the files of all three.
        let meet = || {
            let wait = "[ $(ls | wc -l) -eq 3 ] && exit; sleep 0.1";
            let mut command = shell(&format!(">$$; for _ in $(seq 600); do {wait}; done; false"));
            command.current_dir(&directory);
            command
        };
        assert_eq!(PLAN.repeat(meet).map(|failures| failures.runs), Ok(0));
    }

    #[test]
    fn failures_are_counted_by_test_and_each_test_is_shown_once() {
        let failing = |names: &str| {
            let output =
                format!("\\nfailures:\\n\\n    its output\\n\\nfailures:\\n{names}\\nresult");
            let script = format!("printf '{output}'; echo ' and more' >&2; exit 101");
            run(shell(&script), PLAN.timeout).expect("sh runs").expect("it fails")
        };
        assert!(failing("").output.ends_with("result and more\n"));

        let mut failures = Failures::default();
        assert!(failures.add(&failing("    a\\n")));
        assert!(!failures.add(&failing("    a\\n")));
        assert!(failures.add(&failing("    a\\n    b\\n")));
        assert_eq!(failures.to_string(), "     3  a\n     1  b\n");
    }

    #[test]
    fn a_run_that_hangs_or_crashes_has_failed() {
        let impatient = Plan { timeout: Duration::ZERO, ..PLAN };
        let failures = impatient.repeat(|| shell("exec sleep 600")).expect("sh runs");
        assert_eq!(failures.to_string(), "     3  killed after 0 s\n");

        let failures = PLAN.repeat(|| shell("kill $$")).expect("sh runs");
        assert_eq!(failures.to_string(), "     3  signal: 15 (SIGTERM)\n");
    }
}
