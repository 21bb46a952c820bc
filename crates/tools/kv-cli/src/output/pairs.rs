//! Prints pairs of keys and values, in every format.

use std::io::{self, IsTerminal, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use comfy_table::Table;
use kv_client::kv_proto::{KeyValue, Revision};
use serde::Serialize;

use crate::escape;
use crate::output::{self, Format, line};

/// Prints the pairs of a list as they come. Only a table waits for the last one.
pub(crate) struct PairPrinter {
    shown: Shown,
    destination: Destination,
    layout: Layout,
}

enum Layout {
    Text,
    /// `None` until the first page supplies the revision and the count.
    Json(Option<JsonList>),
    Table(Box<Table>),
}

impl PairPrinter {
    /// Creates a printer, without printing anything yet.
    pub(crate) fn new(format: Format, shown: Shown) -> Self {
        let layout = match format {
            Format::Text => Layout::Text,
            Format::Json => Layout::Json(None),
            Format::Table => {
                let header = ["key", "value", "revision", "created", "version", "lease"];
                Layout::Table(Box::new(output::table(header)))
            }
        };
        Self { shown, destination: Destination::of_stdout(), layout }
    }

    /// Prints more pairs, of a list with `count` pairs in total.
    pub(crate) fn add(
        &mut self,
        out: &mut impl Write,
        revision: Revision,
        count: u64,
        pairs: &[KeyValue],
    ) -> io::Result<()> {
        match &mut self.layout {
            Layout::Text => {
                pairs.iter().try_for_each(|pair| self.shown.print(out, pair, self.destination))
            }
            Layout::Json(list) => {
                let list = list.get_or_insert_with(|| JsonList::begin(revision, count, self.shown));
                list.add(out, pairs)
            }
            Layout::Table(table) => {
                for pair in pairs {
                    table.add_row(cells(pair));
                }
                Ok(())
            }
        }
    }

    /// Completes the output after the last page.
    pub(crate) fn end(self, out: &mut impl Write) -> io::Result<()> {
        match self.layout {
            Layout::Text | Layout::Json(None) => Ok(()),
            Layout::Json(Some(list)) => list.end(out),
            Layout::Table(table) if table.is_empty() => Ok(()),
            Layout::Table(mut table) => {
                output::fit(&mut table, output::terminal_columns());
                line(out, table.to_string().as_bytes())
            }
        }
    }
}

fn cells(pair: &KeyValue) -> [String; 6] {
    let lease = pair.lease.map_or_else(String::new, |lease| lease.to_string());
    [
        escape::cell(&pair.key),
        escape::cell(&pair.value),
        pair.mod_revision.to_string(),
        pair.create_revision.to_string(),
        pair.version.to_string(),
        lease,
    ]
}

/// Where text goes. Only a terminal needs protection from the control characters in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Terminal,
    FileOrPipe,
}

impl Destination {
    pub(crate) fn of_stdout() -> Self {
        if io::stdout().is_terminal() { Self::Terminal } else { Self::FileOrPipe }
    }
}

/// The parts of a pair that a command prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shown {
    /// The exact bytes of the value, without a newline.
    Raw,
    /// The value and a newline.
    Value,
    /// The key and a newline.
    Key,
    /// The key, a tab and the value.
    Pair,
}

impl Shown {
    /// Prints a pair as text. Keys and pairs always take one line: special characters are escaped.
    /// A value is printed unchanged, except that control characters are escaped on a terminal.
    pub(crate) fn print(
        self,
        out: &mut impl Write,
        pair: &KeyValue,
        destination: Destination,
    ) -> io::Result<()> {
        match self {
            Self::Raw => out.write_all(&pair.value),
            Self::Value if destination == Destination::Terminal => {
                line(out, escape::visible(&pair.value).as_bytes())
            }
            Self::Value => line(out, &pair.value),
            Self::Key => line(out, &escape::shown(&pair.key)),
            Self::Pair => print_pair(out, pair),
        }
    }
}

/// Prints the key, a tab and the value, escaped so that they take one line.
pub(crate) fn print_pair(out: &mut impl Write, pair: &KeyValue) -> io::Result<()> {
    out.write_all(&escape::shown(&pair.key))?;
    out.write_all(b"\t")?;
    line(out, &escape::shown(&pair.value))
}

/// Prints `{"revision":..,"count":..,"kvs":[..]}` in pieces.
struct JsonList {
    /// The text before the first pair, until it has been printed.
    opening: Option<String>,
    shown: Shown,
}

