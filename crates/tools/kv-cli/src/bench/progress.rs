//! Shows the progress of a run on the terminal.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use crate::bench::plan::Plan;
use crate::bench::schedule::RunLength;
use crate::output::Format;
use crate::output::progress::status_line;

/// The interval between checks for the end of the run.
const PAUSE_MILLIS: u64 = 20;

/// The number of those checks between two updates of the progress line.
const PAUSES_PER_LINE: u64 = 25;

/// Results of all threads so far.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    done: AtomicU64,
    failed: AtomicU64,
    /// Number of connections that are currently lost.
    lost: AtomicU64,
}

impl Counters {
    pub(crate) fn add_done(&self, times: u64) {
        self.done.fetch_add(times, Ordering::Relaxed);
    }

    pub(crate) fn add_failed(&self, times: u64) {
        self.failed.fetch_add(times, Ordering::Relaxed);
    }

    pub(crate) fn connection_lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn connection_replaced(&self) {
        self.lost.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Shows the [`Counters`] in a progress line.
pub(crate) struct Progress<'a> {
    counters: &'a Counters,
    length: RunLength,
    began: Instant,
    /// Hidden without a terminal, and with JSON output.
    line: ProgressBar,
    pauses: u64,
    /// The number of successful requests at the last update.
    shown_done: u64,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(plan: &Plan, counters: &'a Counters, format: Format) -> Self {
        Self {
            counters,
            length: plan.length,
            began: Instant::now(),
            line: if format == Format::Json { ProgressBar::hidden() } else { status_line() },
            pauses: 0,
            shown_done: 0,
        }
    }

    /// Waits for a moment, and then updates the line if that is due.
    pub(crate) fn wait_and_show(&mut self) {
        thread::sleep(Duration::from_millis(PAUSE_MILLIS));
        self.pauses += 1;
        if !self.pauses.is_multiple_of(PAUSES_PER_LINE) {
            return;
        }

        let done = self.counters.done.load(Ordering::Relaxed);
        let per_second = (done - self.shown_done) * 1000 / (PAUSE_MILLIS * PAUSES_PER_LINE);
        self.shown_done = done;

        let failed = self.counters.failed.load(Ordering::Relaxed);
        let goal = match self.length {
            RunLength::Total(total) => format!("of {total}"),
            RunLength::For(duration) => {
                format!("in {} s of {duration:?}", self.began.elapsed().as_secs())
            }
        };
        let lost = match self.counters.lost.load(Ordering::Relaxed) {
            0 => String::new(),
            lost => format!(", {lost} connections waiting for a leader"),
        };
        let text = format!("{done} done {goal}, {per_second} per second, {failed} errors{lost}");
        self.line.set_message(text);
    }

    pub(crate) fn clear(&self) {
        self.line.finish_and_clear();
    }
}
