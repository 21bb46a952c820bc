//! [`Document`]: a structured value as a flat list of fields, such as `spec.replicas` with `3`.
//!
//! Anybody who may write a key chooses what is parsed here, so the depth, the number of fields and
//! their size are limited. A value that exceeds a limit, or is malformed, has no document.

mod json;

use std::fmt::Write;

/// What is nested deeper is one field.
const MAX_DEPTH: usize = 24;

const MAX_FIELDS: usize = 50_000;

/// The size of all paths and values. A long name is repeated in the path of each field below it.
const MAX_TEXT_BYTES: usize = 8 << 20;

pub(crate) struct Document {
    pub(crate) fields: Vec<Field>,
}

pub(crate) struct Field {
    pub(crate) path: String,
    /// In JSON's notation, so that `"1"` differs from `1`.
    pub(crate) value: String,
}

impl Document {
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let mut fields = Fields::default();
        json::read(value, &mut fields)?;
        Some(Self { fields: fields.list })
    }
}

/// Collects the fields that a parser finds. Its methods return `None` at a limit.
#[derive(Default)]
struct Fields {
    list: Vec<Field>,
    path: String,
    depth: usize,
    text_bytes: usize,
}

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
