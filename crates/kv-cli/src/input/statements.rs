//! Joins the lines of a quoted value with their command, so that they never run as commands.

use super::lines::{BYTE_ORDER_MARK, MAX_LINE_BYTES};
use super::words;
use crate::failure::Failure;

/// One command, comment or blank line.
pub(crate) struct Statement {
    /// A comment has no words.
    pub(crate) words: Result<Vec<Vec<u8>>, Failure>,
    pub(crate) line_count: u64,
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
            Err(failure) => return Some(Statement { words: Err(failure), line_count }),
        };

        open = words::open_quote(open, &line);
        text.extend(line);
        // Above the limit, the quote is reported as unterminated.
        if open.is_none() || text.len() as u64 > MAX_LINE_BYTES {
            break;
        }
    }

    (line_count > 0).then(|| Statement { words: split(&text).map_err(Failure::Usage), line_count })
}

fn split(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    // Trims only the start: a space at the end may be escaped.
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).trim_ascii_start();
    if text.starts_with(b"#") {
        return words::expect_one_line(text).map(|()| Vec::new());
    }
    words::split(text)
}
