//! Reads a structured value as a flat list of fields, such as `spec.replicas` with `3`.
//!
//! Anybody who may write a key chooses what is parsed here, so the depth, the number of fields and
//! their size are limited. A value that exceeds a limit, or is malformed, has no fields.

mod cbor;
mod json;
mod protobuf;
mod schema;

use std::fmt::Write;

use crate::json::base64;

/// A value that is nested deeper becomes a single field, or in CBOR an error.
const MAX_DEPTH: usize = 32;

const MAX_FIELDS: usize = 50_000;

/// The size of all paths and values. A long name is repeated in the path of each field below it.
const MAX_TEXT_BYTES: usize = 8 << 20;

#[derive(Debug, PartialEq)]
pub(crate) struct Field {
    pub(crate) path: String,
    /// In JSON's notation, so that `"1"` differs from `1`.
    pub(crate) value: String,
}

/// Returns the fields of a JSON object or array, or of an object as Kubernetes stores it.
pub(crate) fn parse(value: &[u8]) -> Option<Vec<Field>> {
    let mut fields = Fields::default();
    if let Some(rest) = value.strip_prefix(protobuf::MAGIC) {
        protobuf::read(rest, &mut fields)?;
    } else if let Some(rest) = value.strip_prefix(cbor::MAGIC) {
        cbor::read(rest, &mut fields)?;
    } else if looks_structured(value) {
        json::read(value, &mut fields)?;
    } else {
        return None;
    }
    Some(fields.list)
}

/// Returns whether a value begins like a structured one.
pub(crate) fn looks_structured(value: &[u8]) -> bool {
    let beginnings = [protobuf::MAGIC, cbor::MAGIC, b"{", b"["];
    beginnings.iter().any(|it| value.trim_ascii_start().starts_with(it))
}

/// Collects the fields that a parser finds. Its methods return `None` at a limit.
#[derive(Default)]
struct Fields {
    list: Vec<Field>,
    path: String,
    depth: usize,
    text_bytes: usize,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Name(&'a str),
    Index(usize),
}

impl Fields {
    /// Lets `read` add the fields that lie one step below the current path.
    fn below(&mut self, step: Step<'_>, read: impl FnOnce(&mut Self) -> Option<()>) -> Option<()> {
        let length = self.path.len();
        let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"_-".contains(&it);
        match step {
            Step::Name(name) if !name.is_empty() && name.bytes().all(is_plain) => {
                write!(self.path, "{}{name}", if length == 0 { "" } else { "." })
            }
            // Without quotes, the name `a.b` would look like `b` below `a`.
            Step::Name(name) => write!(self.path, "[{}]", quote(name)),
            Step::Index(index) => write!(self.path, "[{index}]"),
        }
        .ok()?;

        self.depth += 1;
        let result = read(self);
        self.depth -= 1;

        self.path.truncate(length);
        result
    }

    fn is_deepest(&self) -> bool {
        self.depth >= MAX_DEPTH
    }

    fn push(&mut self, value: impl Into<String>) -> Option<()> {
        let field = Field { path: self.path.clone(), value: value.into() };
        self.text_bytes += field.path.len() + field.value.len();
        self.list.push(field);
        (self.list.len() <= MAX_FIELDS && self.text_bytes <= MAX_TEXT_BYTES).then_some(())
    }
}

fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Writes bytes as a string if they are text. Others get a notation that no string has.
fn quote_bytes(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| format!("base64({})", base64(bytes)), quote)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn fixture(name: &str) -> Vec<u8> {
        std::fs::read(format!("{}/tests/kubernetes/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    fn lines(name: &str) -> Vec<String> {
        let fields = parse(&fixture(name)).expect(name);
        let mut lines: Vec<_> =
            fields.iter().map(|it| format!("{}: {}", it.path, it.value)).collect();
        lines.sort();
        lines
    }

    #[test]
    fn a_stored_object_has_the_fields_that_kubectl_shows() {
        for name in ["configmap", "deployment-2", "lease", "node", "widget"] {
            let mut expected = lines(&format!("{name}.json"));
            // The API server derives this field from the key's revision.
            expected.retain(|line| !line.starts_with("metadata.resourceVersion"));
            // `kubectl` shows a time that is not set as null.
            expected.retain(|line| !line.ends_with("Time: null"));
            assert_eq!(lines(&format!("{name}.bin")), expected);
        }
    }

    #[test]
    fn a_kind_outside_the_table_has_metadata_and_numbered_fields() {
        let lines = lines("ingressclass.bin");
        for line in [r#"2.1: "example.com/edge""#, r#"metadata.name: "edge""#] {
            assert!(lines.iter().any(|it| it == line), "{lines:#?}");
        }
    }

    #[test]
    fn damaged_objects_cause_no_panic() {
        for name in ["lease.bin", "ingressclass.bin", "widget.bin"] {
            let intact = fixture(name);
            for at in 0..intact.len() {
                parse(&intact[..at]);
                for byte in [0, 0x1b, 0x7f, 0x9b, 0xff] {
                    parse(&[&intact[..at], &[byte], &intact[at + 1..]].concat());
                }
            }
        }
    }

    #[test]
    fn nesting_and_announced_lengths_are_limited() {
        assert_eq!(parse(&[cbor::MAGIC, &vec![0x81; 100_000], &[0]].concat()), None);
        assert_eq!(parse(&[cbor::MAGIC, &[0x9b], &[0xff; 8], &[0]].concat()), None);

        let mut nested = Vec::new();
        for _ in 0..4_000 {
            let length = [nested.len() & 0x7f | 0x80, nested.len() >> 7];
            nested.splice(..0, [0x12, length[0], length[1]].map(|it| u8::try_from(it).unwrap()));
        }
        let fields = parse(&[protobuf::MAGIC, &nested].concat()).unwrap();
        assert_eq!(fields[2].path.split('.').count(), MAX_DEPTH);
    }
}
