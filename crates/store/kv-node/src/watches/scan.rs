//! [`Scan`]: reads the changes once for many watches.

use std::sync::Arc;

use kv_proto::Revision;
use kv_store::{Changes, FeedPosition, PreviousPairs, StoreError};

use super::event_cache::{EventCache, Found};
use super::handle::Signal;
use super::key_index::{KeyIndex, WatchId};
use super::route::Route;

/// The number of a scan. Numbers are never reused, so a late result finds no other scan.
pub(super) type ScanId = u64;

/// A batch takes no further change at this size. One revision may have millions of changes, and a
/// deletion of a few bytes may have a previous pair of a mebibyte.
pub(super) const MAX_BATCH_BYTES: usize = 4 << 20;

/// The watches that are at about the same position.
#[derive(Debug)]
pub(super) struct Scan {
    /// The changes before this position were matched with the watches.
    pub(super) matched: FeedPosition,
    /// The changes before this position were reported.
    pub(super) reported: FeedPosition,
    pub(super) keys: KeyIndex,
    /// Watches that may have reported only a part of a revision.
    pub(super) incomplete: Vec<WatchId>,
    /// Another thread works for this scan.
    pub(super) is_waiting: bool,
    /// The end of the route that is being searched for.
    pub(super) searched_until: Option<FeedPosition>,
    /// The changes to read, until the scan has reached the end of this route.
    pub(super) route: Option<Arc<Route>>,
}

/// The changes of a step that belong to some watch.
#[derive(Debug)]
pub(super) struct Batch {
    /// The changes, in order.
    pub(super) found: Vec<Arc<Found>>,
    /// Each watch with the indexes of its events in `found`, in order.
    pub(super) matches: Vec<(WatchId, usize)>,
    /// The indexes of the changes for which a watch needs the previous pair, in order.
    with_previous: Vec<usize>,
    /// The position after all changes of the step.
    pub(super) end: FeedPosition,
    /// The number of changes that were compared with the watches.
    pub(super) scanned: u64,
}

impl Scan {
    /// Begins at this position, without watches.
    pub(super) fn new(at: FeedPosition, route: Option<Arc<Route>>) -> Self {
        Self {
            matched: at,
            reported: at,
            keys: KeyIndex::default(),
            incomplete: Vec::new(),
            is_waiting: false,
            searched_until: None,
            route,
        }
    }

    /// Returns whether the scan will read every change that a watch at this position needs. `route`
    /// is the one that the watch has followed so far.
    pub(super) fn covers(&self, at: FeedPosition, route: Option<&Arc<Route>>) -> bool {
        let is_foreign =
            |own: &&Arc<Route>| own.skips() && route.is_none_or(|it| !Arc::ptr_eq(own, it));
        let skips_until = self.route.as_ref().filter(is_foreign).map(|own| own.until);

        // A scan never goes back, and skips what its own watches do not need.
        self.matched.next <= at.next
            && self.searched_until.or(skips_until).is_none_or(|until| until.next <= at.next)
    }

    /// Returns whether the scan reads no more changes than a watch with this route would alone.
    pub(super) fn suits(&self, route: Option<&Arc<Route>>) -> bool {
        match (&self.route, route) {
            (None, None) => true,
            (Some(own), Some(other)) => Arc::ptr_eq(own, other) || !(own.skips() || other.skips()),
            _ => false,
        }
    }

    /// Finds the watches of each change. `wants_previous` tells which of them need previous pairs.
    pub(super) fn matches(
        &self,
        changes: &Changes,
        cache: &mut EventCache,
        wants_previous: impl Fn(WatchId) -> bool,
    ) -> Batch {
        let mut batch = Batch {
            found: Vec::new(),
            matches: Vec::new(),
            with_previous: Vec::new(),
            end: changes.end(),
            scanned: 0,
        };
        let mut event_bytes = 0;

        for change in changes.iter() {
            if event_bytes + size_of_val(batch.matches.as_slice()) >= MAX_BATCH_BYTES {
                batch.end = position_before(change.number, change.revision());
                break;
            }
            batch.scanned += 1;

            let index = batch.found.len();
            let known = batch.matches.len();
            self.keys.find(change.key(), |watch| batch.matches.push((watch, index)));
            let watches = &batch.matches[known..];
            if watches.is_empty() {
                continue;
            }

            if watches.iter().any(|(watch, _)| wants_previous(*watch)) {
                batch.with_previous.push(index);
            }
            let found = cache.get(&change);
            event_bytes += found.event.size_bytes();
            batch.found.push(found);
        }

        // Group the matches by watch.
        batch.matches.sort_unstable();
        batch
    }
}

impl Batch {
    /// Returns the changes for which a watch needs the previous pair.
    pub(super) fn needing_previous(&self) -> impl Iterator<Item = &Found> {
        self.with_previous.iter().map(|index| &*self.found[*index])
    }

    pub(super) fn nth_needing_previous(&self, nth: usize) -> Option<&Found> {
        self.with_previous.get(nth).map(|index| &*self.found[*index])
    }

    /// Loads the previous pairs. Returns whether none is missing. If they are large, the batch ends
    /// earlier after this.
    pub(super) fn add_previous(
        &mut self,
        pairs: &mut PreviousPairs,
        cache: &mut EventCache,
        signal: &Signal,
    ) -> Result<bool, StoreError> {
        let mut bytes = 0;
        let mut is_complete = true;
        let mut cut = None;
        for (nth, found) in self.needing_previous().enumerate() {
            if bytes >= MAX_BATCH_BYTES {
                cut.get_or_insert(nth);
            } else if is_complete {
                let loaded = found.load_previous(pairs, signal)?;
                is_complete = loaded.is_some();
                bytes += loaded.unwrap_or(0);
            }
            // Recount beyond the cut too: the history readers may have loaded a few more pairs.
            cache.recount(found.number);
        }

        if let Some(nth) = cut {
            let index = self.with_previous[nth];
            self.end = self.found[index].position();
            self.found.truncate(index);
            self.with_previous.truncate(nth);
            self.matches.retain(|(_, found)| *found < index);
        }
        Ok(is_complete)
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
        let mut scan = Scan::new(feed.end(), None);
        let before = feed.end().revision;
        apply(Command::Delete(Delete { key: b"\0", range_end: b"\0", prev: false }));
        (0..watches).for_each(|id| scan.keys.insert(&keys(Span::From(b"")), id));

        let mut counts = Vec::new();
        let signal = Arc::<Signal>::default();
        let mut cache = EventCache::new(1 << 20, Arc::clone(&signal));
        while scan.matched != feed.end() {
            assert_eq!(scan.matched.revision, before, "the deletion is not complete yet");
            let changes = feed.read(scan.matched, usize::MAX).unwrap();
            let mut batch = scan.matches(&changes, &mut cache, |_| true);
            assert!(
                batch
                    .add_previous(
                        &mut feed.previous_pairs(kv_store::Lookup::MemoryAndFile),
                        &mut cache,
                        &signal
                    )
                    .unwrap()
            );
            assert!(batch.found.iter().map(|it| it.number).eq(scan.matched.next..batch.end.next));
            assert!(batch.found.iter().all(|found| found.with_previous().unwrap().prev.is_some()));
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
