//! Detects an undo of only the second half of a move, which would leave the value nowhere.
//!
//! The store does not record moves. A revision counts as one if it has deleted a key, and has put a
//! value that it has taken from another key. That may be a coincidence, so users can override it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use kv_proto::{Bytes, KeyValue, Range, Revision};

use crate::{Difference, Events, History, Revisions, Spans};

/// A revision that has moved a value which only the history would have after the undo.
#[derive(Debug)]
pub struct LostMove {
    pub revision: Revision,
    /// The old key of one such value.
    pub from: Bytes,
    /// The new key of that value.
    pub to: Bytes,
    /// All keys that the revision has changed.
    pub keys: Vec<Bytes>,
    /// Whether the old keys are still free, so that an undo of the whole revision restores them.
    pub is_reversible: bool,
}

/// What a revision that may be a move has done.
#[derive(Default)]
struct Candidate {
    /// The key to which the revision has put each value that the undo discards.
    targets: HashMap<Bytes, Bytes>,
    /// The pairs that had those values, and that the undo does not restore.
    sources: Vec<KeyValue>,
    keys: Vec<Bytes>,
}

/// Returns the moves among `revisions` whose value the undo would lose, oldest first.
///
/// A value that was moved to a `selected` key is lost if the `steps` discard it, and its old key
/// neither has the value now nor `is_restored`.
pub fn lost_moves<H: History>(
    history: &H,
    selected: &[Range],
    revisions: &Revisions,
    steps: &[Difference],
    is_restored: impl Fn(&[u8]) -> bool,
) -> Result<Vec<LostMove>, H::Error> {
    let discarded = steps.iter().filter_map(|step| step.after.as_ref());
    let (keys, values): (HashSet<_>, HashSet<_>) = discarded.map(|it| (&it.key, &it.value)).unzip();
    if keys.is_empty() {
        return Ok(Vec::new());
    }

    // Each of the three scans narrows the revisions, so that few values of the whole store are
    // read. The first finds the revisions that deleted a key which the undo does not restore.
    let readable = history.readable()?;
    let mut deleting = BTreeSet::new();
    for range in &readable {
        let first = revisions.first().max(history.oldest(range)?.next());
        let retained = Spans::from(first..=revisions.last());
        history.scan(range, &retained, Events::Deletions, |event| {
            if revisions.contains(event.kv.mod_revision) && !is_restored(&event.kv.key) {
                deleting.insert(event.kv.mod_revision);
            }
        })?;
    }

    // Keep the revisions that also put something which the undo discards.
    let deleting = Spans::from_iter(deleting);
    let mut candidates = BTreeMap::<_, Candidate>::new();
    for range in selected {
        history.scan(range, &deleting, Events::Puts, |event| {
            // Since then, the value may have been edited, or have moved on.
            let KeyValue { key, value, mod_revision, .. } = event.kv;
            if !value.is_empty() && (keys.contains(&key) || values.contains(&value)) {
                candidates.entry(mod_revision).or_default().targets.insert(value, key);
            }
        })?;
    }

    // Find the keys that had those values before.
    let suspected: Spans = candidates.keys().copied().collect();
    for range in &readable {
        history.scan(range, &suspected, Events::WithPrevious, |event| {
            let Some(candidate) = candidates.get_mut(&event.kv.mod_revision) else { return };
            let source = event.prev.filter(|old| candidate.targets.contains_key(&old.value));
            candidate.sources.extend(source.filter(|old| !is_restored(&old.key)));
            candidate.keys.push(event.kv.key);
        })?;
    }

    let mut lost = Vec::new();
    for (revision, candidate) in candidates {
        lost.extend(confirm(history, revision, candidate)?);
    }
    Ok(lost)
}

/// Checks a candidate against the current state. Returns `None` if every source has its value.
fn confirm<H: History>(
    history: &H,
    revision: Revision,
    Candidate { targets, sources, keys }: Candidate,
) -> Result<Option<LostMove>, H::Error> {
    let mut example = None;
    let mut is_reversible = true;
    for source in sources {
        let now = history.get(&source.key)?;
        if now.as_ref().is_none_or(|now| now.value != source.value) {
            is_reversible &= now.is_none_or(|now| now.mod_revision == revision);
            example.get_or_insert(source);
        }
    }

    Ok(example.map(|source| {
        let to = targets[&source.value].clone();
        LostMove { revision, from: source.key, to, keys, is_reversible }
    }))
}
