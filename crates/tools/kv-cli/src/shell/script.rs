//! Reads commands from standard input, one per line unless a quoted value spans several.

use std::io::{self, BufRead, Write};

use log::warn;

use crate::args::commands::Action;
use crate::args::line::{self, Parsed};
use crate::failure::Failure;
use crate::input::Input;
use crate::input::lines::read_lines;
use crate::input::statements::{self, Statement};
use crate::interrupt;
use crate::shell::session::Session;

/// What happens after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Read the next command. Contains the exit code of the one that has finished.
    Continue(u8),
    /// Leave the prompt or stop the script.
    Quit,
}

/// Runs the commands of `input`, also after a failure. Returns the highest exit code of all, so
/// that a missing key does not hide a write with an unknown outcome.
pub(crate) fn run(session: &mut Session, input: impl BufRead) -> u8 {
    let mut has_warned = false;
    let mut lines = (1_u64..).zip(read_lines(input)).map(|(number, line)| {
        if !has_warned && line.as_ref().is_ok_and(|line| str::from_utf8(line).is_err()) {
            has_warned = true;
            warn!(
                "line {number} is not valid UTF-8 and is used byte for byte: if it is meant to be \
                 text, save the script as UTF-8"
            );
        }
        line
    });

    let mut highest = 0;
    let mut number = 1;
    while let Some(Statement { words, line_count, hazard }) = statements::next(&mut lines) {
        let command = match (words.and_then(parse), hazard) {
            (Err(failure), Some(hazard)) => {
                return highest.max(hazard.explain(failure).report_line(number));
            }
            (command, _) => command,
        };

        match command.and_then(|command| execute(session, command)) {
            Ok(Next::Continue(code)) => highest = highest.max(code),
            Ok(Next::Quit) => break,
            Err(failure) => highest = highest.max(failure.report_line(number)),
        }

        if interrupt::is_pending() {
            break;
        }
        number += line_count;
    }
    highest
}

/// Parses a statement. Returns `None` for a blank line or a comment.
pub(super) fn parse(words: Vec<Vec<u8>>) -> Result<Option<Parsed>, Failure> {
    if words.is_empty() {
        return Ok(None);
    }
    line::parse(words).map(Some)
}

pub(super) fn execute(session: &mut Session, command: Option<Parsed>) -> Result<Next, Failure> {
    match command {
        None => Ok(Next::Continue(0)),
        Some(Parsed::Action(Action::Quit, _)) => Ok(Next::Quit),
        Some(Parsed::Action(action, overrides)) => {
            session.run_with(overrides, action, Input::Taken).map(Next::Continue)
        }
        Some(Parsed::Help(help)) => {
            writeln!(io::stdout(), "{}", help.trim_end()).map_err(Failure::Output)?;
            Ok(Next::Continue(0))
        }
    }
}
