//! [`Route`]: which changes a scan must read to catch up. A [`Search`] in the store finds that out.
//!
//! The changes are stored in the order of their revisions, so a scan that is far behind would read
//! all history for a single key. The index of the store knows the changes of each key, but belongs
//! to the apply thread. So the scan sends a search there, one short slice at a time. It gives up if
//! the watches cover so much that reading everything is as cheap.
//!
//! The search follows links that exist anyway, whereas an index of changes by key would cost every
//! write. Watches that resume together share a scan, so a narrow one may wait for a wide one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use handoff::Sender;
use kv_store::{ChangeSearch, Changes, Feed, FeedError, FeedPosition, Store};

use super::handle::Message;
use super::hub::STEP_BYTES;
use super::scan::ScanId;

/// The steps of one slice. They take the apply thread less than a millisecond.
const SLICE_STEPS: u64 = 4096;

/// The maximum number of concurrent searches. A request waits for at most one slice of each.
pub(super) const MAX_SEARCHES: usize = 8;

/// The maximum number of changes in one route, and in all routes together. Each takes eight bytes.
const MAX_CHANGES: usize = 1 << 18;
const MAX_ALL_CHANGES: usize = 1 << 21;

/// The changes that some watches need, up to a position. A watch that stalls keeps its route, so a
/// slow client causes one search and not one for each window.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) until: FeedPosition,
    /// The numbers of the changes to read, in order. `None` for all changes.
    numbers: Option<Vec<u64>>,
    /// The count of the numbers in all routes.
    all_changes: Arc<AtomicUsize>,
}

impl Route {
    /// Returns the route of a complete search, or else the one through all changes.
    pub(super) fn new(
        until: FeedPosition,
        search: Option<ChangeSearch>,
        all_changes: &Arc<AtomicUsize>,
    ) -> Arc<Self> {
        let space = MAX_ALL_CHANGES.saturating_sub(all_changes.load(Ordering::Relaxed));
        let search = search.filter(|search| search.is_complete() && search.found() <= space);
        let numbers = search.map(ChangeSearch::into_numbers);

        all_changes.fetch_add(numbers.as_ref().map_or(0, Vec::len), Ordering::Relaxed);
        Arc::new(Self { until, numbers, all_changes: Arc::clone(all_changes) })
    }

    /// Returns whether it leaves out changes. Then it serves only the watches that it was made for.
    pub(super) fn skips(&self) -> bool {
        self.numbers.is_some()
    }

    /// Reads the next changes. Waits for the disk.
    pub(super) fn read(&self, feed: &Feed, from: FeedPosition) -> Result<Changes, FeedError> {
        match &self.numbers {
            Some(numbers) => feed.read_only(numbers, from, self.until, STEP_BYTES),
            None => feed.read(from, STEP_BYTES),
        }
    }
}

impl Drop for Route {
    fn drop(&mut self) {
        self.all_changes.fetch_sub(self.numbers.as_ref().map_or(0, Vec::len), Ordering::Relaxed);
    }
}

/// Returns whether a search is still cheaper than reading this many changes. It runs on the apply
/// thread, whose time counts more than that of the history readers.
pub(super) fn is_worthwhile(search: &ChangeSearch, changes: u64) -> bool {
    (search.is_complete() || search.steps() <= SLICE_STEPS.max(changes / 4))
        && search.found() <= MAX_CHANGES
        && search.found() as u64 <= changes / 2
}

/// Takes a search to the thread that owns the store. Must not block.
pub type Searcher = Box<dyn Fn(Search) + Send>;

/// The next slice of a search. If it is dropped instead of run, its scan reads all changes.
#[derive(Debug)]
pub struct Search {
    scan: ScanId,
    state: Option<ChangeSearch>,
    messages: Sender<Message>,
}

impl Search {
    pub(super) fn new(scan: ScanId, state: ChangeSearch, messages: Sender<Message>) -> Self {
        Self { scan, state: Some(state), messages }
    }

    /// Runs the slice, and returns the search to the hub.
    pub fn run(mut self, store: &Store) {
        let mut state = self.state.take();
        if let Some(state) = &mut state {
            state.advance(store, SLICE_STEPS);
        }
        // An error means that the watches have ended.
        let _ = self.messages.send(Message::Searched(self.scan, state));
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        if self.state.is_some() {
            let _ = self.messages.send(Message::Searched(self.scan, None));
        }
    }
}
