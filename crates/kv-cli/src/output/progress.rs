//! The progress line of commands that take long.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::output::size;

/// Interval between updates of the progress line.
const SHOW_INTERVAL: Duration = Duration::from_millis(200);

/// A progress line on standard error, which is overwritten in place and removed at the end.
pub(crate) struct Progress {
    is_shown: bool,
    began: Instant,
    shown: Option<Instant>,
}

impl Progress {
    pub(crate) fn new(is_shown: bool) -> Self {
        Self { is_shown, began: Instant::now(), shown: None }
    }

    pub(crate) fn show(&mut self, size_bytes: u64, done: u64, total: u64) {
        let is_due = self.shown.is_none_or(|shown| shown.elapsed() >= SHOW_INTERVAL);
        if !self.is_shown || !is_due {
            return;
        }
        self.shown = Some(Instant::now());
        let line = line(size_bytes, done, total, self.began.elapsed());
        // The progress line is optional, so errors are ignored.
        let _ = write!(io::stderr(), "\r{line}\x1b[K");
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

const BAR_WIDTH: u8 = 30;

/// `[=====>      ]  42%  12.3 MiB  40.1 MiB/s`
fn line(size_bytes: u64, done: u64, total: u64, took: Duration) -> String {
    let part = |of: u64| u128::from(done.min(total)) * u128::from(of) / u128::from(total.max(1));
    let filled = usize::try_from(part(u64::from(BAR_WIDTH))).unwrap_or_default();
    let bar = format!("{}>", "=".repeat(filled));
    let per_second = u128::from(size_bytes) * 1000 / took.as_millis().max(1);
    let rate = size(u64::try_from(per_second).unwrap_or(u64::MAX));
    format!(
        "[{bar:<width$}] {:>3}%  {}  {rate}/s",
        part(100),
        size(size_bytes),
        width = usize::from(BAR_WIDTH) + 1
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_fills_from_left_to_right_and_always_has_one_length() {
        let second = Duration::from_secs(1);
        let lines = [(0, 0), (0, 9), (5, 10), (10, 10), (11, 10), (u64::MAX, u64::MAX)]
            .map(|(done, total)| line(1 << 20, done, total, second));
        assert!(lines.iter().all(|line| line.find(']') == Some(32)), "{lines:?}");
        assert!(lines[1].contains("  0%") && lines[2].contains(" 50%"), "{lines:?}");
        assert!(lines[3].starts_with("[==============================>] 100%  1.0 MiB  1.0 MiB/s"));
    }
}
