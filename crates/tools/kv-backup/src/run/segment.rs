//! [`OpenSegment`]: collects batches for the next segment, and decides what its header says. Pure.

use std::mem;
use std::time::Instant;

use crate::archive::OBJECT_BYTES;
use crate::archive::format::{Batch, Gap, LogEnd, MAX_BLIND_MILLIS, SegmentHeader};

/// While a clock is set back by less, times stand still. Beyond it, a new series begins.
pub(super) const CLOCK_TOLERANCE_MILLIS: u64 = 10_000;

/// A batch on its way from the follower to the uploader.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) batch: Batch,
    /// The end of the log after the batch.
    pub(super) end: LogEnd,
    /// When the batch's goal was the cluster's state.
    pub(super) at: Instant,
    /// When the goal was requested. The cluster had that state at some time between this and the
    /// goal's own time, which is much later if the response has waited for a paused process.
    pub(super) asked_millis: u64,
    /// Nothing proves that the batch continues the previous one.
    pub(super) is_unproven: bool,
}

impl Received {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.batch.entries.capacity()
    }
}

#[derive(Debug)]
pub(super) struct OpenSegment {
    pub(super) number: u64,
    pub(super) header: SegmentHeader,
    bytes: Vec<u8>,
    /// The latest batch, if it has no entries. It only moves the time, so the next replaces it.
    idle: Option<Batch>,
    /// The `at` of the newest complete state.
    pub(super) current_at: Option<Instant>,
    /// The `asked_millis` of that state. The cluster may have left the state at any later time.
    asked_millis: u64,
    is_new_series: bool,
}

impl OpenSegment {
    /// Begins the segment after `number`, which has this header. Before the first segment of a
    /// series, only the options of the archiver and what it inherits are set.
    pub(super) fn after(number: u64, header: SegmentHeader) -> Self {
        Self {
            number: number + 1,
            header: SegmentHeader { after: header.end.index, ..header },
            bytes: Vec::new(),
            idle: None,
            current_at: None,
            asked_millis: header.newest.millis,
            is_new_series: number == 0,
        }
    }

    pub(super) fn add(&mut self, received: Received) {
        let Received { mut batch, end, at, asked_millis, is_unproven } = received;
        if mem::take(&mut self.is_new_series) {
            self.header.after = batch.after;
            self.header.newest = batch.goal;
        }

        // An unchanged state proves only that nothing was written before the request.
        if batch.goal.index == self.header.newest.index {
            batch.goal.millis = batch.goal.millis.min(asked_millis).max(self.header.newest.millis);
        }

        self.header.end = end;
        if is_unproven {
            self.header.unproven = self.number;
        }

        // A goal becomes restorable with its last entry.
        if end.index == batch.goal.index {
            let from = self.header.newest;
            let to = batch.goal;
            let pause_millis = to.millis.saturating_sub(from.millis);
            let blind_millis = to.millis.saturating_sub(self.asked_millis);
            // The index shows every change. The revision misses users, leases and settings.
            if blind_millis > MAX_BLIND_MILLIS && to.index != from.index {
                self.header.last_gap = Some(Gap { from, to, segment: self.number });
            }

            self.header.watched_millis += pause_millis.min(MAX_BLIND_MILLIS);
            self.header.newest = to;
            self.current_at = Some(at);
            self.asked_millis = asked_millis;
        }

        if batch.entries.is_empty() {
            self.idle = Some(batch);
        } else {
            self.keep_idle();
            batch.encode(&mut self.bytes);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_entries() && self.idle.is_none()
    }

    pub(super) fn has_entries(&self) -> bool {
        !self.bytes.is_empty()
    }

    /// Returns true if the segment must be written before the next batch. A header holds one gap.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= OBJECT_BYTES
            || self.header.last_gap.is_some_and(|gap| gap.segment == self.number)
    }

    /// Returns the compressed batches, and begins the next segment.
    pub(super) fn close(&mut self) -> Vec<u8> {
        self.keep_idle();
        let compressed = lz4_flex::block::compress_prepend_size(&self.bytes);

        self.bytes.clear();
        self.number += 1;
        self.header.after = self.header.end.index;
        compressed
    }

    fn keep_idle(&mut self) {
        if let Some(idle) = self.idle.take() {
            idle.encode(&mut self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::format::Moment;

    /// A batch that ends at `index`, on the way to a revision with the same index.
    fn batch(second: u64, revision: u64, index: u64, entries: &[u8]) -> Received {
        let goal = Moment { millis: second * 1000, revision, index: revision };
        let batch = Batch { goal, entries: entries.into(), ..Batch::default() };
        Received {
            batch,
            end: LogEnd { index, ..LogEnd::default() },
            at: Instant::now(),
            asked_millis: goal.millis,
            is_unproven: false,
        }
    }

    #[test]
    fn only_a_long_pause_in_which_the_log_has_grown_is_a_gap() {
        let mut segment = OpenSegment::after(0, SegmentHeader::default());
        for received in [batch(100, 5, 5, b""), batch(500, 5, 5, b""), batch(510, 6, 6, b"x")] {
            segment.add(received);
            assert!(!segment.is_full());
        }

        // The state is restorable only when all its entries are there.
        segment.add(batch(521, 9, 7, b"x"));
        assert_eq!((segment.header.newest.revision, segment.header.last_gap), (6, None));

        segment.add(batch(521, 9, 9, b"x"));
        let gap = segment.header.last_gap.unwrap();
        assert_eq!((gap.from.millis, gap.to.millis, gap.segment), (510_000, 521_000, 1));
        assert!(segment.is_full());
        assert_eq!(segment.header.watched_millis, 30_000, "each pause counts ten seconds");

        segment.close();
        assert!(!segment.is_full() && segment.is_empty());
    }

    #[test]
    fn an_idle_cluster_takes_no_more_space_with_time() {
        let mut segment = OpenSegment::after(0, SegmentHeader::default());
        for second in 0..1000 {
            segment.add(batch(second, 5, 5, b""));
        }
        assert_eq!(lz4_flex::block::decompress_size_prepended(&segment.close()).unwrap().len(), 48);
    }

    #[test]
    fn a_response_that_has_waited_does_not_hide_a_gap() {
        // The response of second 109 arrives at 118. Whatever it lacks has an unknown time.
        for revision in [5, 6] {
            let mut segment = OpenSegment::after(0, SegmentHeader::default());
            segment.add(batch(100, 5, 5, b""));
            segment.add(Received { asked_millis: 109_000, ..batch(118, revision, revision, b"") });
            let newest_second = if revision == 5 { 109 } else { 118 };
            assert_eq!(segment.header.newest.millis, newest_second * 1000);
            segment.close();

            segment.add(batch(120, 7, 7, b"x"));
            assert_eq!(segment.header.last_gap.map(|gap| gap.to.millis), Some(120_000));
        }
    }
}
