//! Reads the lines of a script, in the encodings that editors write.

use std::io::{self, BufRead, Read};

use kv_client::kv_proto::limits::MAX_FRAME_BYTES;

use crate::failure::Failure;

/// A longer line cannot be a valid request, even if every byte of it were escaped.
pub(crate) const MAX_LINE_BYTES: u64 = 4 * MAX_FRAME_BYTES as u64;

/// Editors write this mark at the start of a file, so concatenated files also have it further down.
pub(crate) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Iterator over the lines of UTF-8 or UTF-16 input, as UTF-8. A byte order mark stays in its line.
/// After an invalid line, reading continues with the next one.
#[derive(Debug)]
pub(crate) struct Lines<R> {
    input: R,
    /// Detected from the first bytes.
    encoding: Option<Encoding>,
    /// The current line, before decoding.
    bytes: Vec<u8>,
    /// Whether a read error or an overlong line has ended the iteration.
    has_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Utf8,
    Utf16LittleEndian,
    Utf16BigEndian,
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = Result<Vec<u8>, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }

        match self.read() {
            Ok(_) if self.bytes.is_empty() => None,
            Ok(encoding) => Some(decode(encoding, &self.bytes).map_err(Failure::Usage)),
            Err(failure) => {
                self.has_failed = true;
                Some(Err(failure))
            }
        }
    }
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, encoding: None, bytes: Vec::new(), has_failed: false }
    }

    /// Reads one line into `bytes`, or nothing at the end of the input.
    fn read(&mut self) -> Result<Encoding, Failure> {
        self.bytes.clear();
        loop {
            let left = MAX_LINE_BYTES.saturating_sub(self.bytes.len() as u64);
            if left == 0 {
                return Err(Failure::Usage(format!(
                    "line is longer than {MAX_LINE_BYTES} bytes: is this the right file?"
                )));
            }

            let read = self.input.by_ref().take(left).read_until(b'\n', &mut self.bytes);
            let is_at_end = read.map_err(Failure::Input)? == 0;

            let encoding = *self.encoding.get_or_insert_with(|| Encoding::of(&self.bytes));
            if is_at_end || self.has_whole_line(encoding).map_err(Failure::Input)? {
                return Ok(encoding);
            }
        }
    }

    /// Returns whether `bytes` ends with a newline. In UTF-16, the byte of a newline can also be
    /// half of another character.
    fn has_whole_line(&mut self, encoding: Encoding) -> io::Result<bool> {
        let newline = match encoding {
            Encoding::Utf8 => return Ok(self.bytes.ends_with(b"\n")),
            Encoding::Utf16LittleEndian => b"\n\0",
            Encoding::Utf16BigEndian => b"\0\n",
        };

        // The read may have stopped in the middle of a code unit.
        if !self.bytes.len().is_multiple_of(2) {
            self.input.by_ref().take(1).read_to_end(&mut self.bytes)?;
        }
        Ok(self.bytes.as_chunks::<2>().0.last() == Some(newline))
    }
}

impl Encoding {
    /// Detects the encoding from the first bytes. Without a byte order mark, a zero next to the
    /// first letter means UTF-16, because every command begins with an ASCII letter.
    fn of(begin: &[u8]) -> Self {
        match begin {
            [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Self::Utf16LittleEndian,
            [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Self::Utf16BigEndian,
            _ => Self::Utf8,
        }
    }
}

/// Converts a line of UTF-16 to UTF-8. Returns any other line unchanged, because a value may
/// contain any bytes.
fn decode(encoding: Encoding, bytes: &[u8]) -> Result<Vec<u8>, String> {
    let unit = match encoding {
        Encoding::Utf8 => return Ok(bytes.to_vec()),
        Encoding::Utf16LittleEndian => u16::from_le_bytes,
        Encoding::Utf16BigEndian => u16::from_be_bytes,
    };
    let text: Option<String> = wire::decode_utf16(bytes, unit).collect();

    // `echo B=2 >> FILE` appends ASCII, which reads as a last line of other characters.
    let has_appended_ascii = matches!(bytes, [.., before, b'\n'] if before.is_ascii_graphic());

    match text {
        // UTF-32 begins like UTF-16, and has zeros next to each letter.
        Some(text) if !text.contains('\0') && !has_appended_ascii => Ok(text.into_bytes()),
        _ => Err("the file starts as UTF-16, but this line is invalid: save it as UTF-8".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "put a grün\r\nget a\r\nput b \u{a0a}\u{10a}🙂\r\nget b";

    fn read(bytes: &[u8]) -> Vec<Result<Vec<u8>, String>> {
        let lines = Lines::new(bytes).map(|line| line.map_err(|failure| failure.to_string()));
        lines.collect()
    }

    #[test]
    fn a_script_is_read_in_the_encodings_of_editors() {
        for mark in ["", "\u{feff}"] {
            let text = format!("{mark}{SCRIPT}");
            let expected: Vec<_> = text.split_inclusive('\n').map(|line| Ok(line.into())).collect();
            let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();

            for bytes in [text.as_bytes(), &little, &big] {
                assert_eq!(read(bytes), expected, "{bytes:?}");
            }
        }
    }

    #[test]
    fn a_value_may_be_of_any_bytes() {
        let script = b"put a Andr\xe9\nput b '\0\r'\n";
        assert_eq!(read(script), [Ok(script[..12].to_vec()), Ok(script[12..].to_vec())]);
    }

    #[test]
    fn what_begins_as_utf16_and_is_not_is_an_error_of_its_line() {
        for bytes in [&b"\xff\xfe\0\0p\0\0\0\n\0"[..], b"\xff\xfep\0\x00\xd8\n\0", b"\xff\xfep\0u"]
        {
            let error = read(bytes).remove(0).expect_err("it is no text");
            assert!(error.contains("save it as UTF-8"), "{error}");
        }

        let lines = read(b"\xff\xfe\0\xd8\n\0q\0\n\0");
        assert_eq!(lines[1], Ok(b"q\n".to_vec()));
    }
}
