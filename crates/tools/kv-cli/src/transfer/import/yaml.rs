//! Reads a YAML document.
//!
//! The tree is built from the parser's events, because they have each scalar as it is spelled: `no`
//! does not become `false`, nor `010` a number.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::str::Chars;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use yaml_rust2::parser::{Event, Parser, Tag};
use yaml_rust2::scanner::TScalarStyle;

use super::text::check_unquoted;
use super::tree::{self, Child, Element, MAX_DEPTH};
use crate::args::import::ImportArgs;
use crate::escape;

/// The maximum memory for copies of anchored elements. Aliases of aliases grow exponentially.
const MAX_COPIED_BYTES: usize = 64 << 20;

/// Returns whether the last line with content opens a block scalar, as `key: |` does.
fn ends_with_block_header(text: &str) -> bool {
    let line = text.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default();
    line.split(" #").next().unwrap_or(line).trim_end().ends_with(['|', '>'])
}

/// Returns the only document, or the one that `--document` selects.
pub(super) fn parse(text: &str, args: &ImportArgs) -> Result<Element, String> {
    // At the very end of its input, the parser gives an empty block scalar a line feed. An explicit
    // end of the document prevents that.
    let text = if text.ends_with('\n') && ends_with_block_header(text) {
        Cow::Owned(format!("{text}...\n"))
    } else {
        Cow::Borrowed(text)
    };

    let parser = Parser::new_from_str(&text);
    let mut reader = Reader { text: &text, parser, anchors: HashMap::new(), copied_bytes: 0 };
    let mut documents = Vec::new();
    loop {
        match reader.next()? {
            (Event::StreamEnd, _) => break,
            (Event::StreamStart | Event::DocumentStart | Event::DocumentEnd, _) => {}
            (event, line) => documents.push(reader.element(event, line, 0)?),
        }
    }
    // A `---` at the end of a file starts a document without content.
    documents.retain(|document| !matches!(document, Element::Null));

    let count = documents.len();
    let root = match args.document {
        None if count > 1 => {
            return Err(format!(
                "the file has {count} YAML documents: choose one with --document N, from 1"
            ));
        }
        None => documents.pop().unwrap_or(Element::Null),
        Some(number) => (1..)
            .zip(documents)
            .find_map(|(at, document)| (at == number).then_some(document))
            .ok_or_else(|| format!("there is no document {number}: the file has {count}"))?,
    };
    Ok(root)
}

/// Builds elements from the parser's events, by recursive descent.
struct Reader<'a> {
    text: &'a str,
    parser: Parser<Chars<'a>>,
    /// The completed elements that have an anchor (`&name`), by the parser's number for it.
    anchors: HashMap<usize, Element>,
    /// The memory that counts towards [`MAX_COPIED_BYTES`].
    copied_bytes: usize,
}

impl Reader<'_> {
    /// Returns the next event and its line.
    fn next(&mut self) -> Result<(Event, u64), String> {
        let (event, marker) = self.parser.next_token().map_err(|error| {
            let number = error.marker().line();
            let line = self.text.lines().nth(number.saturating_sub(1)).unwrap_or_default();
            let hint = if line.trim_start_matches(' ').starts_with('\t') {
                "is indented with a tab: use spaces".to_owned()
            } else {
                format!("is not valid YAML: {}", error.info())
            };
            format!("line {number} {}", check_unquoted(line).err().unwrap_or(hint))
        })?;
        Ok((event, marker.line() as u64))
    }

    /// Reads the element that starts with `event`.
    fn element(&mut self, event: Event, line: u64, depth: usize) -> Result<Element, String> {
        if depth > MAX_DEPTH {
            return Err(tree::too_deep(line));
        }

        let (element, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => (scalar(text, style, tag, line)?, anchor),
            Event::SequenceStart(anchor, tag) => {
                standard_tag(tag, line)?;
                (self.list(depth)?, anchor)
            }
            Event::MappingStart(anchor, tag) => {
                standard_tag(tag, line)?;
                (self.map(depth)?, anchor)
            }
            Event::Alias(anchor) => {
                let Some(element) = self.anchors.get(&anchor) else {
                    return Err(format!("line {line}: an alias contains itself"));
                };
                return copy(element, line, depth, &mut self.copied_bytes);
            }
            _ => return Err(format!("line {line} is not valid YAML: expected a value")),
        };

        // The parser numbers anchors from 1.
        if anchor > 0 {
            self.anchors.insert(anchor, copy(&element, line, depth, &mut self.copied_bytes)?);
        }
        Ok(element)
    }

    fn list(&mut self, depth: usize) -> Result<Element, String> {
        let mut items = Vec::new();
        loop {
            let (event, line) = self.next()?;
            if event == Event::SequenceEnd {
                return Ok(Element::List(items));
            }

            let element = self.element(event, line, depth + 1)?;
            items.push(Child::item(items.len(), line, element));
        }
    }

    fn map(&mut self, depth: usize) -> Result<Element, String> {
        let mut fields = Vec::new();
        let mut merged = Vec::new();

        loop {
            // Reads a field's name. Only an unquoted, untagged `<<` is the merge key.
            let (event, line) = self.next()?;
            let plain = match &event {
                Event::MappingEnd => break,
                Event::Scalar(text, TScalarStyle::Plain, _, None) => Some(text.clone()),
                _ => None,
            };
            let is_merge = plain.as_deref() == Some("<<");
            let name = match (self.element(event, line, depth + 1)?, plain) {
                (Element::Scalar(name), _) => name,
                // As a name, `null` is a word like any other.
                (Element::Null, Some(name)) if !name.is_empty() => name.into_bytes(),
                _ => {
                    return Err(format!(
                        "line {line} has a name that is not text: put it in quotes, or render the \
                         file first if it is a template"
                    ));
                }
            };

            let (event, value_line) = self.next()?;
            let element = self.element(event, value_line, depth + 1)?;
            if is_merge {
                merge(element, line, &mut merged)?;
            } else {
                fields.push(Child { name, line, element });
            }
        }

        // A map's own fields override merged ones, and earlier merged ones override later ones.
        if !merged.is_empty() {
            let mut names: HashSet<_> = fields.iter().map(|field| field.name.clone()).collect();
            fields.extend(merged.into_iter().filter(|field| names.insert(field.name.clone())));
        }
        Element::map(fields)
    }
}

