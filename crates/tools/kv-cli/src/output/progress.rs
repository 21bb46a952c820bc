//! Progress on standard error: a [`ProgressBar`] for transfers, and a [`status_line`] for the rest.
//!
//! Both are visible only on a terminal, and are erased when they are dropped.

use indicatif::{ProgressDrawTarget, ProgressStyle};

use crate::output::size;

const REDRAWS_PER_SECOND: u8 = 5;

/// Returns a line that shows its message, and nothing else.
pub(crate) fn status_line() -> indicatif::ProgressBar {
    with_template("{wide_msg}")
}

fn with_template(template: &str) -> indicatif::ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the templates are constants");
    let target = ProgressDrawTarget::stderr_with_hz(REDRAWS_PER_SECOND);
    indicatif::ProgressBar::with_draw_target(None, target).with_style(style.progress_chars("=> "))
}

/// The progress of a transfer: `[=====>      ]  42%  12.3 MiB  40.1 MiB/s`.
pub(crate) struct ProgressBar(indicatif::ProgressBar);

impl ProgressBar {
    /// Returns a bar that is visible if standard error is a terminal.
    pub(crate) fn on_terminal() -> Self {
        Self(with_template("[{bar:31}] {percent:>3}%  {wide_msg}"))
    }

    pub(crate) fn hidden() -> Self {
        Self(indicatif::ProgressBar::hidden())
    }

    /// Reports that `size_bytes` have been transferred. `done` and `total` can have any one unit.
    pub(crate) fn show(&mut self, size_bytes: u64, done: u64, total: u64) {
        if self.0.is_hidden() {
            return;
        }

        // The library's rate would be in the unit of `done`.
        let bytes_per_second = u128::from(size_bytes) * 1000 / self.0.elapsed().as_millis().max(1);
        let rate = size(u64::try_from(bytes_per_second).unwrap_or(u64::MAX));

        self.0.update(|state| {
            state.set_len(total.max(1));
            state.set_pos(done);
        });
        self.0.set_message(format!("{}  {rate}/s", size(size_bytes)));
    }
}
