//! Reads Java's `.properties` files, as `java.util.Properties.load` specifies them.
//!
//! The crate `java-properties` is not used, because it rejects the surrogate pairs in which Java
//! writes every character beyond U+FFFF.
//!
//! Spring divides a file into documents at `#---`, which is a comment for Java.

use std::collections::HashMap;
use std::mem;
use std::str::Chars;

use super::entry::Entry;
use super::text::is_unusual_space;
use super::tree::Shape;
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
    shape: &mut Shape,
) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut positions = HashMap::new();

    for (number, line) in select(documents(text), args)? {
        let (name, value) = property(&line).map_err(|why| format!("line {number} {why}"))?;
        let entry = Entry::new(number, name.as_bytes(), value.into_bytes(), args)?;
        shape.lists.extend(lists_of(&entry.key));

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

/// Returns what the keys of each list around this key start with. Spring writes `allow[0]`.
fn lists_of(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let starts = (1..key.len()).filter(|&at| key[at - 1] == b'[' && key[at].is_ascii_digit());
    starts.map(|at| key[..at].to_vec())
}

/// Lines without comments and continuations, each with the number of its first line in the file.
type Document = Vec<(u64, String)>;

/// Returns the document that `--document` selects, or else all of them as one, as Java reads them.
fn select(documents: Vec<Document>, args: &ImportArgs) -> Result<Document, String> {
    let count = documents.len();
    if let Some(number) = args.document {
        return (1..)
            .zip(documents)
            .find_map(|(at, document)| (at == number).then_some(document))
            .ok_or_else(|| format!("there is no document {number}: the file has {count}"));
    }

    let lines = documents.concat();
    let condition = lines.iter().find(|(_, line)| is_condition(line));
    if let Some((number, _)) = condition.filter(|_| count > 1) {
        return Err(format!(
            "the file has {count} Spring documents, and line {number} limits one to a profile or \
             platform: choose one with --document N, from 1, or split the file, and 'apply' the \
             parts that you need together"
        ));
    }
    Ok(lines)
}

/// Returns whether a line makes Spring read its document only in some environments.
fn is_condition(line: &str) -> bool {
    let name = &line[..name_length(line)];
    // `spring.profiles` had this meaning before Spring Boot 2.4.
    name.starts_with("spring.config.activate.") || name.split('[').next() == Some("spring.profiles")
}

/// Returns whether a line is Spring's separator, which is never part of a longer comment.
fn separates_documents(lines: &[&str], at: usize) -> bool {
    let line = lines[at].trim_end_matches(BLANKS);
    let Some(mark @ ("#" | "!")) = line.strip_suffix("---") else { return false };

    let mut neighbours = [at.checked_sub(1), Some(at + 1)].into_iter().flatten();
    !neighbours.any(|at| lines.get(at).is_some_and(|line| line.starts_with(mark)))
}

/// Drops comments, joins continued lines, and returns the documents that are not empty.
fn documents(text: &str) -> Vec<Document> {
    let mut documents = Vec::new();
    let mut lines = Vec::new();
    let mut joined = String::new();
    let mut start = 0;

    // The added line completes a continuation at the end of the file.
    let physical: Vec<_> = text.lines().chain([""]).collect();
    for (number, (at, line)) in (1..).zip(physical.iter().enumerate()) {
        let line = line.trim_start_matches(BLANKS);
        if joined.is_empty() {
            if separates_documents(&physical, at) {
                documents.push(mem::take(&mut lines));
            }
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

    documents.push(lines);
    documents.retain(|document| !document.is_empty());
    documents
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
