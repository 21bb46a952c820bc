//! Runs commands concurrently without mixing their output, and reports what each of them did.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::failure::Failure;

/// A test or a step that lacks a prerequisite prints a line that starts with this, and succeeds.
const SKIPPED: &str = "skipped: ";

/// The summary has one row for all jobs that succeed more quickly than this.
const NEGLIGIBLE: Duration = Duration::from_secs(2);

/// A concurrent job that takes longer than this shows its output as it appears. If it hangs, the
/// log then names it and its last test.
const SUSPICIOUS: Duration = Duration::from_mins(10);

/// The last lines of a failed job are repeated above the summary, since a long log is often cut.
const REPEATED_LINES: usize = 50;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Job {
    pub(super) name: String,
    pub(super) command: Command,
}

/// Jobs that start in order, up to `width` at a time.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) jobs: Vec<Job>,
    pub(super) width: usize,
}

#[derive(Debug)]
struct Outcome {
    name: String,
    time: Duration,
    has_passed: bool,
    /// Its lines that start with [`SKIPPED`].
    skipped: Vec<String>,
    /// Its last [`REPEATED_LINES`].
    tail: String,
}

/// The outcomes of all jobs of a run.
#[derive(Debug)]
pub(super) struct Report {
    start: Instant,
    outcomes: Vec<Outcome>,
}

impl Report {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), outcomes: Vec::new() }
    }

    /// Runs a job, and shows its output as it appears. Returns whether the job passed.
    pub(super) fn run(&mut self, job: Job) -> bool {
        let outcome = job.run(Duration::ZERO);
        let has_passed = outcome.has_passed;
        self.outcomes.push(outcome);
        has_passed
    }

    /// Runs all queues concurrently. The output of a job appears when the job has finished.
    pub(super) fn run_concurrently(&mut self, queues: Vec<Queue>) {
        let queues: Vec<_> =
            queues.into_iter().map(|it| (it.width, Mutex::new(it.jobs.into_iter()))).collect();
        let outcomes = Mutex::new(&mut self.outcomes);
        let work = |jobs: &Mutex<std::vec::IntoIter<Job>>| {
            let next = || jobs.lock().unwrap_or_else(PoisonError::into_inner).next();
            while let Some(job) = next() {
                let outcome = job.run(SUSPICIOUS);
                outcomes.lock().unwrap_or_else(PoisonError::into_inner).push(outcome);
            }
        };
        thread::scope(|scope| {
            for (width, jobs) in &queues {
                for _ in 0..*width {
                    scope.spawn(|| work(jobs));
                }
            }
        });
    }

    /// Prints how each failed job ended, the duration of each job, and everything that was skipped.
    ///
    /// # Errors
    ///
    /// If a job has failed, or if something was skipped although `may_skip` is false.
    pub(super) fn finish(self, may_skip: bool) -> Result<(), Failure> {
        println!("\n{}", self.summary(self.start.elapsed()));
        let failed = self.outcomes.iter().filter(|it| !it.has_passed);
        let failed: Vec<_> = failed.map(|it| it.name.as_str()).collect();
        let skipped = self.outcomes.iter().map(|it| it.skipped.len()).sum::<usize>();
        let mut problems = Vec::new();
        if !failed.is_empty() {
            problems.push(format!("failed: {}", failed.join(", ")));
        }
        if skipped > 0 && !may_skip {
            problems.push(format!("CI must skip nothing, but skipped {skipped}"));
        }
        if !problems.is_empty() {
            return Err(Failure::new(problems.join("; ")));
        }
        match skipped {
            0 => println!("everything passed"),
            _ => println!("nothing failed, but {skipped} skipped: see the list above"),
        }
        Ok(())
    }

    fn summary(&self, elapsed: Duration) -> String {
        let mut text = String::new();
        for Outcome { name, tail, .. } in self.outcomes.iter().filter(|it| !it.has_passed) {
            let _ = writeln!(text, "=== the end of {name}, which failed\n{tail}\n");
        }
        let mut row = |name: &str, time: Duration, mark: &str| {
            let _ = writeln!(text, "{name:<36} {:>6.1} s{mark}", time.as_secs_f64());
        };
        let (brief, others): (Vec<_>, Vec<_>) =
            self.outcomes.iter().partition(|it| it.has_passed && it.time < NEGLIGIBLE);
        for outcome in others {
            row(&outcome.name, outcome.time, if outcome.has_passed { "" } else { "  FAILED" });
        }
        if !brief.is_empty() {
            row(&format!("{} brief ones", brief.len()), brief.iter().map(|it| it.time).sum(), "");
        }
        row("elapsed", elapsed, "");
        for line in self.outcomes.iter().flat_map(|it| &it.skipped) {
            let _ = writeln!(text, "{line}");
        }
        text
    }
}

