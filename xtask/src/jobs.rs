//! Runs commands concurrently without mixing their output, and reports what each of them did.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::{self, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{env, thread};

use xtask::failure::{Failure, NOT_RUN};

/// A concurrent job that takes longer than this shows its output as it appears. If it hangs, the
/// log then names it and its last test.
const MAX_OUTPUT_DELAY: Duration = Duration::from_mins(10);

/// The last lines of a failed job are repeated above the summary, since a long log is often cut.
const REPEATED_LINES: usize = 50;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct Job {
    name: String,
    command: Command,
}

/// Jobs that start in order, up to `width` at a time.
#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) jobs: Vec<Job>,
    pub(crate) width: usize,
}

#[derive(Debug)]
struct Outcome {
    name: String,
    time: Duration,
    has_passed: bool,
    /// The lines of the job's output that contain [`NOT_RUN`].
    not_run: Vec<String>,
    /// The [`excerpt`] of the job's output.
    tail: String,
}

/// The outcomes of all jobs of a run.
#[derive(Debug)]
pub(crate) struct JobOutcomes {
    start: Instant,
    outcomes: Vec<Outcome>,
}

impl JobOutcomes {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), outcomes: Vec::new() }
    }

    /// Runs a job, and shows its output as it appears. Returns whether the job passed.
    pub(crate) fn run(&mut self, job: Job) -> bool {
        let outcome = job.run(Duration::ZERO);
        let has_passed = outcome.has_passed;
        self.outcomes.push(outcome);
        has_passed
    }

    /// Runs all queues concurrently. The output of a job appears when the job has finished.
    pub(crate) fn run_concurrently(&mut self, queues: Vec<Queue>) {
        let queues: Vec<_> =
            queues.into_iter().map(|it| (it.width, Mutex::new(it.jobs.into_iter()))).collect();
        let outcomes = Mutex::new(&mut self.outcomes);

        // Each queue gets `width` threads, which take its jobs until none is left.
        let work = |jobs: &Mutex<std::vec::IntoIter<Job>>| {
            // The closure releases the lock before the job runs.
            let next = || jobs.lock().unwrap_or_else(PoisonError::into_inner).next();
            while let Some(job) = next() {
                let outcome = job.run(MAX_OUTPUT_DELAY);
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

    /// Prints the end of each failed job, the duration of each job, and what could not be run.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        println!("\n{}", self.summary(self.start.elapsed()));

        let failed: Vec<_> = self.failed().map(|it| it.name.as_str()).collect();
        if !failed.is_empty() {
            return Err(Failure::new(format!("failed: {}", failed.join(", "))));
        }
        println!("everything passed");
        Ok(())
    }

    fn failed(&self) -> impl Iterator<Item = &Outcome> {
        self.outcomes.iter().filter(|it| !it.has_passed)
    }

    fn summary(&self, elapsed: Duration) -> String {
        let mut text = String::new();
        for Outcome { name, tail, .. } in self.failed() {
            let _ = writeln!(text, "=== the end of {name}, which failed\n{tail}\n");
        }

        for Outcome { name, time, has_passed, .. } in &self.outcomes {
            let mark = if *has_passed { "" } else { "  FAILED" };
            let _ = writeln!(text, "{name:<28} {:>6.1} s{mark}", time.as_secs_f64());
        }
        let _ = writeln!(text, "{:<28} {:>6.1} s", "elapsed", elapsed.as_secs_f64());

        for line in self.failed().flat_map(|it| &it.not_run) {
            let _ = writeln!(text, "{line}");
        }
        text
    }
}

impl Job {
    pub(crate) fn new(name: &str, command: Command) -> Self {
        Self { name: name.into(), command }
    }

    /// Runs the command, and holds its output back until it exits or `delay` has passed.
    fn run(mut self, delay: Duration) -> Outcome {
        let start = Instant::now();
        let (has_passed, output) = self.follow(start + delay).unwrap_or_else(|error| {
            let output = format!("\n=== {}\ncannot run {:?}: {error}", self.name, self.command);
            println!("{output}");
            (false, output.into_bytes())
        });

        let output = String::from_utf8_lossy(&output);
        let not_run = output.lines().filter(|it| it.contains(NOT_RUN)).map(str::to_owned).collect();
        let tail = excerpt(&output);
        Outcome { name: self.name, time: start.elapsed(), has_passed, not_run, tail }
    }

    /// Returns whether the process has succeeded, and its output.
    fn follow(&mut self, shown_from: Instant) -> io::Result<(bool, Vec<u8>)> {
        // Not a pipe: a process that a failed test leaves behind would keep that open for ever.
        let path = temporary_path();
        let file = File::options().append(true).create_new(true).open(&path)?;
        let mut reader = File::open(&path)?;
        fs::remove_file(path)?;

        let command = self.command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let mut process = command.spawn()?;

        let mut output = format!("\n=== {}\n", self.name).into_bytes();
        let mut shown = 0;
        loop {
            // The status is checked before the read, so that the last read has all output.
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

/// Returns the last lines of a job's output, followed by the earlier panics.
///
/// A failed system test prints the logs of its nodes after its panic, which is the actual cause.
fn excerpt(output: &str) -> String {
    let lines: Vec<_> = output.lines().collect();
    let tail_start = lines.len().saturating_sub(REPEATED_LINES);

    // A panic has its location on one line, and its message on the next.
    let panics = lines.windows(2).take(tail_start).filter(|pair| pair[0].contains(" panicked at "));

    let mut excerpt = lines[tail_start..].to_vec();
    excerpt.extend(panics.flatten().take(REPEATED_LINES));
    excerpt.join("\n")
}

fn temporary_path() -> PathBuf {
    env::temp_dir().join(format!("xtask-{:016x}", RandomState::new().hash_one(process::id())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str, script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Job { name: name.into(), command }
    }

    fn report(jobs: Vec<Job>) -> JobOutcomes {
        let mut report = JobOutcomes::new();
        report.run_concurrently(vec![Queue { jobs, width: 1 }]);
        report
    }

    #[test]
    fn every_job_runs_and_every_kind_of_failure_is_named() {
        let missing = Job { name: "missing".into(), command: Command::new("no-such-program") };
        let jobs = vec![job("code", "exit 3"), job("fine", ""), job("signal", "kill $$"), missing];
        assert_eq!(report(jobs).finish(), Err(Failure::new("failed: code, signal, missing")));
        assert_eq!(report(vec![job("fine", "")]).finish(), Ok(()));
    }

    #[test]
    fn the_summary_repeats_the_end_of_a_failed_job_only() {
        let jobs = vec![job("long", "seq 1000; exit 1"), job("fine", "echo quiet")];
        let summary = report(jobs).summary(Duration::ZERO);
        assert!(summary.starts_with("=== the end of long, which failed\n951\n"), "{summary}");
        assert!(summary.contains("\n1000\n") && !summary.contains("quiet"), "{summary}");
    }

    #[test]
    fn the_summary_repeats_a_panic_that_long_logs_follow() {
        let script = "echo 'thread panicked at a.rs:1:'; echo the cause; seq 1000; exit 1";
        let summary = report(vec![job("long", script)]).summary(Duration::ZERO);
        assert!(summary.contains("1000\nthread panicked at a.rs:1:\nthe cause\n"), "{summary}");
    }

    #[test]
    fn what_could_not_be_run_is_listed_last() {
        let script = "echo 'xtask: not run: b needs strace' >&2; seq 1000; exit 1";
        let report = report(vec![job("lacking", script), job("fine", "")]);
        let summary = report.summary(Duration::from_secs(90));
        assert!(summary.ends_with("90.0 s\nxtask: not run: b needs strace\n"), "{summary}");
    }

    #[test]
    fn jobs_run_concurrently_within_a_queue_and_across_queues() {
        let directory = temporary_path();
        fs::create_dir(&directory).expect("a temporary directory");

        // Each job succeeds only if it sees the files of all three.
        let meet = |name| {
            let wait = "[ -e a -a -e b -a -e c ] && exit; sleep 0.1";
            let mut job =
                job(name, &format!(">{name}; for _ in $(seq 600); do {wait}; done; false"));
            job.command.current_dir(&directory);
            job
        };
        let mut report = JobOutcomes::new();
        report.run_concurrently(vec![
            Queue { jobs: vec![meet("a"), meet("b")], width: 2 },
            Queue { jobs: vec![meet("c")], width: 1 },
        ]);
        fs::remove_dir_all(&directory).expect("it can be removed");

        assert_eq!(report.outcomes.len(), 3);
        assert_eq!(report.finish(), Ok(()));
    }
}
