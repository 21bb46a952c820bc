//! Keeps `undo` from reverting only the second half of a move, which would leave the value nowhere.
//!
//! The store does not record moves. A revision counts as one if it has deleted a key, and has put a
//! value that it has taken from another key. That may be a coincidence, so `--force` skips this.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use kv_client::Kv;
use kv_client::kv_proto::{Bytes, EventKind, Range, WatchOptions};

use crate::args::invocation::Invocation;
use crate::args::revisions::Revisions;
use crate::escape;
use crate::failure::Failure;
use crate::keys::diff::Difference;
use crate::keys::readable;
use crate::keys::receipt::Receipt;
use crate::keys::retained::{self, scan};

/// Fails if one of these revisions has moved a value to a `selected` key, `undo` would discard it,
/// and its old key neither has it now nor `is_restored`.
pub(super) fn expect_whole(
    (selected, revisions): (&[Range], &Revisions),
    undo: &[Difference],
    is_restored: impl Fn(&[u8]) -> bool,
    kv: &Kv,
    invocation: &Invocation,
) -> Result<(), Failure> {
    let discarded = undo.iter().filter_map(|it| it.after.as_ref());
    let (keys, values): (HashSet<_>, HashSet<_>) = discarded.map(|it| (&it.key, &it.value)).unzip();
    if keys.is_empty() {
        return Ok(());
    }
    let store = readable::parts(kv, b"")?;
    let first = revisions.first().max(retained::oldest(kv, &store[0])?.next());
    let options = |only: Option<EventKind>| {
        let mut options = WatchOptions::default();
        (options.only, options.prev) = (only, only.is_none());
        options
    };
    // The values of the whole store are read only if some revisions may be moves.
    let mut deleting = BTreeSet::new();
    scan(kv, &store, first..=revisions.last(), options(Some(EventKind::Delete)), |it| {
        if revisions.contains(it.kv.mod_revision) && !is_restored(&it.kv.key) {
            deleting.insert(it.kv.mod_revision);
        }
    })?;
    let Some((&first, &last)) = deleting.first().zip(deleting.last()) else { return Ok(()) };
    let mut put = BTreeMap::<_, HashMap<Bytes, Bytes>>::new();
    scan(kv, selected, first..=last, options(Some(EventKind::Put)), |it| {
        // Since then, the value may have been edited, or have moved on.
        let is_discarded = keys.contains(&it.kv.key) || values.contains(&it.kv.value);
        if is_discarded && deleting.contains(&it.kv.mod_revision) && !it.kv.value.is_empty() {
            put.entry(it.kv.mod_revision).or_default().insert(it.kv.value, it.kv.key);
        }
    })?;

    let Some((&first, &last)) = put.keys().next().zip(put.keys().next_back()) else {
        return Ok(());
    };
    let (mut changed, mut moves) = (HashMap::<_, Vec<Bytes>>::new(), Vec::new());
    scan(kv, &store, first..=last, options(None), |it| {
        let revision = it.kv.mod_revision;
        let Some(targets) = put.get(&revision) else { return };
        changed.entry(revision).or_default().push(it.kv.key);
        let old = it.prev.filter(|old| !is_restored(&old.key));
        moves.extend(old.and_then(|old| Some((revision, targets.get(&old.value)?, old))));
    })?;

    moves.sort_by_key(|(revision, ..)| *revision);
    // With exact revisions, the user has most likely run the command that moves them back.
    let mut can_move_back = matches!(revisions, Revisions::From(_));
    let (mut back, mut example) = (Receipt::default(), None);
    for (revision, target, old) in moves {
        let now = kv.get(&old.key)?;
        if now.as_ref().is_none_or(|now| now.value != old.value) {
            can_move_back &= now.is_none_or(|now| now.mod_revision == revision);
            back.add(revision, changed[&revision].iter().map(|key| &**key));
            example.get_or_insert_with(|| {
                (revision, escape::abridged(&old.key), escape::abridged(target))
            });
        }
    }
    let Some((revision, from, to)) = example else { return Ok(()) };
    let mut why = format!(
        "revision {revision} has moved the value of {from} to {to}, and this would not restore \
         {from}, so only the history would have that value; to accept that, add --force"
    );
    if can_move_back {
        for command in back.commands(invocation) {
            why.extend(["\nto move it back, run: ", &command]);
        }
    }
    Err(Failure::Comparison(why))
}
