//! Joins the lines of a quoted value with their command, so that they never run as commands.

use text_file::BYTE_ORDER_MARK;

use super::lines::MAX_LINE_BYTES;
use super::words;
use crate::failure::Failure;

/// One command, comment or blank line.
pub(crate) struct Statement {
    /// A comment has no words.
    pub(crate) words: Result<Vec<Vec<u8>>, Failure>,
    pub(crate) line_count: u64,
    /// Why the following lines must not run if this statement has a syntax error.
    pub(crate) hazard: Option<Hazard>,
}

/// The harm that the lines after a syntax error could do.
#[derive(Clone, Copy)]
pub(crate) enum Hazard {
    /// The end of a quoted value is unknown.
    RestOfValue,
    /// The statement may be a mistyped `context use`.
    WrongCluster,
}

impl Hazard {
    /// Adds the reason for skipping the following lines to a syntax error.
    pub(crate) fn explain(self, failure: Failure) -> Failure {
        let why = match self {
            Self::RestOfValue => "they may belong to the value",
            Self::WrongCluster => "they may be meant for another cluster",
        };
        failure.with_advice(format!("any further lines were skipped, because {why}"))
    }
}

/// Reads the next statement from lines that include their newlines.
pub(crate) fn next(
    lines: &mut impl Iterator<Item = Result<Vec<u8>, Failure>>,
) -> Option<Statement> {
    let mut text = Vec::new();
    let mut line_count = 0;
    let mut open = None;

    for line in lines {
        line_count += 1;
        let line = match line {
            Ok(line) => line,
            Err(failure) => {
                return Some(Statement { words: Err(failure), line_count, hazard: None });
            }
        };

        open = words::open_quote(open, &line);
        text.extend(line);
        // Above the limit, the quote is reported as unterminated.
        if open.is_none() || text.len() as u64 > MAX_LINE_BYTES {
            break;
        }
    }

    let hazard = match line_count {
        0 => return None,
        1 => resembles_context_use(&text).then_some(Hazard::WrongCluster),
        _ => Some(Hazard::RestOfValue),
    };
    Some(Statement { words: split(&text).map_err(Failure::Usage), line_count, hazard })
}

/// Returns whether the line may be meant as `context use`.
///
/// A typo leaves one of the two words intact. `use-context` is kubectl's spelling.
fn resembles_context_use(line: &[u8]) -> bool {
    const WORDS: [&[u8]; 4] = [b"context", b"use", b"context-use", b"use-context"];

    let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    words.take(2).any(|word| WORDS.iter().any(|known| word.eq_ignore_ascii_case(known)))
}

fn split(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    // Trims only the start: a space at the end may be escaped.
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).trim_ascii_start();
    if text.starts_with(b"#") {
        return words::expect_one_line(text).map(|()| Vec::new());
    }
    words::split(text)
}
