//! Writes keys as a JSON document.

use std::fmt::Write;

use serde_json::Value;

use super::file::{Rejection, Setting};
use super::tree::{self, Element};
use crate::escape;
use crate::transfer::import;

pub(super) fn render(settings: &[Setting<'_>], separator: &str) -> Result<String, Rejection> {
    if let Some(binary) = settings.iter().find(|it| str::from_utf8(it.value).is_err()) {
        let why = "has a value that is not UTF-8: use --format yaml";
        return Err(Rejection::new(binary.name, why));
    }

    let text = print(&convert(Element::Map(tree::nest(settings, separator)?))) + "\n";
    if let Some(name) = import::listing_field(&text) {
        let why = "has a name with which 'apply' would read the JSON as a list of records: use \
                   --format yaml, or a shorter prefix";
        return Err(Rejection::new(name, why));
    }
    Ok(text)
}

fn convert(element: Element<'_>) -> Value {
    match element {
        Element::Value(bytes) => {
            let text = String::from_utf8_lossy(bytes);
            tree::literal(&text).unwrap_or_else(|| text.into())
        }
        Element::List(items) => items.into_iter().map(convert).collect(),
        Element::Map(fields) => fields.into_iter().map(|(name, it)| (name, convert(it))).collect(),
    }
}

/// Returns indented JSON without the characters that a terminal interprets or that YAML forbids.
pub(super) fn print(value: &Value) -> String {
    let mut text = String::new();
    for char in format!("{value:#}").chars() {
        // The line feeds inside strings are escaped already, and the others are layout.
        let is_control = char != '\n' && escape::is_control(char);
        if is_control || matches!(char, '\u{feff}' | '\u{fffe}' | '\u{ffff}') {
            let _ = write!(text, "\\u{:04x}", u32::from(char));
        } else {
            text.push(char);
        }
    }
    text
}
