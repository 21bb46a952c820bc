//! Finds what chosen revisions have changed, and what other revisions did to those keys later.
//!
//! A later change that was itself undone does not count, so that changes can be undone newest
//! first. The store does not record undos. A revision counts as one if it takes back the latest
//! write of each key that it shares with the chosen revisions. A corrected import does not: it
//! gives at least one of those keys a new value.
//!
//! Nothing counts as an undo once the chosen revisions have been reverted as a whole. A revision
//! that brings their values back after that is a second attempt, which must be spared.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use kv_proto::{Bytes, Event, EventKind, KeyValue, Range, Revision};

use crate::difference::content;
use crate::{Difference, Events, History, Spans};

/// The maximum number of later writes to one key that can be taken back.
const MAX_LATER_WRITES: usize = 1000;

/// What an undo does with a key to which a later revision has written the same value again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rewrites {
    /// Skips the key: the later write may be a corrected import with some of the same values.
    Keep,
    /// Reverts the key as if the later write had not happened.
    Revert,
}

/// What other revisions have done to a key after the chosen ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Later {
    Untouched,
    /// The key has its earlier state again, as after an interrupted undo.
    Reverted,
    Overwritten,
}

/// A key that the chosen revisions have changed.
pub(crate) struct ChangedKey {
    pub(crate) difference: Difference,
    pub(crate) later: Later,
    /// The hashes of the later writes that have not been taken back, oldest first.
    later_writes: Vec<u64>,
}

impl ChangedKey {
    fn add_chosen(&mut self, event: Event) {
        // Another revision wrote the key between two chosen ones. The undo restores that write.
        if self.later != Later::Untouched {
            self.difference.before = event.prev;
        }

        self.difference.after = (event.kind == EventKind::Put).then_some(event.kv);
        self.later = Later::Untouched;
        self.later_writes.clear();
    }

    /// Returns whether an event restores the state from before the latest write.
    fn is_taken_back_by(&self, event: &Event) -> bool {
        let Some((latest, earlier)) = self.later_writes.split_last() else { return false };
        let previous = earlier.last().copied();
        let previous = previous.unwrap_or_else(|| hash(self.difference.after.as_ref()));

        let written = hash((event.kind == EventKind::Put).then_some(&event.kv));
        written == previous && written != *latest
    }

    fn add_other(&mut self, event: Event, is_undo: bool, rewrites: Rewrites) {
        let pair = (event.kind == EventKind::Put).then_some(event.kv);
        let written = content(pair.as_ref());

        if is_undo {
            self.later_writes.pop();
        } else {
            self.later_writes.truncate(MAX_LATER_WRITES - 1);
            self.later_writes.push(hash(pair.as_ref()));
        }

        let may_revert = rewrites == Rewrites::Revert || self.later_writes.is_empty();
        if written == content(self.difference.before.as_ref()) {
            self.later = Later::Reverted;
        } else if may_revert && written == content(self.difference.after.as_ref()) {
            self.difference.after = pair;
            self.later = Later::Untouched;
        } else {
            self.later = Later::Overwritten;
        }
    }
}

fn hash(pair: Option<&KeyValue>) -> u64 {
    let mut hasher = DefaultHasher::new();
    content(pair).hash(&mut hasher);
    hasher.finish()
}

/// The changed keys, as far as the history has been read.
#[derive(Default)]
struct Changes {
    keys: BTreeMap<Bytes, ChangedKey>,
    /// The number of keys that are [`Later::Reverted`].
    reverted_keys: usize,
    /// All keys have been reverted at the same time.
    was_reverted: bool,
}

impl Changes {
    fn add_chosen(&mut self, event: Event) {
        let entry = self.keys.entry(event.kv.key.clone()).or_insert_with(|| ChangedKey {
            difference: Difference { before: event.prev.clone(), after: None },
            later: Later::Untouched,
            later_writes: Vec::new(),
        });

        self.reverted_keys -= usize::from(entry.later == Later::Reverted);
        self.was_reverted = false;
        entry.add_chosen(event);
    }

    /// Adds what one other revision has done to the changed keys, and leaves `events` empty.
    fn add_other(&mut self, events: &mut Vec<Event>, rewrites: Rewrites) {
        let is_taken_back = |event: &Event| self.keys[&event.kv.key].is_taken_back_by(event);
        let is_undo = !self.was_reverted && events.iter().all(is_taken_back);

        for event in events.drain(..) {
            let Some(entry) = self.keys.get_mut(&event.kv.key) else { continue };
            self.reverted_keys -= usize::from(entry.later == Later::Reverted);
            entry.add_other(event, is_undo, rewrites);
            self.reverted_keys += usize::from(entry.later == Later::Reverted);
        }
        self.was_reverted |= self.reverted_keys == self.keys.len();
    }
}

/// Follows the `keys` that the `chosen` revisions have changed, up to the revision `now`.
pub(crate) fn changed_keys<H: History>(
    history: &H,
    keys: &Range,
    chosen: &Spans,
    now: Revision,
    rewrites: Rewrites,
) -> Result<BTreeMap<Bytes, ChangedKey>, H::Error> {
    let (first, last) = chosen.bounds().unwrap_or_default();

    let mut changes = Changes::default();
    let mut pending: Vec<Event> = Vec::new();
    let mut visit = |event: Event| {
        if pending.last().is_some_and(|last| last.kv.mod_revision != event.kv.mod_revision) {
            changes.add_other(&mut pending, rewrites);
        }

        if chosen.contains(event.kv.mod_revision) {
            changes.add_chosen(event);
        } else if changes.keys.contains_key(&event.kv.key) {
            pending.push(event);
        }
    };

    history.scan(keys, &Spans::from(first..=last), Events::WithPrevious, &mut visit)?;
    history.scan(keys, &Spans::from(last.next()..=now), Events::All, &mut visit)?;
    changes.add_other(&mut pending, rewrites);

    Ok(changes.keys)
}
