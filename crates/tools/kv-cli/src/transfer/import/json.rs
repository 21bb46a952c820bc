//! Reads JSON that is not one record per line: a listing of records, or any other document.
//!
//! A *record* is an object with a `key` and a `value`. A *listing* is the result of a query to
//! Quorate, etcd or Consul. In any other *document*, each field becomes a key.
//!
//! Values stay raw text until their meaning is known. So numbers keep their digits, repeated names
//! are noticed, and every value knows its line.

use std::fmt;

use jsonc_parser::tokens::Token;
use jsonc_parser::{Scanner, ScannerOptions};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::entry::Entry;
use super::records::{Origin, Records};
use super::text::LineIndex;
use super::tree::{self, Child, Element, MAX_DEPTH, Shape};
use crate::args::import::{FileFormat, ImportArgs};

/// The fields of an object, in their order.
#[derive(Default)]
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

impl<'a> Fields<'a> {
    /// Returns no fields for anything but an object.
    fn of(value: &'a RawValue) -> Self {
        serde_json::from_str(value.get()).unwrap_or_default()
    }

    fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().find(|(field, _)| field == name).map(|(_, value)| *value)
    }

    /// Returns whether there is a field `key`. Its case is ignored, so that a misspelt record is
    /// rejected and not imported as a document.
    fn is_record(&self) -> bool {
        self.0.iter().any(|(name, _)| name.eq_ignore_ascii_case("key"))
    }
}

pub(super) fn is_record(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    serde_json::from_str::<Fields<'_>>(&line).is_ok_and(|fields| fields.is_record())
}

/// Returns whether a text is a single JSON value.
pub(super) fn is_valid(text: &str) -> bool {
    serde_json::from_str::<&RawValue>(text).is_ok()
}

/// Replaces comments and trailing commas with spaces, so that all else keeps its line and column.
pub(super) fn strict(text: &str) -> String {
    let mut bytes = text.as_bytes().to_vec();
    let mut scanner = Scanner::new(text, &ScannerOptions::default());
    let mut is_after_value = false;
    // The offset of the previous token, if that is a comma after a value.
    let mut comma: Option<usize> = None;

    // The text from an invalid token onwards stays as it is, for the parser to report.
    while let Ok(Some(token)) = scanner.scan() {
        let start = scanner.token_start();
        if matches!(token, Token::CommentLine(_) | Token::CommentBlock(_)) {
            for line in bytes[start..scanner.token_end()].split_mut(|byte| *byte == b'\n') {
                line.fill(b' ');
            }
            continue;
        }

        if let (Some(at), Token::CloseBrace | Token::CloseBracket) = (comma, &token) {
            bytes[at] = b' ';
        }
        comma = (is_after_value && token == Token::Comma).then_some(start);
        is_after_value =
            !matches!(token, Token::OpenBrace | Token::OpenBracket | Token::Comma | Token::Colon);
    }
    String::from_utf8(bytes).expect("tokens consist of whole characters")
}

/// Records, and what their surroundings tell about them.
struct Listing<'a> {
    records: Vec<&'a RawValue>,
    origin: Option<Origin>,
    /// The number of keys that matched the query, including those beyond its limit.
    count: usize,
}

impl<'a> Listing<'a> {
    /// Returns `None` if the value is an ordinary document.
    fn of(value: &'a RawValue) -> Option<Self> {
        if let Ok(records) = serde_json::from_str::<Vec<&RawValue>>(value.get()) {
            return Self::of_array(records);
        }

        let fields = Fields::of(value);
        if fields.is_record() {
            return Some(Self { records: vec![value], origin: None, count: 0 });
        }
        Self::of_range_response(&fields)
    }

    /// Reads an array of records, as Consul writes it. The first item decides.
    fn of_array(records: Vec<&'a RawValue>) -> Option<Self> {
        let first = records.first().copied().map(Fields::of);
        if first.as_ref().is_some_and(|first| !first.is_record()) {
            return None;
        }

        let flags = first.and_then(|first| first.get("flags").or(first.get("Flags")));
        let origin = flags.is_some().then_some(Origin::Consul);
        Some(Self { records, origin, count: 0 })
    }

    /// Reads an object with its records in `kvs`, as `etcdctl get` and `kv-cli get` write it.
    fn of_range_response(fields: &Fields<'a>) -> Option<Self> {
        const RESPONSE_FIELDS: [&str; 5] = ["header", "revision", "count", "more", "kvs"];

        let header = fields.get("header").map(Fields::of);
        let origin = if header.is_some_and(|header| header.get("revision").is_some()) {
            Some(Origin::Etcd)
        } else if fields.get("revision").is_some() && fields.get("count").is_some() {
            Some(Origin::Quorate)
        } else {
            None
        };

        // Any other field belongs to a document, and must not be dropped.
        let is_bare = fields.0.iter().all(|(name, _)| RESPONSE_FIELDS.contains(&name.as_str()));
        let records = match fields.get("kvs") {
            Some(records) if origin.is_some() || is_bare => {
                serde_json::from_str(records.get()).ok()?
            }
            // etcdctl leaves out an empty list, and so does `get --count-only`.
            None if origin.is_some() && is_bare => Vec::new(),
            _ => return None,
        };

        // etcd's HTTP gateway puts numbers in quotes.
        let count =
            fields.get("count").and_then(|count| count.get().trim_matches('"').parse().ok());
        Some(Self { records, origin, count: count.unwrap_or(0) })
    }
}

