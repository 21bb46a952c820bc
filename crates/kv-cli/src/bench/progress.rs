//! Shows the progress of a run on the terminal.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::bench::pace::RunLength;
use crate::bench::plan::Plan;
use crate::output::Format;

/// Interval between checks for the end of the run, and number of checks between two updates of the
/// progress line.
const PAUSE_MILLIS: u64 = 20;
const PAUSES_PER_LINE: u64 = 25;

/// Results of all threads so far.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    done: AtomicU64,
    failed: AtomicU64,
    /// Number of connections that are currently lost.
    lost: AtomicU64,
}

impl Counter {
    pub(crate) fn done(&self, times: u64) {
        self.done.fetch_add(times, Ordering::Relaxed);
    }

    pub(crate) fn failed(&self, times: u64) {
        self.failed.fetch_add(times, Ordering::Relaxed);
    }

    pub(crate) fn lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts its replacement.
    pub(crate) fn found(&self) {
        self.lost.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A progress line on standard error, which is overwritten in place. It is shown only on a terminal
/// and with text output.
pub(crate) struct Progress<'a> {
    counter: &'a Counter,
    length: RunLength,
    began: Instant,
    is_shown: bool,
    pauses: AtomicU64,
    /// Number of requests at the last update.
    shown_done: AtomicU64,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(plan: &Plan, counter: &'a Counter, format: Format) -> Self {
        Self {
            counter,
            length: plan.length,
            began: Instant::now(),
            is_shown: format != Format::Json && io::stderr().is_terminal(),
            pauses: AtomicU64::new(0),
            shown_done: AtomicU64::new(0),
        }
    }

    /// Updates the line if it is due, and waits for a moment.
    pub(crate) fn show_and_wait(&self) {
        thread::sleep(Duration::from_millis(PAUSE_MILLIS));
        let pauses = self.pauses.fetch_add(1, Ordering::Relaxed) + 1;
        if self.is_shown && pauses.is_multiple_of(PAUSES_PER_LINE) {
            let done = self.counter.done.load(Ordering::Relaxed);
            let before = self.shown_done.swap(done, Ordering::Relaxed);
            let per_second = (done - before) * 1000 / (PAUSE_MILLIS * PAUSES_PER_LINE);
            let failed = self.counter.failed.load(Ordering::Relaxed);
            let of = match self.length {
                RunLength::Total(total) => format!(" of {total}"),
                RunLength::For(duration) => format!(" in {} of {duration:?}", self.seconds()),
            };
            let lost = match self.counter.lost.load(Ordering::Relaxed) {
                0 => String::new(),
                lost => format!(", {lost} connections waiting for a leader"),
            };
            write(&format!("{done} done{of}, {per_second} per second, {failed} errors{lost}"));
        }
    }

    pub(crate) fn clear(&self) {
        if self.is_shown {
            write("");
        }
    }

    fn seconds(&self) -> String {
        format!("{} s", self.began.elapsed().as_secs())
    }
}

/// Overwrites the line. The progress line is optional, so errors are ignored.
fn write(line: &str) {
    let mut terminal = io::stderr().lock();
    let _ = write!(terminal, "\r\x1b[2K{line}").and_then(|()| terminal.flush());
}
