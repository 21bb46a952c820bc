//! Log entries, and [`Entries`]: a run of them that is shared, never copied.
//!
//! With one command at a time, each step does little work, so allocations, reference counts and
//! copies would be most of the cost. That is why a single entry needs no allocation, and why
//! actions and messages are large instead of boxed. A slice keeps its entire batch alive. A batch
//! is never larger than a message, so nothing has to be split or merged later.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::{Deref, Range};

use crate::command::Command;
use crate::config::ClusterConfig;
use crate::types::{Index, Position};

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Entry {
    /// Its index, and the term of the leader that appended it.
    pub at: Position,
    /// Its contents.
    pub payload: Payload,
}

/// The contents of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Payload {
    /// A no-op, which a new leader appends to commit the entries of earlier terms (paper §8).
    Noop,
    /// A state machine command.
    Command(Command),
    /// The cluster membership from this entry on (paper §6).
    Config(Arc<ClusterConfig>),
}

/// The bytes that an entry counts on top of its payload: roughly its framing on the wire.
const ENTRY_OVERHEAD_BYTES: usize = 32;

impl Entry {
    /// Returns the [size](Self::size_bytes) of an entry with a command of this length.
    pub(crate) const fn size_of_command(length: usize) -> usize {
        ENTRY_OVERHEAD_BYTES + length
    }

    /// Returns the size that counts against byte limits: the length of the command, or 8 per member
    /// of a configuration, plus a fixed overhead.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        let payload = match &self.payload {
            Payload::Noop => 0,
            Payload::Command(bytes) => bytes.len(),
            Payload::Config(config) => config.size_bytes(),
        };
        ENTRY_OVERHEAD_BYTES + payload
    }
}

/// A reference-counted run of consecutive entries.
///
/// The entries of one proposal share a single allocation, which the log, the disk write, the
/// messages to followers and the state machine all refer to. Cloning and slicing copy no commands.
/// Runs of zero or one entry do not allocate.
///
/// Invariants, checked for runs from external sources ([`Entries::follows`]):
/// 1. Indexes increase by exactly one from entry to entry.
/// 2. Terms never decrease from entry to entry.
///
/// With the `serde` feature, it is serialised as a sequence of entries; deserialising fails if
/// these invariants are violated.
#[derive(Clone)]
pub struct Entries(Run);

/// The representation of [`Entries`]. A run of fewer than two entries is never a `Part`, so a
/// single entry keeps no batch alive.
#[derive(Clone)]
enum Run {
    Empty,
    One(Entry),
    Part(Part),
}

/// A range of a shared batch.
#[derive(Clone)]
struct Part {
    batch: Arc<[Entry]>,
    range: Range<usize>,
    /// The total size of the entries in `range`, cached because every user of the run needs it.
    bytes: usize,
}

impl Entries {
    /// Returns an empty run.
    pub const fn empty() -> Self {
        Self(Run::Empty)
    }

    /// Returns the entries in `range`, where 0 is the first entry of this run.
    ///
    /// # Panics
    ///
    /// If `range` is out of bounds.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= self.len(), "slice within the run");

        match (&self.0, &self[range.clone()]) {
            (_, slice) if slice.len() == self.len() => self.clone(),
            (_, []) => Self::empty(),
            (_, [entry]) => Self(Run::One(entry.clone())),
            (Run::Part(part), slice) => {
                let start = part.range.start + range.start;
                let range = start..start + slice.len();
                let bytes = size_bytes(slice);
                let batch = Arc::clone(&part.batch);
                Self(Run::Part(Part { batch, range, bytes }))
            }
            (Run::Empty | Run::One(_), _) => unreachable!("only a batch has two entries"),
        }
    }

    /// Returns the position of the last entry, or `None` if the run is empty.
    #[inline]
    pub fn last_position(&self) -> Option<Position> {
        self.last().map(|entry| entry.at)
    }

    /// Returns the size that counts against byte limits: see [`Entry::size_bytes`].
    #[inline]
    pub fn size_bytes(&self) -> usize {
        match &self.0 {
            Run::Empty => 0,
            Run::One(entry) => entry.size_bytes(),
            Run::Part(part) => part.bytes,
        }
    }

    /// Returns true if these entries can directly follow `prev` in a log: invariants 1 and 2 hold
    /// within the run and at its start.
    pub fn follows(&self, prev: Position) -> bool {
        let mut prev = prev;
        self.iter().all(|entry| {
            // `next` saturates, so equality alone would let the maximum index repeat.
            let fits = entry.at.index == prev.index.next()
                && entry.at.index > prev.index
                && entry.at.term >= prev.term;
            prev = entry.at;
            fits
        })
    }

    /// The entries from index `from` on; all of them if they begin later.
    #[must_use]
    pub(crate) fn starting_at(&self, from: Index) -> Self {
        match self.count_before(from) {
            0 => self.clone(),
            skip => self.slice(skip..self.len()),
        }
    }

    /// The entries before index `end`.
    #[must_use]
    pub(crate) fn ending_before(&self, end: Index) -> Self {
        match self.count_before(end) {
            keep if keep == self.len() => self.clone(),
            keep => self.slice(0..keep),
        }
    }

    /// How many of these entries lie before `index`.
    fn count_before(&self, index: Index) -> usize {
        let count = self.first().map_or(0, |first| index.since(first.at.index));
        usize::try_from(count).map_or(self.len(), |count| count.min(self.len()))
    }
}