/// Returns a field because of which an object would be read as a listing, and not as a document.
pub(crate) fn listing_field(object: &str) -> Option<String> {
    let value = serde_json::from_str(object).ok()?;
    Listing::of(value)?;

    let is_telling = |name: &String| {
        name.eq_ignore_ascii_case("key") || ["kvs", "header", "revision"].contains(&name.as_str())
    };
    Fields::of(value).0.into_iter().map(|(name, _)| name).find(is_telling)
}

/// Reads a text whose lines end with `\n`.
pub(super) fn read(
    text: &str,
    args: &ImportArgs,
    warnings: &mut Vec<String>,
    shape: &mut Shape,
) -> Result<Vec<Entry>, String> {
    let text = &strict(text);
    let file = File { text, lines: LineIndex::new(text) };
    let values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let values = values.collect::<Result<Vec<_>, _>>().map_err(|error| file.invalid(&error))?;

    let is_document = args.format == Some(FileFormat::Json);
    let mut records = Records::new(args);
    let mut entries = Vec::new();

    // The file is either one document, or any number of listings.
    for &value in &values {
        let line = file.line_of(value);
        let listing = if is_document { None } else { Listing::of(value) };
        let listing = match listing {
            Some(_) if args.format.is_none() && values.len() == 1 && is_lone_record(value) => {
                return Err("the object has a field \"key\", so it could be a document or a \
                            record: add --format json to import each field as a key, or --format \
                            quorate, consul or etcd for a record from that program"
                    .into());
            }
            Some(listing) => listing,
            None if args.format.is_some() && !is_document => {
                return Err(format!(
                    "line {line} has no records with a \"key\" and a \"value\": to import each \
                     field of a document as a key, use --format json"
                ));
            }
            None if values.len() > 1 => {
                return Err(format!(
                    "the file has {} JSON values, and the one in line {line} is not a record with \
                     a \"key\" and a \"value\": import one document at a time",
                    values.len()
                ));
            }
            None => return tree::flatten(file.element(value, 0)?, text, "json", args, shape),
        };

        let Listing { records: listed, origin, count } = listing;
        if listed.is_empty() && args.format.is_none() {
            warnings.push(
                "the file was read as a query without keys; for a document, add --format json"
                    .into(),
            );
        }
        // A copy would lack the other keys, and `apply --prune` would delete them.
        if count > listed.len() {
            return Err(format!(
                "the file has only {} of the {count} keys of its query: repeat the query without a \
                 limit, or pass just these records, as with jq -c '.kvs[]'",
                listed.len()
            ));
        }

        for record in listed {
            entries.extend(records.add(file.line_of(record), record.get(), origin)?);
        }
    }

    records.finish(warnings)?;
    Ok(entries)
}

fn is_lone_record(value: &RawValue) -> bool {
    value.get().starts_with('{') && Fields::of(value).is_record()
}

/// Returns the parser's message without its position.
pub(super) fn reason(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.rsplit_once(" at line ").map_or(&*message, |(reason, _)| reason).to_owned()
}

/// The text of a JSON file, with an index that maps values to line numbers.
struct File<'a> {
    text: &'a str,
    lines: LineIndex,
}

impl File<'_> {
    /// Returns the line in which a value starts. It must be borrowed from the text.
    fn line_of(&self, value: &RawValue) -> u64 {
        let offset = value.get().as_ptr().addr() - self.text.as_ptr().addr();
        self.lines.line_at(offset)
    }

    /// Describes a syntax error, with a guess at the cause.
    fn invalid(&self, error: &serde_json::Error) -> String {
        if error.is_eof() {
            return "the JSON ends too early, so the file is incomplete".into();
        }

        let number = error.line();
        let column = error.column();
        let line = self.text.lines().nth(number.saturating_sub(1)).unwrap_or_default();
        let rest = line.get(column.saturating_sub(1)..).unwrap_or_default();

        let why = match rest.chars().next() {
            Some('/' | '#') => "comments start with //, or stand between /* and */".into(),
            Some('\'' | '“' | '„') => "strings need straight double quotes".into(),
            Some('\u{a0}') => "it has a no-break space".into(),
            Some(',') => "it has a stray or trailing comma".into(),
            _ => reason(error),
        };
        format!("line {number} is not valid JSON at column {column}: {why}")
    }

    /// Converts a value at this nesting depth into a tree.
    fn element(&self, value: &RawValue, depth: usize) -> Result<Element, String> {
        let text = value.get();
        let line = self.line_of(value);
        if depth > MAX_DEPTH {
            return Err(tree::too_deep(line));
        }

        // The first pass has checked everything but the escapes for surrogates.
        let invalid = |error| format!("line {line} is not valid JSON: {}", reason(&error));
        let mut children = Vec::new();
        match text.bytes().next() {
            Some(b'{') => {
                let Fields(fields) = serde_json::from_str(text).map_err(invalid)?;
                for (name, value) in fields {
                    let line = self.line_of(value);
                    let element = self.element(value, depth + 1)?;
                    children.push(Child { name: name.into_bytes(), line, element });
                }
                Element::map(children)
            }
            Some(b'[') => {
                for value in serde_json::from_str::<Vec<&RawValue>>(text).map_err(invalid)? {
                    let element = self.element(value, depth + 1)?;
                    children.push(Child::item(children.len(), self.line_of(value), element));
                }
                Ok(Element::List(children))
            }
            Some(b'"') => {
                Ok(Element::Scalar(serde_json::from_str::<String>(text).map_err(invalid)?.into()))
            }
            Some(b'n') => Ok(Element::Null),
            // Numbers and booleans keep their spelling.
            _ => Ok(Element::Scalar(text.into())),
        }
    }
}
