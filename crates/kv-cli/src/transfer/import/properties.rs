//! Reads Java's `.properties` files, as `java.util.Properties.load` specifies them.
//!
//! The crate `java-properties` is not used, because it rejects the surrogate pairs in which Java
//! writes every character beyond U+FFFF.

use std::collections::HashMap;
use std::mem;
use std::str::Chars;

use super::entry::Entry;
use super::text::is_unusual_space;
use crate::args::import::ImportArgs;
use crate::escape;

const BLANKS: [char; 2] = [' ', '\t'];
const SEPARATORS: [char; 2] = ['=', ':'];

/// Decodes a line that is not UTF-8, but can be ISO-8859-1, the original encoding of the format.
pub(super) fn decode_latin_1(line: &[u8]) -> Option<String> {
    let has_utf_8 = line.utf8_chunks().any(|chunk| !chunk.valid().is_ascii());
    // ISO-8859-1 has no printable characters in this range, unlike Windows' code pages.
    let has_controls = line.iter().any(|byte| (0x80..0xa0).contains(byte));
    if line.is_ascii() || has_utf_8 || has_controls {
        return None;
    }
    Some(line.iter().copied().map(char::from).collect())
}

/// Returns one entry for each name. As in Java, the last value of a name counts.
pub(super) fn read(
    text: &str,
    args: &ImportArgs,
    warnings: &mut Vec<String>,
) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut positions = HashMap::new();

    for (number, line) in logical_lines(text) {
        let (name, value) = property(&line).map_err(|why| format!("line {number} {why}"))?;
        let entry = Entry::new(number, name.as_bytes(), value.into_bytes(), args)?;

        let position: usize = *positions.entry(name).or_insert(entries.len());
        let Some(earlier) = entries.get_mut(position) else {
            entries.push(entry);
            continue;
        };

        if earlier.value != entry.value {
            let key = escape::abridged(&entry.key);
            warnings.push(format!("line {number} overrides {key} from line {}", earlier.line));
        }
        *earlier = entry;
    }
    Ok(entries)
}

/// Drops comments and joins continued lines. Each result has the number of its first line.
fn logical_lines(text: &str) -> Vec<(u64, String)> {
    let mut lines = Vec::new();
    let mut joined = String::new();
    let mut start = 0;

    // The added line completes a continuation at the end of the file.
    for (number, line) in (1..).zip(text.lines().chain([""])) {
        let line = line.trim_start_matches(BLANKS);
        if joined.is_empty() {
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            start = number;
        }
        joined.push_str(line);

        // Backslashes escape each other, and one that remains escapes the line break.
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        if backslashes.is_multiple_of(2) {
            lines.push((start, mem::take(&mut joined)));
        } else {
            joined.pop();
        }
    }
    lines
}

/// Returns the name and the value in a logical line.
fn property(line: &str) -> Result<(String, String), &'static str> {
    let (name, rest) = line.split_at(name_length(line));

    // Java accepts any line, even the `=======` of a merge conflict.
    if name.is_empty() {
        return Err("has a value without a name");
    }
    if name.contains(is_unusual_space) {
        return Err("has a no-break or invisible space in its name: replace it with a plain space");
    }

    let rest = rest.trim_start_matches(BLANKS);
    let value = rest.strip_prefix(SEPARATORS).unwrap_or(rest).trim_start_matches(BLANKS);
    Ok((unescape(name)?, unescape(value)?))
}

/// Returns the offset of the first blank or separator that is not escaped.
fn name_length(line: &str) -> usize {
    let mut is_escaped = false;
    for (at, char) in line.char_indices() {
        if !is_escaped && (BLANKS.contains(&char) || SEPARATORS.contains(&char)) {
            return at;
        }
        is_escaped = !is_escaped && char == '\\';
    }
    line.len()
}

fn unescape(text: &str) -> Result<String, &'static str> {
    const MALFORMED: &str = r"has \u without four hexadecimal digits: write \\ for a backslash";

    // `\u` stands for a UTF-16 code unit, which may be half of a character.
    let mut units: Vec<u16> = Vec::new();
    let mut chars = text.chars();

    while let Some(char) = chars.next() {
        let escaped = if char == '\\' { chars.next() } else { None };
        let decoded = match escaped {
            Some('u') => {
                units.push(code_unit(&mut chars).ok_or(MALFORMED)?);
                continue;
            }
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\x0c',
            Some(other) => other,
            None => char,
        };
        units.extend_from_slice(decoded.encode_utf16(&mut [0; 2]));
    }

    String::from_utf16(&units).map_err(|_| r"has a \u escape for only half of a surrogate pair")
}

/// Consumes four hexadecimal digits.
fn code_unit(chars: &mut Chars<'_>) -> Option<u16> {
    let mut unit = 0_u32;
    for _ in 0..4 {
        unit = unit * 16 + chars.next()?.to_digit(16)?;
    }
    u16::try_from(unit).ok()
}
