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
const WINDOW: u64 = 16;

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
    bytes: usize,
}

/// Returns `None` if no key with the prefix has changed after `oldest`.
pub(super) fn find(
    kv: &Kv,
    prefix: &[u8],
    oldest: Revision,
    max_operations: usize,
) -> Result<Option<Latest>, Failure> {
    let (now, mut window) = (kv.revision()?.get(), WINDOW);
    // The history can be read only forwards, and all of it may be large.
    loop {
        let after = Revision::new(now.saturating_sub(window)).max(oldest);
        let changes = changes(kv.changes(Watch::prefix(prefix).from_revision(after.next()))?)?;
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

fn changes(
    events: impl Iterator<Item = Result<Event, kv_client::Error>>,
) -> Result<Vec<Change>, Failure> {
    let mut changes: Vec<Change> = Vec::new();
    for event in events {
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        let pair = event?.kv;
        let (revision, bytes) = (pair.mod_revision, pair.key.len() + pair.value.len());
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
    let is_full = |it: &Change, next: &Change| {
        batch::may_be_full(it.keys.len(), it.bytes + next.bytes, max_operations)
    };
    let mut keys: HashSet<_> = last.keys.iter().collect();
    let mut parts = vec![earlier.len()];
    for (at, it) in earlier.iter().enumerate().rev() {
        let next_at = parts[parts.len() - 1];
        let next = &changes[next_at];
        // The prefix may have only a part of the transaction's keys.
        if !it.keys.iter().any(|key| keys.contains(key))
            && (is_full(it, next) || whole(kv, it.revision).is_some_and(|it| is_full(&it, next)))
        {
            keys.extend(&it.keys);
            parts.push(at);
        } else if it.keys.len() > 1 || last.keys.len() == 1 || next_at - at > MAX_BETWEEN {
            break;
        }
    }
    parts.reverse();
    parts
}

/// Warns if a revision has also changed keys that were not reverted, as `mv` does.
pub(super) fn warn_of_others(kv: &Kv, revision: Revision, is_reverted: impl Fn(&[u8]) -> bool) {
    let mut others = whole(kv, revision).map(|it| it.keys).unwrap_or_default();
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
fn whole(kv: &Kv, revision: Revision) -> Option<Change> {
    let events = kv.changes(Watch::prefix(b"").from_revision(revision)).ok()?;
    let own = events.take_while(|it| it.as_ref().is_ok_and(|it| it.kv.mod_revision == revision));
    changes(own).ok()?.pop()
}
