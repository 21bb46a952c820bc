//! Keeps `undo` from reverting only the second half of a move, which would leave the value nowhere.
//!
//! The store does not record moves. A revision counts as one if it has deleted a key, and has put a
//! value that it has taken from another key. That may be a coincidence, so `--force` skips this.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use kv_client::Kv;
use kv_client::kv_proto::{Bytes, EventKind, Range, WatchOptions};

use crate::args::invocation::Invocation;
use crate::args::revisions::Revisions;
use crate::escape;
use crate::failure::Failure;
use crate::keys::readable;
use crate::keys::receipt::Receipt;
use crate::keys::retained::{self, scan};

/// Fails if one of these revisions has moved a value to a `selected` key, from a key that does not
/// have it now, and for which `is_restored` is false.
pub(super) fn expect_whole(
    (selected, revisions): (&[Range], &Revisions),
    is_restored: impl Fn(&[u8]) -> bool,
    kv: &Kv,
    invocation: &Invocation,
) -> Result<(), Failure> {
    let store = readable::parts(kv, b"")?;
    let first = revisions.first().max(retained::oldest(kv, &store[0])?.next());
    let options = |only: Option<EventKind>| {
        let mut options = WatchOptions::default();
        (options.only, options.prev) = (only, only.is_none());
        options
    };
    // The values of the whole store are read only for the few revisions that may be moves.
    let mut deleting = BTreeSet::new();
    scan(kv, &store, first..=revisions.last(), options(Some(EventKind::Delete)), |it| {
        if revisions.contains(it.kv.mod_revision) && !is_restored(&it.kv.key) {
            deleting.insert(it.kv.mod_revision);
        }
    })?;
    let Some((&first, &last)) = deleting.first().zip(deleting.last()) else { return Ok(()) };
    let mut put = BTreeMap::<_, HashMap<Bytes, Bytes>>::new();
    scan(kv, selected, first..=last, options(Some(EventKind::Put)), |it| {
        if deleting.contains(&it.kv.mod_revision) && !it.kv.value.is_empty() {
            put.entry(it.kv.mod_revision).or_default().insert(it.kv.value, it.kv.key);
        }
    })?;

    let (mut back, mut example) = (Receipt::default(), None);
    for (revision, targets) in put {
        let mut events = Vec::new();
        scan(kv, &store, revision..=revision, options(None), |it| events.push(it))?;
        for old in events.iter().filter_map(|it| it.prev.as_ref()) {
            if let Some(target) = targets.get(&old.value).filter(|_| !is_restored(&old.key))
                && kv.get(&old.key)?.is_none_or(|now| now.value != old.value)
            {
                back.add(revision, events.iter().map(|it| &*it.kv.key));
                example = Some((revision, escape::abridged(&old.key), escape::abridged(target)));
                break;
            }
        }
    }
    let Some((revision, from, to)) = example else { return Ok(()) };
    let mut why = format!(
        "revision {revision} has moved the value of {from} to {to}, and this would not restore \
         {from}, so only the history would have that value; to accept that, add --force"
    );
    // With exact revisions, the user has most likely run that command.
    if matches!(revisions, Revisions::From(_)) {
        for command in back.commands(invocation) {
            why.extend(["\nto move it back, run: ", &command]);
        }
    }
    Err(Failure::Comparison(why))
}
