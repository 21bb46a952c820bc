//! Nests keys into the maps and lists of a document, which reverses what `import` does.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::file::{Rejection, Setting};
use crate::escape;
use crate::transfer::import::is_placeholder;

/// Below this depth, names keep their separators. It is within the depth that `import` reads.
const MAX_DEPTH: usize = 32;

/// Every JSON parser reads a number of this length exactly.
const MAX_NUMBER_BYTES: usize = 15;

pub(super) enum Element<'a> {
    Value(&'a [u8]),
    List(Vec<Element<'a>>),
    Map(Fields<'a>),
}

pub(super) type Fields<'a> = BTreeMap<&'a str, Element<'a>>;

/// Returns the fields of the root, which is never a list. The settings are sorted by name.
pub(super) fn nest<'a>(settings: &[Setting<'a>], separator: &str) -> Result<Fields<'a>, Rejection> {
    // Beside `allow: []`, no application would look for `allow/0`. Either key may be the stale one.
    for placeholder in settings.iter().filter(|it| is_placeholder(it.value)) {
        let path = format!("{}{separator}", placeholder.name);
        let next = settings.get(settings.partition_point(|it| it.name < path.as_str()));

        if let Some(hidden) = next.filter(|it| it.name.starts_with(&path)) {
            let why = format!(
                "stands for an empty list or section, and would hide {}: delete whichever is \
                 outdated, or export without --format",
                escape::abridged(hidden.name.as_bytes())
            );
            return Err(Rejection::new(placeholder.name, why));
        }
    }

    Ok(fields(settings, separator, 0))
}

fn fields<'a>(settings: &[Setting<'a>], separator: &str, depth: usize) -> Fields<'a> {
    let names: BTreeSet<_> = settings.iter().map(|setting| setting.name).collect();

    let mut map = Fields::new();
    let mut sections: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for &Setting { name, value } in settings {
        match name.split_once(separator) {
            // A field has either a value or children, so `a/b` keeps its whole name beside `a`.
            Some((section, name)) if depth < MAX_DEPTH && !names.contains(section) => {
                sections.entry(section).or_default().push(Setting { name, value });
            }
            _ => _ = map.insert(name, Element::Value(value)),
        }
    }

    for (name, children) in sections {
        map.insert(name, list_or_map(fields(&children, separator, depth + 1)));
    }
    map
}

/// Returns a list if the names are exactly 0, 1 and so on.
fn list_or_map(mut fields: Fields<'_>) -> Element<'_> {
    let positions = (0..fields.len()).map(|position| position.to_string());
    if !positions.clone().all(|name| fields.contains_key(&*name)) {
        return Element::Map(fields);
    }
    Element::List(positions.filter_map(|name| fields.remove(&*name)).collect())
}

/// Returns the number, boolean or empty collection that a value spells, if any.
///
/// The store has no types. A value such as `1.10` or `007` stays a string, because an application
/// would lose digits of it as a number.
pub(super) fn literal(text: &str) -> Option<Value> {
    let is_number = text.len() <= MAX_NUMBER_BYTES
        && text.bytes().all(|byte| byte.is_ascii_digit() || b"-.".contains(&byte));
    if !is_number && !matches!(text, "true" | "false" | "{}" | "[]") {
        return None;
    }

    let value: Value = serde_json::from_str(text).ok()?;
    let spelling = value.to_string();
    (spelling == text).then_some(value)
}