impl Deref for Entries {
    type Target = [Entry];

    #[inline]
    fn deref(&self) -> &[Entry] {
        match &self.0 {
            Run::Empty => &[],
            Run::One(entry) => core::slice::from_ref(entry),
            Run::Part(part) => &part.batch[part.range.clone()],
        }
    }
}

fn size_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::size_bytes).sum()
}

impl From<Entry> for Entries {
    fn from(entry: Entry) -> Self {
        Self(Run::One(entry))
    }
}

impl From<Vec<Entry>> for Entries {
    fn from(mut entries: Vec<Entry>) -> Self {
        match entries.len() {
            0 | 1 => entries.pop().map_or(Self::empty(), Self::from),
            _ => Self::from(Arc::from(entries)),
        }
    }
}

impl From<Arc<[Entry]>> for Entries {
    fn from(batch: Arc<[Entry]>) -> Self {
        match &*batch {
            [] => Self::empty(),
            [entry] => Self::from(entry.clone()),
            entries => {
                let range = 0..entries.len();
                let bytes = size_bytes(entries);
                Self(Run::Part(Part { batch, range, bytes }))
            }
        }
    }
}

impl FromIterator<Entry> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let mut entries = entries.into_iter();
        match (entries.next(), entries.next()) {
            (None, _) => Self::empty(),
            (Some(entry), None) => Self::from(entry),
            (Some(first), Some(second)) => {
                Self::from([first, second].into_iter().chain(entries).collect::<Arc<[Entry]>>())
            }
        }
    }
}

impl Default for Entries {
    fn default() -> Self {
        Self::empty()
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self[..] == other[..]
    }
}

impl Eq for Entries {}

impl core::hash::Hash for Entries {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        self[..].hash(state);
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::types::Term;

    fn entry(term: u64, index: u64) -> Entry {
        Entry { at: Position::new(Term::new(term), Index::new(index)), payload: Payload::Noop }
    }

    #[test]
    fn slices_share_the_batch() {
        let run = Entries::from(vec![entry(1, 5), entry(1, 6), entry(2, 7)]);

        assert_eq!(&run.slice(1..3)[..], &run[1..3]);
        assert_eq!(run.slice(1..3).slice(1..2)[0], entry(2, 7));

        assert_eq!(run.starting_at(Index::new(6)), run.slice(1..3));
        assert_eq!(run.starting_at(Index::new(1)), run);
        assert!(run.starting_at(Index::new(8)).is_empty());

        assert_eq!(run.ending_before(Index::new(7)), run.slice(0..2));
        assert!(run.ending_before(Index::new(2)).is_empty());
    }

    #[test]
    fn a_run_counts_its_bytes_however_it_came_about() {
        let command = |index, length| {
            let payload = Payload::Command(vec![0; length].into());
            Entry { payload, ..entry(1, index) }
        };
        let run: Entries = (1..=4).map(|index| command(index, 10)).collect();
        assert_eq!(run.size_bytes(), 4 * 42);

        for (from, to) in (0..=4).flat_map(|from| (from..=4).map(move |to| (from, to))) {
            let part = run.slice(from..to);
            assert_eq!(part.size_bytes(), (to - from) * 42);
            assert_eq!(part, Entries::from(run[from..to].to_vec()));
            assert_eq!(part.slice(0..part.len()).size_bytes(), part.size_bytes());
        }
    }

    #[test]
    fn a_single_entry_keeps_no_batch_alive() {
        let batch: Arc<[Entry]> = [entry(1, 5), entry(1, 6)].into();
        let run = Entries::from(Arc::clone(&batch));

        let one = run.slice(1..2);
        drop(run);

        assert_eq!((one[0].clone(), Arc::strong_count(&batch)), (entry(1, 6), 1));
    }

    #[test]
    fn a_run_follows_only_what_it_continues() {
        let run = Entries::from(vec![entry(2, 5), entry(3, 6)]);
        let at = |term, index| Position::new(Term::new(term), Index::new(index));

        assert!(run.follows(at(1, 4)) && run.follows(at(2, 4)));
        assert!(!run.follows(at(3, 4)), "a term went down");
        assert!(!run.follows(at(1, 3)), "an index is missing");
        assert!(!Entries::from(vec![entry(1, 5), entry(1, 7)]).follows(at(1, 4)));
        assert!(Entries::empty().follows(at(9, 9)));
    }
}
