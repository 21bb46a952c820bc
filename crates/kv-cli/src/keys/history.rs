//! `history`: prints the retained changes of a key, or of all keys with a prefix.

use std::collections::HashMap;
use std::io::Write;

use kv_client::kv_proto::{Event, EventKind, Range, Watch};
use kv_client::{Client, Kv};

use crate::auth::audit;
use crate::failure::Failure;
use crate::interrupt;
use crate::keys::retained;
use crate::output::{Format, events, written};

/// What the argument of `history` names.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    Key,
    Prefix,
}

pub(crate) fn run(
    key: &[u8],
    scope: Scope,
    kv: &Kv,
    client: &Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let keys = match scope {
        Scope::Key => Range::key(key),
        Scope::Prefix => Range::prefix(key),
    };
    let changes = changes(keys, kv)?;

    // The audit log finds the authors of only one key.
    let authors = match scope {
        Scope::Key => audit::authors(key, &changes, client),
        Scope::Prefix => HashMap::new(),
    };

    written(events::print(out, format, &changes, &authors))?;
    if changes.is_empty() { Err(Failure::NotFound) } else { Ok(()) }
}

/// Returns every retained change of these keys, oldest first.
pub(super) fn changes(mut keys: Range, kv: &Kv) -> Result<Vec<Event>, Failure> {
    let oldest = retained::oldest(kv, &keys)?;
    let later = Watch::new(&*keys.key, &*keys.range_end).from_revision(oldest.next());

    // Each value at the oldest revision counts as a put.
    keys.options.revision = Some(oldest);
    let mut changes = Vec::new();
    for pair in kv.pairs(keys) {
        changes.push(Event::new(EventKind::Put, pair?, None));
    }
    changes.sort_by_key(|event| event.kv.mod_revision);

    for event in kv.changes(later)? {
        interrupt::check()?;
        changes.push(event?);
    }
    Ok(changes)
}
