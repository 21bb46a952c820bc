//! [`EventCache`]: the changes that were reported lately, as events.
//!
//! Watches that read at different speeds are in different scans, and meet the same change at
//! different times. They find it here, with its previous pair and its encodings.
//!
//! That matters for Kubernetes, where several watchers of each large value all want the previous
//! one. A watch that lags by more than a quarter of `cache-size` loads and encodes its events
//! again.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use kv_proto::Revision;
use kv_store::{Change, Previous, PreviousPairs, StoreError};

use super::handle::Signal;
use super::shared_event::SharedEvent;

/// The memory of a cached change besides its pairs and their encoding.
const CHANGE_BYTES: usize = 512;

/// How much is kept of the events that every watch has passed. Only a new watch can need them, and
/// a client that reconnects has usually missed few.
const REPORTED_BYTES: usize = 2 << 20;

/// A change that belongs to some watch.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) number: u64,
    revision: Revision,
    /// The event without the previous pair.
    pub(super) event: SharedEvent,
    with_previous: OnceLock<SharedEvent>,
    /// Held by the history reader that reads the previous pair, and never by the hub.
    reading: Mutex<()>,
}

impl Found {
    /// Returns the event with its previous pair, if that is loaded.
    pub(super) fn with_previous(&self) -> Option<&SharedEvent> {
        self.with_previous.get()
    }

    /// Loads the previous pair unless that was done before. Returns its size, or `None` if it is
    /// in the file and `pairs` may not read that.
    pub(super) fn load_previous(
        &self,
        pairs: &mut PreviousPairs,
        signal: &Signal,
    ) -> Result<Option<usize>, StoreError> {
        if self.with_previous().is_none()
            && let Previous::Known(pair) = pairs.get(self.number)?
        {
            signal.count_previous_pairs(pair.is_some().into());
            let event = match pair {
                Some(pair) => self.event.with_previous(pair),
                None => self.event.clone(),
            };
            self.with_previous.get_or_init(|| event);
        }
        Ok(self.with_previous().map(|event| event.size_bytes() - self.event.size_bytes()))
    }

    /// Like [`load_previous`](Self::load_previous), but waits if another thread reads this pair.
    pub(super) fn read_previous(
        &self,
        pairs: &mut PreviousPairs,
        signal: &Signal,
    ) -> Result<Option<usize>, StoreError> {
        let _reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        self.load_previous(pairs, signal)
    }

    /// Returns its memory, with space for one encoding. The event without its previous value stays
    /// beside the one with it.
    fn memory_bytes(&self) -> usize {
        let plain = self.event.size_bytes();
        CHANGE_BYTES + self.with_previous().map_or(2 * plain, |it| plain + 2 * it.size_bytes())
    }
}

/// Changes by their numbers. The one that was added first is evicted first.
#[derive(Debug)]
pub(super) struct EventCache {
    /// Each with the size that it counts for.
    changes: HashMap<u64, (Arc<Found>, usize)>,
    order: VecDeque<u64>,
    bytes: usize,
    max_bytes: usize,
    signal: Arc<Signal>,
}

impl EventCache {
    pub(super) fn new(max_bytes: usize, signal: Arc<Signal>) -> Self {
        Self { changes: HashMap::new(), order: VecDeque::new(), bytes: 0, max_bytes, signal }
    }

    /// Returns the cached form of a change, and adds it if there is none.
    pub(super) fn get(&mut self, change: &Change<'_>) -> Arc<Found> {
        if let Some((found, _)) = self.changes.get(&change.number) {
            return Arc::clone(found);
        }

        let found = Arc::new(Found {
            number: change.number,
            revision: change.revision(),
            event: SharedEvent::new(change.event(None), self.signal.encodings()),
            with_previous: OnceLock::new(),
            reading: Mutex::new(()),
        });

        let bytes = found.memory_bytes();
        self.changes.insert(found.number, (Arc::clone(&found), bytes));
        self.order.push_back(found.number);
        self.bytes += bytes;
        self.evict();
        found
    }

    /// Counts the previous pair that a change has got since it was added.
    pub(super) fn recount(&mut self, number: u64) {
        if let Some((found, counted)) = self.changes.get_mut(&number) {
            let bytes = found.memory_bytes();
            self.bytes += bytes - *counted;
            *counted = bytes;
            self.evict();
        }
    }

    pub(super) fn resize(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
        self.evict();
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.max_bytes, Arc::clone(&self.signal));
    }

    /// Evicts the changes that were added first, as long as they are older than `revision`.
    pub(super) fn evict_before(&mut self, revision: Revision) {
        self.shrink_before(revision, 0);
    }

    /// Evicts most changes before `revision`, which every watch has reached.
    pub(super) fn evict_reported(&mut self, revision: Revision) {
        self.shrink_before(revision, REPORTED_BYTES);
    }

    /// Returns whether the size equals a recount, and is within the limit.
    pub(super) fn is_consistent(&self) -> bool {
        let bytes: usize = self.changes.values().map(|(_, bytes)| bytes).sum();
        self.order.len() == self.changes.len() && self.bytes == bytes && bytes <= self.max_bytes
    }

    fn shrink_before(&mut self, revision: Revision, kept_bytes: usize) {
        while self.bytes > kept_bytes
            && let Some(number) = self.order.pop_front_if(|number| {
                self.changes.get(number).is_none_or(|(found, _)| found.revision < revision)
            })
        {
            self.bytes -= self.changes.remove(&number).map_or(0, |(_, bytes)| bytes);
        }
    }

    fn evict(&mut self) {
        while self.bytes > self.max_bytes
            && let Some(number) = self.order.pop_front()
        {
            self.bytes -= self.changes.remove(&number).map_or(0, |(_, bytes)| bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::{Command, Put};
    use kv_store::{Options, Position, Store};

    use super::*;

    #[test]
    fn only_the_events_before_a_revision_are_evicted() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Store::open(&directory.path().join("state"), &Options::default()).unwrap();
        let feed = store.feed().unwrap();
        let start = feed.end();

        let mut put = Vec::new();
        Command::Put(Put::new(b"key", b"value")).encode(&mut put).unwrap();
        for index in 1..=3 {
            store.apply(Position { term: 1, index }, &put).unwrap();
        }

        let mut cache = EventCache::new(usize::MAX, Arc::default());
        let changes = feed.read(start, usize::MAX).unwrap();
        let events: Vec<_> = changes.iter().map(|change| cache.get(&change)).collect();
        cache.evict_before(store.revision());

        assert_eq!(events.iter().map(Arc::strong_count).collect::<Vec<_>>(), [1, 1, 2]);
        assert_eq!(cache.bytes, events[2].memory_bytes());
    }
}
