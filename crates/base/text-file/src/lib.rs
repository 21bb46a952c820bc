//! Reads text in the encodings that editors write: UTF-8 with or without a byte order mark, and
//! UTF-16 with one. [`read`] and [`decode`] return a whole text, and [`Lines`] streams it.
//!
//! Invalid text is an error of the kind [`InvalidData`], whose message says how to fix the file. It
//! is never replaced with U+FFFD, because the text may be a password, or a value to store.
//!
//! What this crate does not do: it guesses no encoding, and leaves line endings as they are.

#![warn(missing_docs, clippy::missing_errors_doc)]

#[cfg(test)]
mod tests;

use std::fs;
use std::io::ErrorKind::InvalidData;
use std::io::{self, BufRead, Read};
use std::path::Path;

/// The byte order mark in UTF-8. Concatenated files also have it at the start of later lines.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Reads a whole file as text.
///
/// # Errors
///
/// If the file cannot be read, or [`decode`] fails.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&fs::read(path)?)
}

/// Returns the text of a file, without its byte order mark.
///
/// # Errors
///
/// If a line is not text. The message names the line, but does not quote it.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let lines = (1_u64..).zip(Lines::new(bytes, u64::MAX));
    lines
        .map(|(number, line)| {
            line.and_then(into_text).map_err(|why| invalid(format!("line {number}: {why}")))
        })
        .collect()
}

/// Returns one of the [`Lines`] as text.
///
/// # Errors
///
/// If the line is not UTF-8, or contains a zero byte.
pub fn into_text(line: Vec<u8>) -> io::Result<String> {
    // UTF-16 without a mark is often valid UTF-8, and need not begin with ASCII.
    if line.contains(&0) {
        return Err(invalid("the text contains a zero byte: save the file as UTF-8"));
    }
    String::from_utf8(line).map_err(|_| invalid("invalid UTF-8: save the file as UTF-8"))
}

/// Iterator over the lines of an input, with their line endings, and without its byte order mark.
///
/// UTF-16 is converted to UTF-8, and reading continues after an invalid line. Other input is
/// returned byte for byte, for callers that allow binary values. No read goes past the current
/// line, so the input may be a pipe or a terminal.
#[derive(Debug)]
pub struct Lines<R> {
    input: R,
    max_line_bytes: u64,
    /// Known after the first read.
    encoding: Option<Encoding>,
    /// Whether an error has left the start of the next line unknown.
    has_failed: bool,
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    Utf16LittleEndian,
    Utf16BigEndian,
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }

        let is_first = self.encoding.is_none();
        let mut bytes = Vec::new();
        let encoding = self.read_line(&mut bytes);
        self.has_failed = encoding.is_err();
        if !self.has_failed && bytes.is_empty() {
            return None;
        }

        let mut line = encoding.and_then(|encoding| encoding.to_utf8(bytes));
        if is_first && let Ok(line) = &mut line {
            // `iconv -t UTF-16` adds a second mark to a file that has one.
            let marks = line.chunks(BYTE_ORDER_MARK.len()).take_while(|it| *it == BYTE_ORDER_MARK);
            line.drain(..marks.count() * BYTE_ORDER_MARK.len());
        }
        Some(line)
    }
}

impl<R: BufRead> Lines<R> {
    /// A line that reaches `max_line_bytes` without a newline is an error, and ends the iteration.
    pub fn new(input: R, max_line_bytes: u64) -> Self {
        Self { input, max_line_bytes, encoding: None, has_failed: false }
    }

    /// Reads one line into `bytes`, or nothing at the end of the input.
    fn read_line(&mut self, bytes: &mut Vec<u8>) -> io::Result<Encoding> {
        loop {
            let left = self.max_line_bytes.saturating_sub(bytes.len() as u64);
            if left == 0 {
                return Err(invalid(format!(
                    "line is longer than {} bytes: is this the right file?",
                    self.max_line_bytes
                )));
            }

            let is_at_end = self.input.by_ref().take(left).read_until(b'\n', bytes)? == 0;
            let encoding = self.encoding.map_or_else(|| Encoding::of(bytes), Ok)?;
            self.encoding = Some(encoding);

            if is_at_end || self.has_whole_line(encoding, bytes)? {
                return Ok(encoding);
            }
        }
    }

    /// Returns whether `bytes` ends with a newline. In UTF-16, the byte of a newline can also be
    /// half of another character.
    fn has_whole_line(&mut self, encoding: Encoding, bytes: &mut Vec<u8>) -> io::Result<bool> {
        let newline = match encoding {
            Encoding::Utf8 => return Ok(bytes.ends_with(b"\n")),
            Encoding::Utf16LittleEndian => b"\n\0",
            Encoding::Utf16BigEndian => b"\0\n",
        };

        // The read may have stopped in the middle of a code unit.
        if !bytes.len().is_multiple_of(2) {
            self.input.by_ref().take(1).read_to_end(bytes)?;
        }
        Ok(bytes.as_chunks::<2>().0.last() == Some(newline))
    }
}

impl Encoding {
    /// Returns the encoding that the mark at the `start` of a file names.
    fn of(start: &[u8]) -> io::Result<Self> {
        match start {
            [0xff, 0xfe, ..] => Ok(Self::Utf16LittleEndian),
            [0xfe, 0xff, ..] => Ok(Self::Utf16BigEndian),
            // As UTF-8, this would be valid text with a zero next to each letter.
            [1..=0x7f, 0, ..] | [0, 1..=0x7f, ..] => Err(invalid(
                "the file looks like UTF-16 without a byte order mark: save it as UTF-8",
            )),
            _ => Ok(Self::Utf8),
        }
    }

    fn to_utf8(self, line: Vec<u8>) -> io::Result<Vec<u8>> {
        let to_unit = match self {
            Self::Utf8 => return Ok(line),
            Self::Utf16LittleEndian => u16::from_le_bytes,
            Self::Utf16BigEndian => u16::from_be_bytes,
        };

        let (pairs, rest) = line.as_chunks();
        let is_whole = rest.is_empty() && !has_appended_text(&line);
        let units = pairs.iter().copied().map(to_unit);

        match char::decode_utf16(units).collect::<Result<String, _>>() {
            // UTF-32 begins like UTF-16, and has zeros next to each letter.
            Ok(text) if is_whole && !text.contains('\0') => Ok(text.into_bytes()),
            _ => Err(invalid(
                "the file starts as UTF-16, but this line is invalid: save it as UTF-8",
            )),
        }
    }
}

/// `echo B=2 >> FILE` appends UTF-8, which reads as a last line of other characters in UTF-16.
fn has_appended_text(line: &[u8]) -> bool {
    let is_printable = |byte: &u8| (b' '..=b'~').contains(byte);
    let last_bytes = line.trim_ascii_end().last_chunk::<3>();
    let ends_with_ascii = last_bytes.is_some_and(|bytes| bytes.iter().all(is_printable));

    // In UTF-16, every ASCII character has a zero byte.
    line.ends_with(b"\n") && (ends_with_ascii || !line.contains(&0))
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(InvalidData, message.into())
}
