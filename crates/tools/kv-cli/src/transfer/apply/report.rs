//! The output of `apply`. Only `--dry-run` shows values, because the rest ends up in CI logs.

use std::io::{self, Write};

use kv_client::kv_proto::KeyValue;
use kv_undo::Difference;
use serde::Serialize;

use crate::args::apply::ApplyArgs;
use crate::escape;
use crate::keys::diff::{self, Granularity};
use crate::output::pairs::json_text;
use crate::output::{self, Format};

#[derive(Serialize)]
struct JsonReport {
    created: usize,
    updated: usize,
    deleted: usize,
    changes: Vec<JsonChange>,
}

#[derive(Serialize)]
struct JsonChange {
    action: &'static str,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<JsonValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<JsonValue>,
}

impl JsonChange {
    fn new(change: &Difference, shows_values: bool) -> Self {
        let (key, key_encoding) = json_text(change.key());
        let before = change.before.as_ref().filter(|_| shows_values).map(JsonValue::new);
        let after = change.after.as_ref().filter(|_| shows_values).map(JsonValue::new);
        Self { action: action(change), key, key_encoding, before, after }
    }
}

#[derive(Serialize)]
struct JsonValue {
    value: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
}

impl JsonValue {
    fn new(pair: &KeyValue) -> Self {
        let (value, encoding) = json_text(&pair.value);
        Self { value, encoding }
    }
}

/// Prints the steps in the order of their keys, and a summary on standard error.
pub(super) fn print(
    steps: &[Difference],
    args: &ApplyArgs,
    format: Format,
    out: &mut impl Write,
) -> io::Result<()> {
    // A step leads from `after` back to `before`, and a diff reads the other way.
    let mut changes: Vec<_> = steps
        .iter()
        .map(|step| Difference { before: step.after.clone(), after: step.before.clone() })
        .collect();
    changes.sort_by(|a, b| a.key().cmp(b.key()));

    let created = changes.iter().filter(|change| change.before.is_none()).count();
    let deleted = changes.iter().filter(|change| change.after.is_none()).count();
    let updated = changes.len() - created - deleted;

    match format {
        Format::Json => {
            let changes = changes.iter().map(|it| JsonChange::new(it, args.dry_run)).collect();
            output::json(out, &JsonReport { created, updated, deleted, changes })?;
        }
        Format::Text if args.dry_run => {
            for change in &changes {
                diff::print(out, change, Granularity::Lines)?;
            }
        }
        Format::Table if args.dry_run => {
            output::rows(out, format, diff::HEADER, changes.iter().filter_map(diff::row))?;
        }
        Format::Text | Format::Table => {
            let rows = changes.iter().map(|it| [action(it).to_owned(), escape::cell(it.key())]);
            output::rows(out, format, ["action", "key"], rows)?;
        }
    }
    out.flush()?;

    let summary = if changes.is_empty() {
        "nothing to change".to_owned()
    } else if args.dry_run || args.check {
        format!("dry run: {created} to create, {updated} to update, {deleted} to delete")
    } else {
        format!("{created} created, {updated} updated, {deleted} deleted")
    };
    output::note(&summary);
    Ok(())
}

fn action(change: &Difference) -> &'static str {
    match change {
        Difference { before: None, .. } => "create",
        Difference { after: None, .. } => "delete",
        _ => "update",
    }
}
