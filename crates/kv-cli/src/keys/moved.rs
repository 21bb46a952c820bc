//! Keeps `undo` from reverting only the second half of a move, which would leave the value nowhere.
//!
//! The store does not record moves. A value counts as moved if the revision that has put it has
//! also deleted it under another key.

use std::collections::{BTreeSet, HashMap};

use kv_client::Kv;
use kv_client::kv_proto::{Bytes, EventKind, Revision, Watch};

use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::keys::diff::Difference;
use crate::keys::receipt::Receipt;
use crate::keys::{readable, retained};
use crate::{escape, interrupt};

/// Removes from `all` the keys that have the only copy of a moved value, and returns why they stay.
/// `is_reverted` says whether the undo also covers a key from which a value was moved.
pub(super) fn spare(
    all: &mut Vec<Difference>,
    is_reverted: impl Fn(&[u8]) -> bool,
    kv: &Kv,
    invocation: &Invocation,
) -> Result<Option<String>, Failure> {
    let mut found = find(all, is_reverted, kv)?;
    found.sort_by_key(|it| it.revision);
    let spared: BTreeSet<_> = found.iter().map(|it| &*it.to).collect();
    all.retain(|it| !spared.contains(it.key()));
    let Some(example) = found.first() else { return Ok(None) };
    let mut why = format!(
        "{} of the keys stay, because they have the only copy of a moved value, as {} has of {}",
        spared.len(),
        escape::abridged(&example.to),
        escape::abridged(&example.from),
    );
    let mut back = Receipt::default();
    for it in found.iter().filter(|it| !it.is_taken) {
        back.add(it.revision, [&*it.from, &*it.to]);
    }
    for command in back.commands(invocation) {
        why.extend(["\nto move them back, run: ", &command]);
    }
    Ok(Some(why))
}

struct Move {
    revision: Revision,
    from: Bytes,
    to: Bytes,
    /// The old key has another value now.
    is_taken: bool,
}

fn find(
    all: &[Difference],
    is_reverted: impl Fn(&[u8]) -> bool,
    kv: &Kv,
) -> Result<Vec<Move>, Failure> {
    let mut put = HashMap::<_, Vec<_>>::new();
    for pair in all.iter().filter_map(|it| it.after.as_ref()) {
        put.entry((pair.mod_revision, pair.value.clone())).or_default().push(&pair.key);
    }
    let revisions = || put.keys().map(|(revision, _)| *revision);
    let (Some(first), Some(last)) = (revisions().min(), revisions().max()) else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    for part in readable::parts(kv, b"")? {
        let first = first.max(retained::oldest(kv, &part)?.next());
        let mut deletions =
            Watch::new(part.key, part.range_end).from_revision(first).with_previous();
        deletions.options.only = Some(EventKind::Delete);
        for event in kv.changes(deletions)? {
            let event = event?;
            let revision = event.kv.mod_revision;
            if interrupt::is_pending() {
                return Err(Failure::Interrupted);
            } else if revision > last {
                break;
            }
            let Some(old) = event.prev.filter(|it| !is_reverted(&it.key)) else { continue };
            // Of several keys with this value, the moved one ends like the old key.
            let shared = |key: &&&Bytes| {
                key.iter().rev().zip(old.key.iter().rev()).take_while(|(a, b)| a == b).count()
            };
            let candidates = put.get(&(revision, old.value.clone())).into_iter().flatten();
            let Some(&to) = candidates.max_by_key(shared) else { continue };
            let now = kv.get(&old.key)?;
            if now.as_ref().is_none_or(|it| it.value != old.value) {
                found.push(Move {
                    revision,
                    from: old.key,
                    to: to.clone(),
                    is_taken: now.is_some(),
                });
            }
        }
    }
    Ok(found)
}
