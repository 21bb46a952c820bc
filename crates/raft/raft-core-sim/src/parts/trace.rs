//! [`Trace`]: a human-readable record of a run.

use std::collections::VecDeque;

use raft_core::Time;

/// More lines than this are forgotten, oldest first.
const MAX_LINES: usize = 200_000;

/// The trace of a run. A disabled trace records nothing and costs nothing.
#[derive(Debug, Default)]
pub struct Trace {
    lines: Option<VecDeque<String>>,
}

impl Trace {
    /// Creates a trace, which records lines only if it is enabled.
    pub fn new(is_wanted: bool) -> Self {
        Self { lines: is_wanted.then(VecDeque::new) }
    }

    /// Adds a line.
    pub fn note(&mut self, now: Time, line: impl FnOnce() -> String) {
        let Some(lines) = &mut self.lines else { return };
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }

        let micros = now.as_nanos() / 1000;
        lines.push_back(format!("{:>4}.{:06} {}", micros / 1_000_000, micros % 1_000_000, line()));
    }

    /// Returns the lines.
    pub fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default().into()
    }
}
