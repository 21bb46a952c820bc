//! The output of `undo --dry-run`.
//!
//! The exit code is that of the real undo, except that the right to write is not checked. The JSON
//! has the counts `restored` and `deleted`, and a list of `changes`. Each change has its `action`
//! (`recreate`, `restore` or `delete`), the `current` pair and the `restored` pair.

use std::io::{self, Write};

use kv_undo::Difference;
use serde::Serialize;

use crate::escape;
use crate::output::pairs::JsonPair;
use crate::output::{self, Format};

#[derive(Serialize)]
struct JsonPlan {
    restored: usize,
    deleted: usize,
    changes: Vec<JsonStep>,
}

#[derive(Serialize)]
struct JsonStep {
    action: &'static str,
    current: Option<JsonPair>,
    restored: Option<JsonPair>,
}

/// Prints what would happen to each key, in the order of the keys.
///
/// In a step, `before` is the pair to restore, and `after` is the current one.
pub(super) fn print(steps: &[Difference], format: Format, out: &mut impl Write) -> io::Result<()> {
    // A step has no key if the key exists neither before nor after.
    let mut steps: Vec<_> = steps.iter().filter(|step| !step.key().is_empty()).collect();
    steps.sort_by_key(|step| step.key());
    let restored = steps.iter().filter(|step| step.before.is_some()).count();
    let deleted = steps.len() - restored;

    if format == Format::Json {
        let changes = steps.iter().map(|step| JsonStep {
            action: action(step),
            current: step.after.as_ref().map(JsonPair::new),
            restored: step.before.as_ref().map(JsonPair::new),
        });
        output::json(out, &JsonPlan { restored, deleted, changes: changes.collect() })?;
    } else {
        let rows = steps.iter().map(|step| [action(step).to_owned(), escape::cell(step.key())]);
        output::rows(out, format, ["action", "key"], rows)?;
    }
    out.flush()?;

    output::note(&format!("dry run: {restored} would be restored, {deleted} would be deleted"));
    Ok(())
}

fn action(step: &Difference) -> &'static str {
    match step {
        Difference { before: None, .. } => "delete",
        Difference { after: None, .. } => "recreate",
        _ => "restore",
    }
}
