//! [`Progress`] of long work: a line that is overwritten on a terminal, and log lines elsewhere.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use log::info;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Progress {
    what: String,
    is_on_terminal: bool,
    is_shown: bool,
    shown_at: Instant,
}

impl Progress {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        let mut progress = Self::logged(what);
        progress.is_on_terminal = io::stderr().is_terminal();
        progress
    }

    /// For work during which other threads write to the log.
    pub(crate) fn logged(what: impl Into<String>) -> Self {
        Self { what: what.into(), is_on_terminal: false, is_shown: false, shown_at: Instant::now() }
    }

    pub(crate) fn show(&mut self, done: u64, total: u64) {
        let percent = u128::from(done.min(total)) * 100 / u128::from(total.max(1));
        self.show_text(|| format!("{percent} %"));
    }

    pub(crate) fn show_text(&mut self, text: impl FnOnce() -> String) {
        let interval = if self.is_on_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        if self.shown_at.elapsed() < interval {
            return;
        }
        self.shown_at = Instant::now();
        if self.is_on_terminal {
            self.is_shown = true;
            let _ = write!(io::stderr(), "\r{}: {}\x1b[K", self.what, text());
        } else {
            info!("{}: {}", self.what, text());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}
