//! Checks the text of a file for what editors, terminals and web pages do to it.
//!
//! A check belongs here only if some format would otherwise store the damage without an error.

use text_file::BYTE_ORDER_MARK;

use crate::failure::Failure;
use crate::interrupt;

/// The maximum size of a file that is read as a whole.
pub(crate) const MAX_DOCUMENT_BYTES: usize = 256 << 20;

/// Maps offsets in a text to line numbers.
pub(super) struct LineIndex {
    /// The offset of every newline.
    ends: Vec<usize>,
}

impl LineIndex {
    pub(super) fn new(text: &str) -> Self {
        Self { ends: text.match_indices('\n').map(|(at, _)| at).collect() }
    }

    pub(super) fn line_at(&self, offset: usize) -> u64 {
        self.ends.partition_point(|end| *end < offset) as u64 + 1
    }
}

/// Returns a line without its byte order mark.
pub(super) fn without_bom(line: &[u8]) -> &[u8] {
    line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)
}

/// Returns the error for a line that is not UTF-8. No encoding is guessed, because the bytes alone
/// do not tell Latin-1 from other legacy encodings.
pub(super) fn not_utf8(line: u64) -> String {
    format!(
        "line {line} is not UTF-8: save the file as UTF-8, or convert it, for example from Latin-1 \
         with 'iconv -f WINDOWS-1252 -t UTF-8'"
    )
}

/// Joins lines to a text in which every line ends with `\n`, whether it had LF, CRLF or CR.
pub(super) fn document(
    lines: impl Iterator<Item = Result<Vec<u8>, Failure>>,
) -> Result<String, Failure> {
    let mut text = String::new();
    let mut number = 0;

    for line in lines {
        interrupt::check()?;
        let line = line?;
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        let line = line.strip_suffix(b"\r").unwrap_or(line);

        // With CR alone as the line end, many lines arrive as one.
        for line in line.split(|byte| *byte == b'\r') {
            number += 1;
            text.push_str(checked(number, without_bom(line)).map_err(Failure::Usage)?);
            text.push('\n');
        }

        if text.len() > MAX_DOCUMENT_BYTES {
            return Err(Failure::Usage(format!(
                "the file is larger than {} MiB: split it, or write one record per line",
                MAX_DOCUMENT_BYTES >> 20
            )));
        }
    }
    Ok(text)
}

/// Returns a line as text, unless it shows that the file is damaged or wrongly encoded.
fn checked(number: u64, line: &[u8]) -> Result<&str, String> {
    let line = str::from_utf8(line).map_err(|_| not_utf8(number))?;

    // The YAML parser would take a zero for the end of the file.
    if let Some(byte) = line.bytes().find(|byte| *byte < b' ' && *byte != b'\t') {
        return Err(format!(
            "line {number} contains the control character {byte:#04x}: remove it, or save the file \
             as UTF-8 if it has another encoding"
        ));
    }

    // The mark would become a part of a name. All other text beyond ASCII is garbled too.
    if line.starts_with("\u{ef}\u{bb}\u{bf}") {
        return Err(format!(
            "line {number} starts with a garbled byte order mark: the file was converted to UTF-8 \
             twice, so import the original"
        ));
    }

    // In properties, each fence would become a key with an empty value.
    if number == 1 && line.starts_with("```") {
        return Err("line 1 is a Markdown code fence: remove it, and the closing one".into());
    }
    Ok(line)
}

/// Fails if unquoted text has characters that look like syntax but would be stored, as happens when
/// it is copied from a web page or a word processor.
pub(crate) fn check_unquoted(text: &str) -> Result<(), String> {
    const QUOTES: [char; 6] = ['“', '”', '„', '‘', '’', '‚'];

    if text.strip_prefix(QUOTES).is_some_and(|rest| rest.ends_with(QUOTES)) {
        return Err("has typographic quotes: replace them with straight ones, or add straight \
                    ones around them"
            .into());
    }

    // An unusual space is an error only where a plain one would be syntax, or would be trimmed.
    for (at, space) in text.char_indices().filter(|(_, it)| is_unusual_space(*it)) {
        let before = &text[..at];
        let after = &text[at + space.len_utf8()..];
        if matches!(before, "" | "-")
            || before.ends_with(':')
            || after.is_empty()
            || after.starts_with('#')
        {
            return Err(format!(
                "has a no-break or invisible space (U+{:04X}): replace it with a plain space, or \
                 put the text in quotes",
                u32::from(space)
            ));
        }
    }
    Ok(())
}

pub(super) fn is_unusual_space(char: char) -> bool {
    char.is_whitespace() && !char.is_ascii() || matches!(char, '\u{200b}' | '\u{feff}')
}
