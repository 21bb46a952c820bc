//! [`OperationCounts`]: what the apply thread has executed since the node started.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The default of etcd's `--warning-apply-duration`.
const SLOW_APPLY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationCounts {
    /// Reads outside transactions. Each page of a long list is one read.
    pub ranges: u64,
    /// The transactions in the log, and the read-only ones that this node has served.
    pub transactions: u64,
    pub slow_applies: u64,
}

impl OperationCounts {
    pub fn note_apply(&mut self, took: Duration) {
        self.slow_applies += u64::from(took > SLOW_APPLY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_apply_above_100_ms_counts_as_slow() {
        let mut counts = OperationCounts::default();
        for millis in [0, 100, 101, 5000] {
            counts.note_apply(Duration::from_millis(millis));
        }
        assert_eq!(counts.slow_applies, 2);
    }
}
