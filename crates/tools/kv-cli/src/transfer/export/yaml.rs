//! Writes keys as a YAML document.
//!
//! The emitter of `yaml-rust2` is not used: it cannot write binary values, and leaves characters
//! unescaped that a terminal interprets. A string that needs quotes is written as in JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::file::{Rejection, Setting};
use super::json;
use super::tree::{self, Element};

/// YAML allows 1024 characters between the start of a name and its colon.
const MAX_NAME_CHARS: usize = 1000;

/// The words that some version of YAML does not read as strings.
const RESERVED: [&str; 9] = ["null", "true", "false", "yes", "no", "y", "n", "on", "off"];

pub(super) fn render(settings: &[Setting<'_>], separator: &str) -> Result<String, Rejection> {
    if let Some(long) = settings.iter().find(|it| string(it.name).chars().count() > MAX_NAME_CHARS)
    {
        return Err(Rejection::new(long.name, "is too long for a name in YAML: use --format json"));
    }

    let root = Element::Map(tree::nest(settings, separator)?);
    Ok(lines(&root).join("\n") + "\n")
}

/// Returns the lines of an element, without its own indentation.
fn lines(element: &Element<'_>) -> Vec<String> {
    let mut all = Vec::new();
    match element {
        Element::Value(value) => all.push(scalar(value)),
        Element::List(items) => {
            for (at, line) in items.iter().flat_map(|item| lines(item).into_iter().enumerate()) {
                let marker = if at == 0 { '-' } else { ' ' };
                all.push(format!("{marker} {line}"));
            }
        }
        Element::Map(fields) => {
            for (name, child) in fields {
                if let Element::Value(value) = child {
                    all.push(format!("{}: {}", string(name), scalar(value)));
                } else {
                    all.push(format!("{}:", string(name)));
                    all.extend(lines(child).iter().map(|line| format!("  {line}")));
                }
            }
        }
    }
    all
}

fn scalar(value: &[u8]) -> String {
    match str::from_utf8(value) {
        Ok(text) if tree::literal(text).is_some() => text.to_owned(),
        Ok(text) => string(text),
        Err(_) => format!("!!binary {}", STANDARD.encode(value)),
    }
}

/// Quotes a text unless every parser reads it as that string.
fn string(text: &str) -> String {
    let is_plain = text.starts_with(|char: char| char.is_ascii_alphabetic())
        && text.chars().all(|char| char.is_ascii_alphanumeric() || "_-./".contains(char))
        && !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_plain { text.to_owned() } else { json::print(&text.into()) }
}
