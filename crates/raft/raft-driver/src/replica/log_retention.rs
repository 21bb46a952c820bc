//! [`LogRetention`]: how much of the log is kept for nodes that are slow or briefly down. Sending
//! them a snapshot instead would cost more.

use std::collections::VecDeque;

use raft_core::{Entries, Index, Input, Status, Time};
use raft_storage::Room;

/// The log that a node with a full disk keeps in any case. Not zero: a follower that lacked a
/// single entry would need a snapshot, and the disks of peers are often full at the same time.
const FULL_TAIL_BYTES: u64 = 4 << 20;

/// The log that a leader with a full disk keeps for a connected follower. The first of several
/// equal disks to become full leaves its node behind by up to about two segments.
const FULL_BACKLOG_BYTES: u64 = 32 << 20;

/// How many entries are kept although the durable state already includes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRetention {
    /// The number of committed entries that are always kept.
    pub entries: u64,
    /// The maximum size of all kept entries. Up to this size, entries are also kept for a follower
    /// that is connected and further behind. Only a member that needs a snapshot gets more, during
    /// the transfer and while it is catching up afterwards.
    pub bytes: u64,
}

impl Default for LogRetention {
    fn default() -> Self {
        Self { entries: 10_000, bytes: 1 << 30 }
    }
}

impl LogRetention {
    /// Returns the retention on a full disk, and the maximum size of the entries that are always
    /// kept.
    pub(super) fn on_full_disk(self, room: Room) -> (Self, u64) {
        // A log that is almost out of space needs its previous segment back to continue.
        let limit = if room == Room::Scarce { FULL_TAIL_BYTES } else { FULL_BACKLOG_BYTES };
        (Self { bytes: self.bytes.min(limit), ..self }, self.bytes.min(FULL_TAIL_BYTES))
    }

    /// Returns the input for the core when the state up to `stored` is durable. The entries that
    /// are always kept take at most `tail_bytes`. A follower counts as connected if it was heard
    /// from since `heard_since`.
    pub(crate) fn compact(
        &self,
        stored: Index,
        tail_bytes: u64,
        size: &LogSize,
        status: &Status,
        heard_since: Time,
    ) -> Input {
        let within_bytes = size.start_of_last(self.bytes);
        let connected = status.peers.iter().filter(|peer| peer.heard_at >= heard_since);
        let slowest = connected.map(|peer| peer.matched).min().unwrap_or(stored);

        // Keep the log for the slowest connected follower, but not beyond the size limit, and never
        // remove an entry that is not in the durable state.
        let upto = stored.min(slowest.max(within_bytes));

        let keep = self.entries.min(size.entries_in_last(tail_bytes, status.commit));
        Input::Compact { upto, keep }
    }
}

/// The distance between two samples of the log's size, in bytes.
pub(super) const STEP_BYTES: u64 = 1 << 20;

/// The log stores each write as a record, which has a header and takes whole sectors.
const RECORD_HEADER_BYTES: u64 = 96;
const SECTOR_BYTES: u64 = 512;

/// The maximum number of samples: enough for 64 GiB of entries.
const MAX_SAMPLES: usize = 1 << 16;

/// The approximate size of the log behind each index. Entries that were not added count as empty,
/// so rather too much is kept than too little.
#[derive(Debug, Default)]
pub(crate) struct LogSize {
    written_bytes: u64,
    /// An index and the bytes written up to there, every [`STEP_BYTES`].
    samples: VecDeque<(Index, u64)>,
}

impl LogSize {
    /// Adds entries that are written.
    pub(crate) fn add(&mut self, entries: &Entries) {
        if let Some(last) = entries.last_position() {
            // A small entry in a record of its own takes several times its size on the disk.
            let bytes = entries.size_bytes() as u64 + RECORD_HEADER_BYTES;
            self.add_bytes(last.index, bytes.next_multiple_of(SECTOR_BYTES));
        }
    }

    /// Adds entries of this size, up to the index `last`.
    pub(super) fn add_bytes(&mut self, last: Index, bytes: u64) {
        // Entries that replace others are counted too: the files still hold both.
        self.written_bytes += bytes;

        // A new leader may have replaced the end of the log: samples behind it are outdated.
        while self.samples.back().is_some_and(|(index, _)| *index >= last) {
            self.samples.pop_back();
        }

        let sampled = self.samples.back().map_or(0, |(_, bytes)| *bytes);
        if self.written_bytes - sampled >= STEP_BYTES {
            self.samples.push_back((last, self.written_bytes));
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
    }

    /// Returns the size of all entries that were added.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns the size of the entries after `index`, rounded up to a sample.
    pub(super) fn bytes_after(&self, index: Index) -> u64 {
        let at = self.samples.partition_point(|(sampled, _)| *sampled <= index);
        self.written_bytes - at.checked_sub(1).map_or(0, |last| self.samples[last].1)
    }

    /// Returns the number of entries up to `commit` in the last `bytes` of the log.
    pub(super) fn entries_in_last(&self, bytes: u64, commit: Index) -> u64 {
        commit.get().saturating_sub(self.start_of_last(bytes).get())
    }

    /// Returns the index behind which the last `bytes` of the log begin, rounded up to a sample.
    fn start_of_last(&self, bytes: u64) -> Index {
        let before = self.written_bytes.saturating_sub(bytes);
        let at = self.samples.partition_point(|(_, written)| *written <= before);
        match at.checked_sub(1) {
            Some(last) => self.samples[last].0,
            None => Index::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {

    use raft_core::{Entry, Payload, Position, Term};

    use super::*;

    /// Writes entries up to `last`, of a quarter of a step each.
    fn written(size: &mut LogSize, first: u64, last: u64) {
        for index in first..=last {
            let at = Position::new(Term::new(1), Index::new(index));
            let command = vec![0; usize::try_from(STEP_BYTES / 4).unwrap()].into();
            size.add(&Entries::from(vec![Entry { at, payload: Payload::Command(command) }]));
        }
    }

    #[test]
    fn bytes_are_found_again_as_indexes() {
        let mut size = LogSize::default();
        assert_eq!(size.start_of_last(0), Index::ZERO);
        written(&mut size, 1, 100);
        assert_eq!(size.start_of_last(u64::MAX), Index::ZERO);
        let start = size.start_of_last(10 * STEP_BYTES).get();
        assert!((56..=60).contains(&start), "{start}");
        // The end of the log is replaced, and its samples are removed.
        written(&mut size, 50, 60);
        assert!(size.start_of_last(0) <= Index::new(60));
    }

    #[test]
    fn memory_is_bounded() {
        let mut size = LogSize::default();
        size.samples.extend((1..=MAX_SAMPLES as u64).map(|index| (Index::new(index), index)));
        size.written_bytes = MAX_SAMPLES as u64;
        written(&mut size, MAX_SAMPLES as u64 + 1, MAX_SAMPLES as u64 + 4);
        assert_eq!(size.samples.len(), MAX_SAMPLES);
        assert_eq!(size.start_of_last(u64::MAX), Index::ZERO);
    }
}
