//! Reads options from a TOML file: `node-id = 2`.

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use toml::de::{DeTable, DeValue};

/// The largest file that is read, in bytes.
const MAX_BYTES: u64 = 1 << 20;

/// One `NAME = VALUE` line of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The name as it is written in the file.
    pub(super) key: String,
    /// The value, in the form that the flag takes.
    pub(super) value: String,
    /// The line, counted from 1.
    pub(super) line: usize,
}

/// Reads the options in a file.
///
/// # Errors
///
/// A message that names the file and the line.
pub(super) fn read(path: &Path) -> Result<Vec<Entry>, String> {
    let name = path.display();

    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read the configuration file {name}: {error}"))?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(format!("{name} is larger than {MAX_BYTES} bytes: is this the right file?"));
    }

    let text = text_file::decode(&bytes).map_err(|reason| format!("{name}: {reason}"))?;
    parse(&text).map_err(|InvalidLine { line, reason }| format!("{name}, line {line}: {reason}"))
}

#[derive(Debug)]
struct InvalidLine {
    line: usize,
    reason: String,
}

/// Returns the entries of a file in the order of their lines.
fn parse(text: &str) -> Result<Vec<Entry>, InvalidLine> {
    let line_of = |span: Range<usize>| 1 + text[..span.start].matches('\n').count();

    let table = DeTable::parse(text).map_err(|error| InvalidLine {
        line: line_of(error.span().unwrap_or_default()),
        reason: format!("{}: use the form NAME = \"VALUE\"", error.message().replace('\n', ", ")),
    })?;

    let mut entries = Vec::new();
    for (key, value) in table.get_ref() {
        let line = line_of(key.span());
        let key = key.get_ref().to_string();
        let value = text_of(value.get_ref())
            .map_err(|reason| InvalidLine { line, reason: format!("{key}: {reason}") })?;
        entries.push(Entry { key, value, line });
    }

    entries.sort_by_key(|entry| entry.line);
    Ok(entries)
}

/// Returns a value in the form that a flag takes. A list becomes one value with commas.
fn text_of(value: &DeValue<'_>) -> Result<String, String> {
    match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().to_owned()),
        DeValue::Boolean(value) => Ok(value.to_string()),
        DeValue::Array(values) => {
            let values = values.iter().map(|value| text_of(value.get_ref()));
            Ok(values.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        DeValue::Table(_) => {
            Err("sections are not supported: remove the line in brackets".to_owned())
        }
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Datetime(_) => {
            Err("put the value in quotes".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_a_flag_takes_them() {
        let text = "node-id = 2 # mine\r\nkeep-time = '5m'\r\n\r\nrejoin = true\r\n\
                    cluster = [\r\n  'a:1',\r\n  'b:1',\r\n]\r\n";
        let entries = parse(text).unwrap();

        let entries: Vec<_> = entries
            .iter()
            .map(|entry| (entry.line, entry.key.as_str(), entry.value.as_str()))
            .collect();
        let expected = [
            (1, "node-id", "2"),
            (2, "keep-time", "5m"),
            (4, "rejoin", "true"),
            (5, "cluster", "a:1,b:1"),
        ];
        assert_eq!(entries, expected);
    }

    #[test]
    fn a_file_is_read_as_windows_saves_it() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let read_bytes = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read(path.path())
        };
        let expected = read_bytes("a = 'é'\nb = 2\n".as_bytes()).unwrap();

        let text = "\u{feff}a = 'é'\r\nb = 2\r\n";
        assert_eq!(read_bytes(text.as_bytes()).unwrap(), expected);

        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = text.encode_utf16().flat_map(order).collect();
            assert_eq!(read_bytes(&file).unwrap(), expected);
            assert!(read_bytes(&file[2..]).unwrap_err().contains("without a byte order mark"));
        }
    }

    #[test]
    fn a_wrong_line_is_named() {
        for (text, line) in [
            ("a = 1\nb = \n", 2),
            ("a = 1\n\n[log]\nkeep = 1\n", 3),
            ("a = 1\na = 2\n", 2),
            ("bind 127.0.0.1:8080\n", 1),
            ("a = 1\nbind = 127.0.0.1:8080\n", 2),
            ("a = 1.5\n", 1),
        ] {
            assert_eq!(parse(text).unwrap_err().line, line, "{text}");
        }
    }
}
