//! Reads commands from standard input, one per line.

use std::io::{self, BufRead, Write};

use log::warn;

use crate::args::commands::{self, Action, Parsed};
use crate::failure::Failure;
use crate::input::Input;
use crate::input::lines::{BYTE_ORDER_MARK, Lines};
use crate::input::words;
use crate::interrupt;
use crate::shell::session::Session;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Continue. Contains the exit code of the command.
    Go(u8),
    /// Leave the prompt or stop the script.
    Quit,
}

/// Runs every line of `input`, also after a failure. Returns the highest exit code of all, so that
/// a missing key does not hide a write with an unknown outcome.
pub(crate) fn run(session: &mut Session, input: impl BufRead) -> u8 {
    let mut highest = 0;
    let mut is_text = true;
    for (number, line) in (1..).zip(Lines::new(input)) {
        if is_text && line.as_ref().is_ok_and(|line| str::from_utf8(line).is_err()) {
            is_text = false;
            warn!(
                "line {number} is not valid UTF-8 and is used byte for byte: if it is meant to be \
                 text, save the script as UTF-8"
            );
        }
        match line.and_then(|line| carry_out(session, &line)) {
            Ok(Next::Go(code)) => highest = highest.max(code),
            Ok(Next::Quit) => break,
            Err(failure) => highest = highest.max(failure.report_line(number)),
        }
        if interrupt::is_pending() {
            break;
        }
    }
    highest
}

/// Runs one line of the prompt, and reports a failure on standard error.
pub(crate) fn line(session: &mut Session, line: &str) -> Next {
    carry_out(session, line.as_bytes()).unwrap_or_else(|failure| Next::Go(failure.report()))
}

fn carry_out(session: &mut Session, line: &[u8]) -> Result<Next, Failure> {
    // Trims only the start: a space at the end may be escaped.
    let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii_start();
    if line.is_empty() || line.starts_with(b"#") {
        words::expect_one_line(line).map_err(Failure::Usage)?;
        return Ok(Next::Go(0));
    }
    match words::split(line).map_err(Failure::Usage).and_then(commands::parse)? {
        Parsed::Action(Action::Quit, _) => Ok(Next::Quit),
        Parsed::Action(action, overrides) => {
            session.run_with(overrides, action, Input::Taken).map(Next::Go)
        }
        Parsed::Help(help) => {
            writeln!(io::stdout(), "{}", help.trim_end()).map_err(Failure::Output)?;
            Ok(Next::Go(0))
        }
    }
}
