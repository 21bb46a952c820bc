//! [`ProgressLine`]: the line of a terminal on which a long command shows its progress.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

/// The control sequence that erases from the cursor to the end of the line.
const ERASE_TO_END: &str = "\x1b[K";

/// A line on standard error that is overwritten in place, and erased on drop.
///
/// The caller decides what the line says and when it changes. Progress is optional, so write errors
/// are ignored.
#[derive(Debug)]
pub struct ProgressLine {
    is_drawn: bool,
}

impl ProgressLine {
    /// Returns `None` if standard error is not a terminal.
    pub fn on_terminal() -> Option<Self> {
        io::stderr().is_terminal().then(|| Self { is_drawn: false })
    }

    /// Replaces the text of the line, and leaves the cursor after the text.
    pub fn draw(&mut self, text: impl Display) {
        self.is_drawn = true;
        let _ = write!(io::stderr(), "\r{text}{ERASE_TO_END}");
    }

    /// Like [`draw`](Self::draw), but leaves the cursor in the first column, so that a warning from
    /// another thread overwrites the text.
    pub fn draw_and_rewind(&mut self, text: impl Display) {
        self.is_drawn = true;
        let _ = write!(io::stderr(), "\r{text}{ERASE_TO_END}\r");
    }

    /// Removes the text from the screen until the line is drawn again.
    pub fn erase(&mut self) {
        if self.is_drawn {
            self.is_drawn = false;
            let _ = write!(io::stderr(), "\r{ERASE_TO_END}");
        }
    }

    /// Leaves the last text on the screen, and moves the cursor to the next line.
    pub fn keep(mut self) {
        self.is_drawn = false;
        let _ = writeln!(io::stderr());
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.erase();
    }
}