impl Job {
    /// Runs the command, and holds its output back until it exits or `delay` has passed.
    fn run(mut self, delay: Duration) -> Outcome {
        let start = Instant::now();
        let (has_passed, output) = self.follow(start + delay).unwrap_or_else(|error| {
            let output = format!("\n=== {}\ncannot run {:?}: {error}", self.name, self.command);
            println!("{output}");
            (false, output.into_bytes())
        });
        let output = String::from_utf8_lossy(&output);
        let skipped = output.lines().filter(|it| it.starts_with(SKIPPED)).map(str::to_owned);
        let lines: Vec<_> = output.lines().collect();
        let tail = lines[lines.len().saturating_sub(REPEATED_LINES)..].join("\n");
        let (time, skipped) = (start.elapsed(), skipped.collect());
        Outcome { name: self.name, time, has_passed, skipped, tail }
    }

    /// Returns whether the process has succeeded, and its output.
    fn follow(&mut self, shown_from: Instant) -> io::Result<(bool, Vec<u8>)> {
        // Not a pipe: a process that a failed test leaves behind would keep that open for ever.
        let (file, path) = tempfile::Builder::new().append(true).tempfile()?.into_parts();
        let mut reader = File::open(path)?;
        let command = self.command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let mut process = command.spawn()?;
        let mut output = format!("\n=== {}\n", self.name).into_bytes();
        let mut shown = 0;
        loop {
            // Before the read, so that the last read has everything.
            let status = process.try_wait()?;
            reader.read_to_end(&mut output)?;
            // A process that a signal ends cannot say so itself.
            if let Some(status) = status.filter(|status| status.code().is_none()) {
                writeln!(output, "\n{status}")?;
            }
            if status.is_some() || Instant::now() >= shown_from {
                print!("{}", String::from_utf8_lossy(&output[shown..]));
                shown = output.len();
            }
            match status {
                Some(status) => return Ok((status.success(), output)),
                None => thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str, script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Job { name: name.into(), command }
    }

    fn report(jobs: Vec<Job>) -> Report {
        let mut report = Report::new();
        report.run_concurrently(vec![Queue { jobs, width: 1 }]);
        report
    }

    #[test]
    fn every_job_runs_and_every_kind_of_failure_is_named() {
        let missing = Job { name: "missing".into(), command: Command::new("no-such-program") };
        let jobs = vec![job("code", "exit 3"), job("fine", ""), job("signal", "kill $$"), missing];
        assert_eq!(report(jobs).finish(true), Err(Failure::new("failed: code, signal, missing")));
        assert_eq!(report(vec![job("fine", "")]).finish(false), Ok(()));
    }

    #[test]
    fn the_summary_repeats_the_end_of_a_failed_job_only() {
        let jobs = vec![job("long", "seq 1000; exit 1"), job("fine", "echo quiet")];
        let summary = report(jobs).summary(Duration::ZERO);
        assert!(summary.starts_with("=== the end of long, which failed\n951\n"), "{summary}");
        assert!(summary.contains("\n1000\n") && !summary.contains("quiet"), "{summary}");
    }

    #[test]
    fn a_skip_is_listed_last_and_fails_only_in_ci() {
        let script = "echo 'not skipped: a'; echo 'skipped: b needs strace' >&2";
        let skipping = || report(vec![job("skips", script), job("fine", "")]);
        let summary = skipping().summary(Duration::from_secs(90));
        assert!(summary.ends_with("90.0 s\nskipped: b needs strace\n"), "{summary}");
        assert_eq!(skipping().finish(true), Ok(()));
        assert_eq!(
            skipping().finish(false),
            Err(Failure::new("CI must skip nothing, but skipped 1"))
        );
    }

    #[test]
    fn jobs_run_concurrently_within_a_queue_and_across_queues() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        // Each job succeeds only if it sees the files of all three.
        let meet = |name| {
            let wait = "[ -e a -a -e b -a -e c ] && exit; sleep 0.1";
            let mut job =
                job(name, &format!(">{name}; for _ in $(seq 600); do {wait}; done; false"));
            job.command.current_dir(&folder);
            job
        };
        let mut report = Report::new();
        report.run_concurrently(vec![
            Queue { jobs: vec![meet("a"), meet("b")], width: 2 },
            Queue { jobs: vec![meet("c")], width: 1 },
        ]);
        assert_eq!(report.outcomes.len(), 3);
        assert_eq!(report.finish(false), Ok(()));
    }
}
