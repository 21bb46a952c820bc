//! Reads a TOML document.
//!
//! Numbers and dates are copied from the text, so they keep their spelling as in JSON and YAML.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::text::{LineIndex, check_unquoted};
use super::tree::{self, Child, Element, MAX_DEPTH};

pub(super) fn is_valid(text: &str) -> bool {
    DeTable::parse(text).is_ok()
}

/// Returns the root table.
pub(super) fn parse(text: &str) -> Result<Element, String> {
    let file = File { text, lines: LineIndex::new(text) };
    let root = DeTable::parse(text).map_err(|error| file.invalid(&error))?;
    file.table(root.get_ref(), 0)
}

struct File<'a> {
    text: &'a str,
    lines: LineIndex,
}

impl File<'_> {
    /// Describes a syntax error. The parser's own report quotes the line, which may hold a secret.
    fn invalid(&self, error: &toml::de::Error) -> String {
        let usual = format!("is not valid TOML: {}", error.message());
        let Some(span) = error.span() else { return format!("the file {usual}") };

        let line = self.lines.line_at(span.start);
        let unexpected = self.text.get(span).unwrap_or_default();
        format!("line {line} {}", check_unquoted(unexpected).err().unwrap_or(usual))
    }

    fn table(&self, table: &DeTable<'_>, depth: usize) -> Result<Element, String> {
        // The parser sorts by name, but keys are listed in the order of the file.
        let mut fields: Vec<_> = table.iter().collect();
        fields.sort_by_key(|(name, _)| name.span().start);

        let mut children = Vec::new();
        for (name, value) in fields {
            let line = self.lines.line_at(name.span().start);
            let element = self.element(value, line, depth + 1)?;
            children.push(Child { name: name.get_ref().as_bytes().to_vec(), line, element });
        }
        Ok(Element::Map(children))
    }

    fn element(
        &self,
        value: &Spanned<DeValue<'_>>,
        line: u64,
        depth: usize,
    ) -> Result<Element, String> {
        if depth > MAX_DEPTH {
            return Err(tree::too_deep(line));
        }

        match value.get_ref() {
            DeValue::Table(table) => self.table(table, depth),
            DeValue::Array(items) => {
                let mut children = Vec::new();
                for item in items {
                    let line = self.lines.line_at(item.span().start);
                    let element = self.element(item, line, depth + 1)?;
                    children.push(Child::item(children.len(), line, element));
                }
                Ok(Element::List(children))
            }
            DeValue::String(text) => Ok(Element::Scalar(text.as_bytes().to_vec())),
            other if is_invalid_number(other) => {
                Err(format!("line {line} is not valid TOML: invalid number"))
            }
            _ => Ok(Element::Scalar(self.text[value.span()].into())),
        }
    }
}

/// The parser leaves the last check of a number to its conversion.
fn is_invalid_number(value: &DeValue<'_>) -> bool {
    match value {
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix()).is_err(),
        DeValue::Float(number) => number.as_str().parse::<f64>().is_err(),
        _ => false,
    }
}
