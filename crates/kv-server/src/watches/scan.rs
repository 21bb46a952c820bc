//! [`Scan`]: reads the changes once for many watches.

use kv_proto::{Event, EventKind, KeyValue, Revision};
use kv_store::{Changes, FeedPosition, Previous, PreviousPairs, StoreError};

use super::key_index::{KeyIndex, WatchId};

/// The number of a scan. Numbers are never reused, so a late result finds no other scan.
pub(super) type ScanId = u64;

/// The size of a pair besides its key and value. It exceeds the pair's metadata in a frame, so the
/// limit of an answer keeps that within its own limit.
const PAIR_BYTES: usize = 64;

/// A batch takes no further change at this size. One revision may have millions of changes, and a
/// deletion of a few bytes may have a previous pair of a mebibyte.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The watches that are at about the same position.
#[derive(Debug)]
pub(super) struct Scan {
    /// The changes before it were matched with the watches.
    pub(super) matched: FeedPosition,
    /// The changes before it were reported.
    pub(super) reported: FeedPosition,
    pub(super) keys: KeyIndex,
    /// Watches that may have reported only a part of a revision.
    pub(super) incomplete: Vec<WatchId>,
    /// The history reader works for this scan.
    pub(super) is_waiting: bool,
}

/// The changes of a step that belong to some watch.
#[derive(Debug)]
pub(super) struct Batch {
    /// In order.
    pub(super) found: Vec<Found>,
    /// Each watch with the places of its events in `found`, in order.
    pub(super) matches: Vec<(WatchId, usize)>,
    /// The position after all changes of the step.
    pub(super) end: FeedPosition,
    /// The size of the previous pairs.
    previous_bytes: usize,
}

/// A change that belongs to some watch.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) number: u64,
    event: Event,
    /// Whether the pair before the change is missing.
    needs_previous: bool,
    previous: Option<KeyValue>,
}

impl Scan {
    /// Begins at this position, without watches.
    pub(super) fn new(at: FeedPosition) -> Self {
        Self {
            matched: at,
            reported: at,
            keys: KeyIndex::default(),
            incomplete: Vec::new(),
            is_waiting: false,
        }
    }

    /// Finds the watches of each change. `wants_previous` tells which of them need previous pairs.
    pub(super) fn matches(
        &self,
        changes: &Changes,
        wants_previous: impl Fn(WatchId) -> bool,
    ) -> Batch {
        let (found, matches, end) = (Vec::new(), Vec::new(), changes.end());
        let mut batch = Batch { found, matches, end, previous_bytes: 0 };
        let mut event_bytes = 0;
        for change in changes.iter() {
            if event_bytes + size_of_val(batch.matches.as_slice()) >= MAX_BATCH_BYTES {
                batch.end = position_before(change.number, change.revision());
                break;
            }
            let (place, known) = (batch.found.len(), batch.matches.len());
            self.keys.find(change.key(), |watch| batch.matches.push((watch, place)));
            let watches = &batch.matches[known..];
            if watches.is_empty() {
                continue;
            }
            let event = change.event(None);
            event_bytes += pair_bytes(&event.kv);
            batch.found.push(Found {
                number: change.number,
                event,
                needs_previous: watches.iter().any(|(watch, _)| wants_previous(*watch)),
                previous: None,
            });
        }
        batch.matches.sort_unstable();
        batch
    }
}

impl Batch {
    /// Adds the previous pairs. Returns whether none is missing. If they are large, the batch ends
    /// earlier after this.
    pub(super) fn add_previous(&mut self, pairs: &mut PreviousPairs) -> Result<bool, StoreError> {
        for (place, found) in self.found.iter_mut().enumerate().filter(|(_, it)| it.needs_previous)
        {
            if self.previous_bytes >= MAX_BATCH_BYTES {
                self.end = found.position();
                self.found.truncate(place);
                self.matches.retain(|(_, found)| *found < place);
                break;
            }
            let Previous::Known(pair) = pairs.get(found.number)? else { return Ok(false) };
            self.previous_bytes += pair.as_ref().map_or(0, pair_bytes);
            (found.previous, found.needs_previous) = (pair, false);
        }
        Ok(true)
    }
}

impl Found {
    /// Returns the position just before this change.
    pub(super) fn position(&self) -> FeedPosition {
        position_before(self.number, self.revision())
    }

    pub(super) fn revision(&self) -> Revision {
        self.event.kv.mod_revision
    }

    pub(super) fn kind(&self) -> EventKind {
        self.event.kind
    }

    /// Returns the event. Its keys and values are shared by all watches.
    pub(super) fn event(&self, with_previous: bool) -> Event {
        let previous = self.previous.as_ref().filter(|_| with_previous);
        Event::new(self.event.kind, self.event.kv.clone(), previous.cloned())
    }
}

/// Returns the memory of an event.
pub(super) fn event_bytes(event: &Event) -> usize {
    pair_bytes(&event.kv) + event.prev.as_ref().map_or(0, pair_bytes)
}

fn pair_bytes(pair: &KeyValue) -> usize {
    PAIR_BYTES + pair.key.len() + pair.value.len()
}

fn position_before(number: u64, revision: Revision) -> FeedPosition {
    FeedPosition { next: number, revision: before(revision) }
}

pub(super) fn before(revision: Revision) -> Revision {
    Revision::new(revision.get().saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use kv_proto::span::Span;
    use kv_proto::{Command, Delete, Put};
    use kv_store::{Options, Position, Store};

    use super::super::key_index::keys;
    use super::*;

    /// Deletes keys with one revision, and reads that for watches of all keys. Returns the number
    /// of changes in each batch.
    fn batches(key_count: u32, value_bytes: usize, watches: u64) -> Vec<usize> {
        let folder = tempfile::tempdir().unwrap();
        let mut store = Store::open(&folder.path().join("state"), &Options::default()).unwrap();
        let feed = store.feed().unwrap();
        let mut apply = |command: Command<'_>| {
            let mut bytes = Vec::new();
            command.encode(&mut bytes).unwrap();
            store.apply(Position { term: 1, index: store.applied_index() + 1 }, &bytes).unwrap();
        };
        for key in 0..key_count {
            apply(Command::Put(Put::new(&key.to_be_bytes(), &vec![7; value_bytes])));
        }
        let (mut scan, before) = (Scan::new(feed.end()), feed.end().revision);
        apply(Command::Delete(Delete { key: b"\0", range_end: b"\0", prev: false }));
        (0..watches).for_each(|id| scan.keys.insert(&keys(Span::From(b"")), id));
        let mut counts = Vec::new();
        while scan.matched != feed.end() {
            assert_eq!(scan.matched.revision, before, "the deletion is not complete yet");
            let mut batch = scan.matches(&feed.read(scan.matched, usize::MAX).unwrap(), |_| true);
            assert!(batch.add_previous(&mut feed.previous_pairs(true)).unwrap());
            assert!(batch.found.iter().map(|it| it.number).eq(scan.matched.next..batch.end.next));
            assert!(batch.found.iter().all(|found| found.previous.is_some()));
            assert_eq!(batch.matches.len() as u64, watches * batch.found.len() as u64);
            scan.matched = batch.end;
            counts.push(batch.found.len());
        }
        counts
    }

    #[test]
    fn large_previous_pairs_divide_a_revision() {
        assert_eq!(batches(10, 1 << 20, 1), [4, 4, 2]);
    }

    #[test]
    fn many_watches_of_many_changes_divide_a_revision() {
        assert_eq!(batches(600, 0, 1024), [255, 255, 90]);
    }
}
