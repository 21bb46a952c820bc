//! Prints changes of keys, for `watch` and `history`.

use std::collections::HashMap;
use std::io::{self, Write};

use kv_client::kv_proto::{Event, EventKind};
use serde::Serialize;

use crate::escape;
use crate::output::pairs::JsonPair;
use crate::output::{self, Format};

pub(crate) fn name(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Put => "put",
        EventKind::Delete => "delete",
    }
}

/// Prints a change: its revision, `put` or `delete`, the key and the value, separated by tabs.
/// The previous value follows, if it was requested; then a deletion has an empty value.
pub(crate) fn text(out: &mut impl Write, event: &Event) -> io::Result<()> {
    fields(out, event)?;
    out.write_all(b"\n")
}

/// As [`text`], without the newline.
fn fields(out: &mut impl Write, event: &Event) -> io::Result<()> {
    write!(out, "{}\t{}\t", event.kv.mod_revision, name(event.kind))?;
    out.write_all(&escape::shown(&event.kv.key))?;

    if event.kind == EventKind::Put || event.prev.is_some() {
        out.write_all(b"\t")?;
        out.write_all(&escape::shown(&event.kv.value))?;
    }
    if let Some(prev) = &event.prev {
        out.write_all(b"\t")?;
        out.write_all(&escape::shown(&prev.value))?;
    }
    Ok(())
}

/// Who has made a change, and when.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Author {
    /// `None` for an anonymous client, and for the cluster itself.
    pub(crate) user: Option<String>,
    pub(crate) time: String,
}

#[derive(Serialize)]
pub(crate) struct JsonEvent {
    event: &'static str,
    #[serde(flatten)]
    pair: JsonPair,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev: Option<JsonPair>,
    #[serde(flatten)]
    author: Option<Author>,
}

impl From<&Event> for JsonEvent {
    fn from(event: &Event) -> Self {
        let pair = match event.kind {
            EventKind::Put => JsonPair::new(&event.kv),
            EventKind::Delete => JsonPair::without_value(&event.kv),
        };

        Self {
            event: name(event.kind),
            pair,
            prev: event.prev.as_ref().map(JsonPair::new),
            author: None,
        }
    }
}

/// Prints a list of changes. If the authors of any revisions are known, user and time follow.
pub(crate) fn print(
    out: &mut impl Write,
    format: Format,
    events: &[Event],
    authors: &HashMap<u64, Author>,
) -> io::Result<()> {
    let author_of = |event: &Event| authors.get(&event.kv.mod_revision.get()).cloned();

    match format {
        Format::Json => {
            let objects: Vec<_> = events
                .iter()
                .map(|event| JsonEvent { author: author_of(event), ..JsonEvent::from(event) })
                .collect();
            output::json(out, &objects)
        }
        Format::Text if authors.is_empty() => events.iter().try_for_each(|event| text(out, event)),
        Format::Text => events.iter().try_for_each(|event| {
            fields(out, event)?;

            // A deletion gets an empty value, so that the user is always in the same column.
            let no_value = if event.kind == EventKind::Delete { "\t" } else { "" };
            let [user, time] = author_cells(author_of(event));
            writeln!(out, "{no_value}\t{user}\t{time}")
        }),
        Format::Table if authors.is_empty() => {
            let rows = events.iter().map(row);
            output::rows(out, format, ["revision", "change", "key", "value"], rows)
        }
        Format::Table => {
            let rows = events.iter().map(|event| {
                let [revision, change, key, value] = row(event);
                let [user, time] = author_cells(author_of(event));
                [revision, change, key, value, user, time]
            });
            output::rows(out, format, ["revision", "change", "key", "value", "user", "time"], rows)
        }
    }
}

/// Returns the user and the time, which are empty if they are unknown.
fn author_cells(author: Option<Author>) -> [String; 2] {
    let Author { user, time } = author.unwrap_or_default();
    [escape::cell(user.unwrap_or_default().as_bytes()), escape::cell(time.as_bytes())]
}

fn row(event: &Event) -> [String; 4] {
    let Event { kind, kv, .. } = event;
    [
        kv.mod_revision.to_string(),
        name(*kind).into(),
        escape::cell(&kv.key),
        escape::cell(&kv.value),
    ]
}