/// Adds the fields that `<<: element` stands for.
fn merge(element: Element, line: u64, merged: &mut Vec<Child>) -> Result<(), String> {
    match element {
        Element::Map(fields) => merged.extend(fields),
        Element::List(items) => {
            items.into_iter().try_for_each(|item| merge(item.element, line, merged))?;
        }
        _ => return Err(format!("line {line}: << can only merge mappings")),
    }
    Ok(())
}

/// Clones an element within the limits on depth and memory.
fn copy(
    element: &Element,
    line: u64,
    depth: usize,
    copied_bytes: &mut usize,
) -> Result<Element, String> {
    let mut pending = vec![(element, depth)];
    while let Some((element, depth)) = pending.pop() {
        if depth > MAX_DEPTH {
            return Err(tree::too_deep(line));
        }
        match element {
            Element::Null => {}
            Element::Scalar(text) => *copied_bytes += text.len(),
            Element::List(children) | Element::Map(children) => {
                for child in children {
                    *copied_bytes += size_of::<Child>() + child.name.len();
                    pending.push((&child.element, depth + 1));
                }
            }
        }
    }

    if *copied_bytes > MAX_COPIED_BYTES {
        let limit = MAX_COPIED_BYTES >> 20;
        return Err(format!("line {line}: anchors and aliases expand to more than {limit} MiB"));
    }
    Ok(element.clone())
}

fn scalar(
    text: String,
    style: TScalarStyle,
    tag: Option<Tag>,
    line: u64,
) -> Result<Element, String> {
    let is_plain = style == TScalarStyle::Plain;
    if is_plain {
        check_unquoted(&text).map_err(|why| format!("line {line} {why}"))?;
    }

    Ok(match standard_tag(tag, line)?.as_deref() {
        None if is_plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL") => Element::Null,
        Some("null") => Element::Null,
        Some("binary") => {
            let digits: String = text.split_ascii_whitespace().collect();
            let bytes = STANDARD
                .decode(digits)
                .map_err(|_| format!("line {line}: !!binary is not valid base64"))?;
            Element::Scalar(bytes)
        }
        _ => Element::Scalar(text.into_bytes()),
    })
}

/// Returns the name of a tag such as `!!str`. Other tags, such as `!include` or `!vault`, mean that
/// the text is not the value.
fn standard_tag(tag: Option<Tag>, line: u64) -> Result<Option<String>, String> {
    const KNOWN: [&str; 9] =
        ["str", "int", "float", "bool", "null", "binary", "timestamp", "seq", "map"];

    let Some(Tag { handle, suffix }) = tag else { return Ok(None) };
    if handle == "tag:yaml.org,2002:" && KNOWN.contains(&suffix.as_str()) {
        return Ok(Some(suffix));
    }

    Err(format!(
        "line {line} has the tag {}, which only its application can resolve: remove it, or put the \
         value in quotes if it starts with !",
        escape::abridged((handle + &suffix).as_bytes())
    ))
}
