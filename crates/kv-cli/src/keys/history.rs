//! `history` and `undo`: what the store remembers of a key.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{
    Compare, Delete, Event, EventKind, KeyValue, LeaseChange, LeaseId, Put, Range, Revision,
    Transaction, Watch,
};
use kv_client::{Client, Kv};

use crate::args::commands::UndoArgs;
use crate::auth::audit;
use crate::failure::{Failure, is_lease_missing};
use crate::interrupt;
use crate::keys::write::found;
use crate::output::events;
use crate::output::{self, Format, written};

pub(crate) fn history(
    key: &[u8],
    kv: &Kv,
    client: &Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let changes = changes(key, kv)?;
    let authors = audit::authors(key, &changes, client);
    written(events::print(out, format, &changes, &authors))?;
    if changes.is_empty() { Err(Failure::NotFound) } else { Ok(()) }
}

/// Returns every change of a key that the store remembers. The value at the oldest revision counts
/// as one.
fn changes(key: &[u8], kv: &Kv) -> Result<Vec<Event>, Failure> {
    let oldest = kv.oldest_revision()?;
    let mut at_oldest = Range::key(key);
    at_oldest.options.revision = Some(oldest);
    let first = kv.range(&at_oldest)?.reply.kvs.into_iter();
    let mut changes: Vec<_> = first.map(|pair| Event::new(EventKind::Put, pair, None)).collect();
    for event in kv.changes(Watch::key(key).from_revision(oldest.next()))? {
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        changes.push(event?);
    }
    Ok(changes)
}

/// Runs `undo` for one key. `changed` is the first revision to revert, if the user has chosen one.
pub(crate) fn undo(
    args: &UndoArgs,
    changed: Option<Revision>,
    kv: &Kv,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let key = args.key.as_bytes();
    let now = kv.get(key)?;
    let unchanged = now.as_ref().map_or(Revision::ZERO, |pair| pair.mod_revision);
    let changed = match (changed, &now) {
        (Some(revision), _) => revision,
        (None, Some(pair)) => pair.mod_revision,
        // Only the history has the revision of a deletion.
        (None, None) => match changes(key, kv)?.last() {
            Some(deleted) => deleted.kv.mod_revision,
            None => return Err(Failure::NotFound),
        },
    };
    let mut before = Range::key(key);
    before.options.revision = Some(Revision::new(changed.get() - 1));
    let before = kv.range(&before)?.reply.kvs.into_iter().next();
    let write = |lease: Option<LeaseId>| {
        let operation = match &before {
            Some(pair) => {
                let mut put = Put::new(key, &pair.value);
                put.lease = lease.map_or(LeaseChange::Detach, LeaseChange::Attach);
                put.into()
            }
            None => Delete::key(key).into(),
        };
        let undo = Transaction::new([Compare::unchanged_since(key, unchanged)], [operation]);
        kv.with(|client| client.with_long_values(|client| client.transaction(&undo)))
    };
    let had_lease = before.as_ref().and_then(|pair| pair.lease);
    let (answer, lease) = match write(had_lease) {
        Err(error) if is_lease_missing(&error) => (write(None), None),
        answer => (answer, had_lease),
    };
    let answer = answer.map_err(Failure::Write)?;
    if !answer.reply.succeeded {
        return Err(Failure::Comparison(found(key, kv.get(key)?.as_ref())));
    }
    if let (Some(expired), None) = (had_lease, lease) {
        output::warn(&format!(
            "lease {expired} has expired or was revoked, so the key was restored without a lease \
             and stays until it is deleted"
        ));
    }
    // Describes what was done as a change.
    let (kind, value) = match &before {
        Some(pair) => (EventKind::Put, pair.value.clone()),
        None => (EventKind::Delete, [].into()),
    };
    let revision = answer.header.revision;
    let pair = KeyValue {
        key: key.into(),
        value,
        create_revision: now.as_ref().map_or(revision, |now| now.create_revision),
        mod_revision: revision,
        version: now.as_ref().map_or(0, |now| now.version) + 1,
        lease,
    };
    let event = Event::new(kind, pair, now.filter(|_| format == Format::Json));
    written(match format {
        Format::Json => output::json(out, &events::JsonEvent::from(&event)),
        Format::Text | Format::Table => events::text(out, &event),
    })
}
