//! Turns a JSON, YAML or TOML document into keys: the path to a scalar is the key of its text.

use std::collections::{BTreeSet, HashMap};

use super::entry::{Entry, prefixed};
use crate::args::import::{ImportArgs, NullAction};
use crate::escape;

/// The maximum nesting of a document, which bounds the recursion over it.
pub(super) const MAX_DEPTH: usize = 64;

/// The names of a document's keys may take this much, plus a multiple of the document's size. Each
/// key repeats the names of its sections, so a small document could otherwise fill any memory.
const MAX_NAMES_BYTES: usize = 64 << 20;
const MAX_NAMES_FACTOR: usize = 16;

/// The maximum number of keys that a message names.
const MAX_NAMED: usize = 10;

/// Returns whether a value stands for an empty list or section.
pub(crate) fn is_placeholder(value: &[u8]) -> bool {
    matches!(value, b"[]" | b"{}")
}

/// A part of a document.
#[derive(Clone, Debug)]
pub(super) enum Element {
    Null,
    /// A string, or a number or a boolean as it is spelled.
    Scalar(Vec<u8>),
    /// The items are named by their positions, from 0.
    List(Vec<Child>),
    Map(Vec<Child>),
}

/// A field of a map, or an item of a list.
#[derive(Clone, Debug)]
pub(super) struct Child {
    pub(super) name: Vec<u8>,
    pub(super) line: u64,
    pub(super) element: Element,
}

impl Child {
    pub(super) fn item(index: usize, line: u64, element: Element) -> Self {
        Self { name: index.to_string().into_bytes(), line, element }
    }
}

impl Element {
    /// Creates a map. Fails if a name occurs twice, since programs disagree on which one counts.
    pub(super) fn map(fields: Vec<Child>) -> Result<Self, String> {
        let mut lines = HashMap::new();
        for Child { name, line, .. } in &fields {
            if let Some(first) = lines.insert(name, line) {
                let name = escape::abridged(name);
                return Err(format!("line {line} repeats {name} from line {first}: remove one"));
            }
        }
        Ok(Self::Map(fields))
    }
}

pub(super) fn too_deep(line: u64) -> String {
    format!("line {line} is nested more than {MAX_DEPTH} levels deep")
}

/// What the entries of a document do not show. The keys have `--prefix` applied.
#[derive(Default)]
pub(crate) struct Shape {
    /// Whether the file was read as a tree. A JSON file may consist of records instead.
    pub(super) is_tree: bool,
    /// The keys that have no entry because they are null.
    pub(crate) skipped: BTreeSet<Vec<u8>>,
    /// The keys that get the value of `--empty-section`.
    pub(super) empty_sections: BTreeSet<Vec<u8>>,
    /// The keys that get the text `[]`.
    pub(super) empty_lists: BTreeSet<Vec<u8>>,
    /// The paths that have fields or items below them.
    pub(super) parents: BTreeSet<Vec<u8>>,
    /// What the keys of each list start with.
    pub(super) lists: BTreeSet<Vec<u8>>,
}

/// Returns the entries of the document in `text`. `format` is the value of `--format` that stands
/// for it.
pub(super) fn flatten(
    root: Element,
    text: &str,
    format: &str,
    args: &ImportArgs,
    shape: &mut Shape,
) -> Result<Vec<Entry>, String> {
    shape.is_tree = true;
    let children = match root {
        Element::Null => Vec::new(),
        Element::Map(fields) => fields,
        Element::List(items) if args.format.is_some() => {
            shape.lists.insert(prefixed(&[], args));
            items
        }
        // More likely, these are records of a kind that is not known here.
        Element::List(_) => {
            return Err(format!(
                "the document is a list, so its items have no names: to import them as the keys \
                 0, 1 and so on, add --format {format}"
            ));
        }
        Element::Scalar(_) => {
            return Err("the document is a single value without a key: store it with 'kv-cli put \
                        KEY -', or add --format env if it has lines like NAME=VALUE"
                .into());
        }
    };

    let names_bytes = names_bytes(&children, 0, args.separator.len());
    let max_bytes = MAX_NAMES_BYTES + MAX_NAMES_FACTOR * text.len();
    if names_bytes > max_bytes {
        return Err(format!(
            "the names of the keys expand to {} MiB, which is more than {} MiB: shorten the names \
             of the large sections, or split the file",
            names_bytes >> 20,
            max_bytes >> 20
        ));
    }

    let mut entries = Vec::new();
    add(children, &[], args, &mut entries, shape)?;

    // No value suits every application, and the wrong one switches a route's TLS off.
    if args.empty_section.is_none() && !shape.empty_sections.is_empty() {
        return Err(format!(
            "these sections are empty, but a key needs a value: {}; add --empty-section true for \
             Traefik, which reads any other value as \"off\", or --empty-section '{{}}' to store \
             that text",
            name_keys(&shape.empty_sections)
        ));
    }
    Ok(entries)
}

/// Returns the size of the paths to all elements under `children`, whose own path has this size.
fn names_bytes(children: &[Child], path_bytes: usize, separator_bytes: usize) -> usize {
    let of_child = |Child { name, element, .. }: &Child| {
        let key_bytes = path_bytes + name.len();
        let (Element::List(below) | Element::Map(below)) = element else { return key_bytes };
        key_bytes.saturating_add(names_bytes(below, key_bytes + separator_bytes, separator_bytes))
    };
    children.iter().map(of_child).fold(0, usize::saturating_add)
}

/// Returns the first keys for a message, and the number of the others.
pub(super) fn name_keys(keys: &BTreeSet<Vec<u8>>) -> String {
    let mut names: Vec<_> = keys.iter().take(MAX_NAMED).map(|key| escape::abridged(key)).collect();
    if keys.len() > MAX_NAMED {
        names.push(format!("and {} more", keys.len() - MAX_NAMED));
    }
    names.join(", ")
}

/// Appends an entry for every leaf under `children`, with `path` in front of its key.
fn add(
    children: Vec<Child>,
    path: &[u8],
    args: &ImportArgs,
    entries: &mut Vec<Entry>,
    shape: &mut Shape,
) -> Result<(), String> {
    for Child { name, line, element } in children {
        let key = [path, &name].concat();
        let below = || [&key, args.separator.as_bytes()].concat();

        // In YAML, a list becomes null when its last item is removed.
        if matches!(element, Element::List(_) | Element::Null) {
            shape.lists.insert(prefixed(&below(), args));
        }

        let value = match (element, args.null) {
            (Element::Scalar(value), _) => value,
            // Empty lists and maps have no leaves, so they would vanish without a key of their own.
            (Element::List(items), _) if items.is_empty() => {
                shape.empty_lists.insert(prefixed(&key, args));
                b"[]".to_vec()
            }
            (Element::Map(fields), _) if fields.is_empty() => {
                shape.empty_sections.insert(prefixed(&key, args));
                let Some(value) = &args.empty_section else { continue };
                value.clone().into_bytes()
            }
            (Element::List(children) | Element::Map(children), _) => {
                shape.parents.insert(prefixed(&key, args));
                add(children, &below(), args, entries, shape)?;
                continue;
            }
            (Element::Null, Some(NullAction::Empty)) => Vec::new(),
            (Element::Null, Some(NullAction::Skip) | None) => {
                shape.skipped.insert(prefixed(&key, args));
                continue;
            }
        };

        entries.push(Entry::new(line, &key, value, args)?);
    }
    Ok(())
}
