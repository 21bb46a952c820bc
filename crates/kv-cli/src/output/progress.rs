//! [`ProgressBar`]: the content of the progress line for the commands that transfer data.

use std::time::{Duration, Instant};

use platform::ProgressLine;

use crate::output::size;

/// The minimum interval between two updates of the bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// The number of `=` in a full bar.
const BAR_WIDTH: u8 = 30;

/// The progress of a transfer: `[=====>      ]  42%  12.3 MiB  40.1 MiB/s`.
pub(crate) struct ProgressBar {
    /// `None` if the bar is hidden.
    line: Option<ProgressLine>,
    began: Instant,
    drawn_at: Option<Instant>,
}

impl ProgressBar {
    /// Returns a bar that is visible if standard error is a terminal.
    pub(crate) fn on_terminal() -> Self {
        Self { line: ProgressLine::on_terminal(), began: Instant::now(), drawn_at: None }
    }

    pub(crate) fn hidden() -> Self {
        Self { line: None, began: Instant::now(), drawn_at: None }
    }

    /// Reports that `size_bytes` have been transferred. `done` and `total` can have any one unit.
    pub(crate) fn show(&mut self, size_bytes: u64, done: u64, total: u64) {
        let Some(line) = &mut self.line else { return };

        if self.drawn_at.is_none_or(|drawn_at| drawn_at.elapsed() >= REDRAW_INTERVAL) {
            self.drawn_at = Some(Instant::now());
            line.draw(bar_text(size_bytes, done, total, self.began.elapsed()));
        }
    }
}

fn bar_text(size_bytes: u64, done: u64, total: u64, elapsed: Duration) -> String {
    let done = u128::from(done.min(total));
    let total = u128::from(total.max(1));
    let percent = done * 100 / total;

    let filled = usize::try_from(done * u128::from(BAR_WIDTH) / total).unwrap_or_default();
    let bar = format!("{}>", "=".repeat(filled));
    let width = usize::from(BAR_WIDTH) + 1;

    let bytes_per_second = u128::from(size_bytes) * 1000 / elapsed.as_millis().max(1);
    let rate = size(u64::try_from(bytes_per_second).unwrap_or(u64::MAX));

    format!("[{bar:<width$}] {percent:>3}%  {}  {rate}/s", size(size_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_fills_from_left_to_right_and_always_has_one_length() {
        let second = Duration::from_secs(1);
        let lines = [(0, 0), (0, 9), (5, 10), (10, 10), (11, 10), (u64::MAX, u64::MAX)]
            .map(|(done, total)| bar_text(1 << 20, done, total, second));

        assert!(lines.iter().all(|line| line.find(']') == Some(32)), "{lines:?}");
        assert!(lines[1].contains("  0%") && lines[2].contains(" 50%"), "{lines:?}");
        assert!(lines[3].starts_with("[==============================>] 100%  1.0 MiB  1.0 MiB/s"));
    }
}