impl JsonList {
    /// Starts a list at `revision`, with `count` pairs in total. Prints nothing yet.
    fn begin(revision: Revision, count: u64, shown: Shown) -> Self {
        let opening = format!("{{\"revision\":{revision},\"count\":{count},\"kvs\":[");
        Self { opening: Some(opening), shown }
    }

    fn add(&mut self, out: &mut impl Write, pairs: &[KeyValue]) -> io::Result<()> {
        for pair in pairs {
            let object = match self.shown {
                Shown::Key => JsonPair::without_value(pair),
                Shown::Raw | Shown::Value | Shown::Pair => JsonPair::new(pair),
            };

            let separator = self.opening.as_deref().unwrap_or(",");
            out.write_all(separator.as_bytes())?;
            output::json_part(out, &object)?;
            self.opening = None;
        }
        Ok(())
    }

    fn end(self, out: &mut impl Write) -> io::Result<()> {
        if let Some(opening) = self.opening {
            out.write_all(opening.as_bytes())?;
        }
        line(out, b"]}")
    }
}

/// A key with its value and metadata, as it appears in JSON output.
#[derive(Serialize)]
pub(crate) struct JsonPair {
    key: String,
    /// Missing if only keys were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    create_revision: u64,
    mod_revision: u64,
    version: u64,
    /// In hexadecimal, as etcd's programs write it. Missing without a lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// Encoding of the value, if it is not plain text.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    /// Encoding of the key, if it is not plain text.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
}

/// Returns text unchanged and other bytes in base64, because JSON has no type for bytes. The second
/// part names the encoding.
pub(crate) fn json_text(bytes: &[u8]) -> (String, Option<&'static str>) {
    match str::from_utf8(bytes) {
        Ok(text) => (text.to_owned(), None),
        Err(_) => (STANDARD.encode(bytes), Some("base64")),
    }
}

impl JsonPair {
    pub(crate) fn new(pair: &KeyValue) -> Self {
        let (value, encoding) = json_text(&pair.value);
        Self { value: Some(value), encoding, ..Self::without_value(pair) }
    }

    pub(crate) fn without_value(pair: &KeyValue) -> Self {
        let (key, key_encoding) = json_text(&pair.key);
        Self {
            key,
            value: None,
            create_revision: pair.create_revision.get(),
            mod_revision: pair.mod_revision.get(),
            version: pair.version,
            lease: pair.lease.map(|lease| lease.to_string()),
            encoding: None,
            key_encoding,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: &[u8], value: &[u8]) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision: Revision::new(2),
            mod_revision: Revision::new(3),
            version: 2,
            lease: None,
        }
    }

    fn list(pages: &[&[KeyValue]]) -> io::Result<String> {
        let mut out = Vec::new();
        let mut list = JsonList::begin(Revision::new(9), 2, Shown::Pair);
        for page in pages {
            list.add(&mut out, page)?;
        }
        list.end(&mut out)?;
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    #[test]
    fn a_list_is_one_object_however_many_pages_it_came_in() -> io::Result<()> {
        let a = pair(b"a", b"1");
        let b = pair(b"b", b"\"");
        let expected = concat!(
            r#"{"revision":9,"count":2,"kvs":["#,
            r#"{"key":"a","value":"1","create_revision":2,"mod_revision":3,"version":2},"#,
            r#"{"key":"b","value":"\"","create_revision":2,"mod_revision":3,"version":2}"#,
            "]}\n",
        );

        assert_eq!(list(&[&[a.clone(), b.clone()]])?, expected);
        assert_eq!(list(&[&[a], &[], &[b]])?, expected);
        assert_eq!(list(&[])?, "{\"revision\":9,\"count\":2,\"kvs\":[]}\n");
        Ok(())
    }

    #[test]
    fn bytes_that_are_not_text_are_base64() -> io::Result<()> {
        let text = list(&[&[pair(b"k", b"\xff\x00")]])?;
        assert!(text.contains("\"key\":\"k\",\"value\":\"/wA=\""), "{text}");
        assert!(text.contains("\"encoding\":\"base64\"") && !text.contains("key_enc"), "{text}");

        let text = list(&[&[pair(b"\xff", b"v")]])?;
        assert!(text.contains("\"key\":\"/w==\",\"value\":\"v\""), "{text}");
        assert!(text.contains("\"key_encoding\":\"base64\""), "{text}");
        Ok(())
    }
}
