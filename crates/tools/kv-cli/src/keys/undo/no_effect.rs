//! Explains an `undo` that would change nothing, and names the command that would.
//!
//! `undo` never goes further back by itself. A user who writes a value and then undoes that write
//! expects the value from just before it, even if both are equal.

use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;

use kv_client::Kv;
use kv_client::kv_proto::{EventKind, Range, Revision};
use kv_undo::{Difference, Events, History, Revisions, Spans};

use super::latest::{self, WINDOW};
use super::remote_history::RemoteHistory;
use crate::args::commands::UndoArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::keys::{batch, retained};
use crate::{escape, output};

/// Fails, except in a script that names its revisions or a time: that must be safe to run twice.
pub(super) fn report(
    why: &str,
    args: &UndoArgs,
    revisions: &Revisions,
    kv: &Kv,
    invocation: &Invocation,
) -> Result<(), Failure> {
    let why = match advice(args, revisions, kv, invocation) {
        Some(advice) => format!("{why}; {advice}"),
        None => why.to_owned(),
    };

    let is_repeatable = args.revision.is_some() || args.since.is_some();
    let is_typed =
        io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    if is_repeatable && !is_typed {
        output::warn(&format!("no value was changed: {why}"));
        return Ok(());
    }
    Err(Failure::Comparison(why))
}

/// Says how to go further back, if the values have last changed before `revisions`.
fn advice(
    args: &UndoArgs,
    revisions: &Revisions,
    kv: &Kv,
    invocation: &Invocation,
) -> Option<String> {
    let key = args.key.as_bytes();
    let mut keys = if args.prefix { Range::prefix(key) } else { Range::key(key) };
    let mut first = latest_effect(&keys, kv).filter(|earlier| *earlier < revisions.first())?;

    // Reverting only the last transaction of an import would mix the values of two files.
    if args.prefix {
        let oldest = retained::oldest(kv, &keys).ok()?;
        let max_operations = kv.with(batch::max_operations).ok()?;
        let change = latest::find(kv, key, oldest, first, max_operations).ok().flatten()?;
        first = *change.parts.first()?;
    }

    keys.options.revision = Some(Revisions::From(first).before());
    keys.options.keys_only = true;
    if kv.pairs(keys).next().is_none() {
        return Some(format!("going back before revision {first} would only delete keys"));
    }

    let command = if args.prefix {
        invocation.rollback(key, Revisions::From(first).before())
    } else {
        invocation.undo_with(&format!("--revision {first}"), key)
    };
    Some(format!("to revert to the last values that were different, run: {command}"))
}

/// Returns the failure for a key without a history, which may be meant as a prefix.
pub(super) fn unknown_key(key: &[u8], kv: &Kv, invocation: &Invocation) -> Failure {
    let Some(revision) = latest_effect(&Range::prefix(key), kv) else { return Failure::NotFound };

    Failure::NotFound.with_advice(format!(
        "{} is not a key, but revision {revision} has changed keys with that prefix; to undo \
         that, run: {}",
        escape::abridged(key),
        invocation.undo_with("--prefix", key)
    ))
}

/// Returns the latest revision that did more to `keys` than write the same values again.
///
/// The result is only advice, so a history that cannot be read counts as empty.
fn latest_effect(keys: &Range, kv: &Kv) -> Option<Revision> {
    let history = RemoteHistory(kv);
    let oldest = history.oldest(keys).ok()?;
    let mut last = kv.revision().ok()?;

    let mut found = None;
    let mut window = WINDOW;
    while found.is_none() && last > oldest {
        let start = Revision::new(last.get().saturating_sub(window)).max(oldest);
        let revisions = Spans::from(start.next()..=last);
        let scanned = history.scan(keys, &revisions, Events::WithPrevious, |event| {
            let revision = event.kv.mod_revision;
            let after = (event.kind == EventKind::Put).then_some(event.kv);
            let change = Difference { before: event.prev, after };
            if !change.is_empty() {
                found = Some(revision);
            }
        });
        scanned.ok()?;

        last = start;
        window = window.saturating_mul(WINDOW);
    }
    found
}
