//! Finds the latest changes under a prefix, for an `undo --prefix` that names no revision.
//!
//! The store does not record which revisions belong to one command. But `import`, `undo`, `cp` and
//! `mv` begin another transaction only when one is full, and change each key once. So a revision
//! may continue an earlier one if that was full, and has changed other keys.
//!
//! That is only evidence. It decides whether `undo` asks, and never what it reverts.

use std::collections::HashSet;

use kv_client::Kv;
use kv_client::kv_proto::{Bytes, Event, Revision, Watch};

use crate::failure::Failure;
use crate::keys::batch;
use crate::{escape, interrupt, output};

/// The number of revisions that are read first, and the factor by which it grows.
pub(super) const WINDOW: u64 = 16;

/// Other clients may have written this many single keys between two transactions of a command.
const MAX_BETWEEN: usize = 8;

/// The latest change under a prefix.
pub(super) struct Latest {
    pub(super) revision: Revision,
    /// The revisions of the command that may have made it, in ascending order.
    pub(super) parts: Vec<Revision>,
    /// The first revision of the command before that, if it is retained.
    pub(super) previous: Option<Revision>,
}

/// What one revision has changed.
struct Change {
    revision: Revision,
    keys: Vec<Bytes>,
    /// The total size of the keys and values.
    bytes: usize,
}

/// Finds the latest change of a key with the prefix, after `oldest` and up to `newest`.
pub(super) fn find(
    kv: &Kv,
    prefix: &[u8],
    oldest: Revision,
    newest: Revision,
    max_operations: usize,
) -> Result<Option<Latest>, Failure> {
    // The history can be read only forwards and may be large, so a window grows back from its end.
    let mut window = WINDOW;
    loop {
        let after = Revision::new(newest.get().saturating_sub(window)).max(oldest);
        let events = kv.changes(Watch::prefix(prefix).from_revision(after.next()))?;
        let events =
            events.take_while(|event| !event.as_ref().is_ok_and(|it| it.kv.mod_revision > newest));
        let changes = group_by_revision(events)?;

        let own = parts(&changes, kv, max_operations);
        let earlier = &changes[..own.first().copied().unwrap_or_default()];
        let previous = parts(earlier, kv, max_operations).first().copied();

        // A command that begins among the first changes of the window may begin before it.
        if after == oldest || previous.is_some_and(|at| at > MAX_BETWEEN) {
            return Ok(changes.last().map(|last| Latest {
                revision: last.revision,
                parts: own.iter().map(|at| changes[*at].revision).collect(),
                previous: previous.map(|at| changes[at].revision),
            }));
        }
        window = window.saturating_mul(WINDOW);
    }
}

fn group_by_revision(
    events: impl Iterator<Item = Result<Event, kv_client::Error>>,
) -> Result<Vec<Change>, Failure> {
    let mut changes: Vec<Change> = Vec::new();
    for event in events {
        interrupt::check()?;
        let pair = event?.kv;
        let revision = pair.mod_revision;
        let bytes = pair.key.len() + pair.value.len();

        match changes.last_mut().filter(|last| last.revision == revision) {
            Some(last) => {
                last.keys.push(pair.key);
                last.bytes += bytes;
            }
            None => changes.push(Change { revision, keys: vec![pair.key], bytes }),
        }
    }
    Ok(changes)
}

/// Returns the positions of the command that may have made the last change, in ascending order.
fn parts(changes: &[Change], kv: &Kv, max_operations: usize) -> Vec<usize> {
    let Some((last, earlier)) = changes.split_last() else { return Vec::new() };
    let mut keys: HashSet<_> = last.keys.iter().collect();
    let mut parts = vec![earlier.len()];

    for (at, change) in earlier.iter().enumerate().rev() {
        let next_at = parts[parts.len() - 1];
        let repeats_key = change.keys.iter().any(|key| keys.contains(key));
        if !repeats_key && may_continue_in(change, &changes[next_at], kv, max_operations) {
            keys.extend(&change.keys);
            parts.push(at);
            continue;
        }

        // The search passes over a few single writes, which other clients may have interleaved.
        let may_be_interleaved =
            change.keys.len() == 1 && last.keys.len() > 1 && next_at - at <= MAX_BETWEEN;
        if !may_be_interleaved {
            break;
        }
    }

    parts.reverse();
    parts
}

/// Returns whether the transaction of `change` was so full that `next` may be its continuation.
fn may_continue_in(change: &Change, next: &Change, kv: &Kv, max_operations: usize) -> bool {
    let is_full = |change: &Change| {
        batch::may_be_full(change.keys.len(), change.bytes + next.bytes, max_operations)
    };

    // The prefix may have only a part of the transaction's keys.
    is_full(change) || store_wide_change(kv, change.revision).is_some_and(|all| is_full(&all))
}

/// Warns if a revision has also changed keys that were not reverted, as `mv` does.
pub(super) fn warn_of_others(kv: &Kv, revision: Revision, is_reverted: impl Fn(&[u8]) -> bool) {
    let Some(Change { keys: mut others, .. }) = store_wide_change(kv, revision) else { return };
    others.retain(|key| !is_reverted(key));

    if let Some(example) = others.first() {
        output::warn(&format!(
            "revision {revision} has also changed keys that were not reverted: {}, such as {}",
            others.len(),
            escape::abridged(example)
        ));
    }
}

/// Returns the change of a revision in the whole store, if the user may read that.
fn store_wide_change(kv: &Kv, revision: Revision) -> Option<Change> {
    let events = kv.changes(Watch::prefix(b"").from_revision(revision)).ok()?;
    let own = events
        .take_while(|event| event.as_ref().is_ok_and(|event| event.kv.mod_revision == revision));
    group_by_revision(own).ok()?.pop()
}
