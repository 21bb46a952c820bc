//! Prints changes of keys, for `watch` and `history`.

use std::io::{self, Write};

use kv_client::kv_proto::{Event, EventKind};
use serde::Serialize;

use crate::escape;
use crate::output::pairs::JsonPair;
use crate::output::{self, Format};

/// Returns the name of a kind of change.
pub(crate) fn name(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Put => "put",
        EventKind::Delete => "delete",
    }
}

/// Prints a change: its revision, `put` or `delete`, the key and the value, separated by tabs.
/// The previous value follows, if it was requested; then a deletion has an empty value.
pub(crate) fn text(out: &mut impl Write, event: &Event) -> io::Result<()> {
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
    out.write_all(b"\n")
}

/// A change as a JSON object.
#[derive(Serialize)]
pub(crate) struct JsonEvent {
    event: &'static str,
    #[serde(flatten)]
    pair: JsonPair,
    /// The pair before the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    prev: Option<JsonPair>,
}

impl From<&Event> for JsonEvent {
    fn from(event: &Event) -> Self {
        Self {
            event: name(event.kind),
            pair: JsonPair::new(&event.kv, event.kind == EventKind::Put),
            prev: event.prev.as_ref().map(|prev| JsonPair::new(prev, true)),
        }
    }
}

/// Prints a list of changes.
pub(crate) fn print(out: &mut impl Write, format: Format, events: &[Event]) -> io::Result<()> {
    match format {
        Format::Text => events.iter().try_for_each(|event| text(out, event)),
        Format::Json => output::json(out, &events.iter().map(JsonEvent::from).collect::<Vec<_>>()),
        Format::Table => output::rows(
            out,
            format,
            ["revision", "change", "key", "value"],
            events.iter().map(row),
        ),
    }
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
