//! [`ReplayLimit`]: bounds the part of the log that the durable state lacks.
//!
//! That part cannot be compacted, and is applied again after a crash. The store cannot bound it,
//! because an entry that changes nothing, such as a failed transaction, can be large or slow.

use std::time::Duration;

use raft_driver::replica::LogRetention;

/// Below the log that a node keeps even on a full disk.
const MAX_BYTES: u64 = 1 << 20;

const MAX_APPLY_TIME: Duration = Duration::from_millis(250);

/// Counts what was applied since the last request for a commit. Commits for other reasons are
/// ignored, so a request can only be early.
#[derive(Debug, Default)]
pub(super) struct ReplayLimit {
    pub(super) retention: LogRetention,
    entries: u64,
    bytes: u64,
    apply_time: Duration,
}

impl ReplayLimit {
    /// Adds applied entries. If the state must be committed, returns the bytes since the last time.
    pub(super) fn add(&mut self, entries: usize, bytes: usize, took: Duration) -> Option<u64> {
        self.entries += entries as u64;
        self.bytes += bytes as u64;
        self.apply_time += took;

        let is_reached = self.entries >= self.retention.entries
            || self.bytes >= self.retention.bytes.min(MAX_BYTES)
            || self.apply_time >= MAX_APPLY_TIME;
        let empty = Self { retention: self.retention, ..Self::default() };
        is_reached.then(|| std::mem::replace(self, empty).bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers of those among 100 equal entries after which a commit is requested.
    fn requests(retention: LogRetention, bytes: usize, millis: u64) -> Vec<u32> {
        let mut limit = ReplayLimit { retention, ..ReplayLimit::default() };
        (1..=100).filter(|_| limit.add(1, bytes, Duration::from_millis(millis)).is_some()).collect()
    }

    #[test]
    fn only_large_or_slow_entries_cause_a_commit() {
        let usual = LogRetention::default();

        assert_eq!(requests(usual, 500, 1), Vec::<u32>::new());
        assert_eq!(requests(usual, 32 << 10, 1), [32, 64, 96]);
        assert_eq!(requests(usual, 500, 5), [50, 100]);
    }

    #[test]
    fn the_state_lags_by_less_than_the_retained_log() {
        let usual = LogRetention::default();

        assert_eq!(requests(LogRetention { entries: 40, ..usual }, 500, 0), [40, 80]);
        assert_eq!(requests(LogRetention { bytes: 15_000, ..usual }, 500, 0), [30, 60, 90]);
    }
}
