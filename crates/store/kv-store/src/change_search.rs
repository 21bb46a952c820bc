//! [`ChangeSearch`]: finds the changes of some keys without reading the changes of all others.
//!
//! The records of a key are [linked](crate::mvcc::links) in memory, from the latest one backwards.
//! So a search takes one step for each key of its ranges, and one for each change that it finds.

use std::ops::Range;

use kv_proto::{Bytes, Span};

use crate::mvcc::links::Links;
use crate::store::Store;

/// Finding the start of a range costs about as much as this many keys.
const STEPS_PER_RANGE: u64 = 4;

/// A search that runs in slices. The store may apply entries between two of them.
#[derive(Debug)]
pub struct ChangeSearch {
    /// The keys that are not visited yet, the next range last.
    ranges: Vec<(Bytes, Option<Bytes>)>,
    numbers: Range<u64>,
    /// The next record of the last visited key.
    next_record: Option<u64>,
    found: Vec<u64>,
    steps: u64,
}

impl ChangeSearch {
    /// Prepares a search among the changes with these [numbers](crate::Change::number), which the
    /// store must have applied. Each range has a first key, and may have an exclusive end after
    /// that. Ranges must not overlap.
    pub fn new(ranges: Vec<(Bytes, Option<Bytes>)>, numbers: Range<u64>) -> Self {
        // Counted in advance, so that a caller can give up before the first slice.
        let steps = STEPS_PER_RANGE * ranges.len() as u64;
        Self { ranges, numbers, next_record: None, found: Vec::new(), steps }
    }

    /// Continues for about this many steps.
    pub fn advance(&mut self, store: &Store, steps: u64) {
        let mut limit = self.steps + steps;
        if !self.follow(&store.links, limit) {
            return;
        }

        while let Some((start, end)) = self.ranges.pop() {
            let span = end.as_ref().map_or(Span::From(&start), |end| Span::Between(&start, end));
            for (key, latest) in store.index.latest_records(span) {
                self.steps += 1;
                self.next_record = Some(latest);
                if !self.follow(&store.links, limit) {
                    // Resume by key, because the index may change before the next slice.
                    let next_key = [key, b"\0"].concat();
                    self.ranges.push((next_key.into(), end.clone()));
                    return;
                }
            }

            limit = limit.saturating_sub(STEPS_PER_RANGE);
            if self.steps >= limit {
                return;
            }
        }
    }

    /// Follows the records of a key back to the first number. Returns whether steps are left.
    fn follow(&mut self, links: &Links, limit: u64) -> bool {
        while let Some(seq) = self.next_record.filter(|seq| *seq >= self.numbers.start) {
            if self.steps >= limit {
                return false;
            }
            self.steps += 1;
            if seq < self.numbers.end {
                self.found.push(seq);
            }
            self.next_record = links.previous(seq);
        }

        self.next_record = None;
        self.steps < limit
    }

    pub fn is_complete(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the work so far: roughly, the keys and changes that were visited.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns the number of changes that were found so far.
    pub fn found(&self) -> usize {
        self.found.len()
    }

    /// Returns the numbers of the changes in order, to [read](crate::Feed::read_only) them. Changes
    /// that are compacted by now may be missing.
    pub fn into_numbers(mut self) -> Vec<u64> {
        self.found.sort_unstable();
        self.found.shrink_to_fit();
        self.found
    }
}
