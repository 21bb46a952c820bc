//! [`SnapshotBackoff`]: rejects snapshots for a while after the disk had no space for one.
//!
//! A leader offers the next snapshot immediately. Without a pause, each would use up the space that
//! the log and the state of this node need, until it fails as well, and waste network bandwidth.

use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// After space was freed, a snapshot is accepted at most this much later.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Exponential backoff for incoming snapshots. Each consecutive failure doubles the delay.
#[derive(Debug, Default)]
pub struct SnapshotBackoff(Option<Pause>);

#[derive(Debug)]
struct Pause {
    until: Instant,
    length: Duration,
    why: String,
}

impl SnapshotBackoff {
    /// Starts a backoff after a snapshot failed for lack of disk space. `why` is the message.
    pub fn failed(&mut self, now: Instant, why: String) {
        let length = match &self.0 {
            Some(previous) => (previous.length * 2).min(MAX_PAUSE),
            None => FIRST_PAUSE,
        };
        self.0 = Some(Pause { until: now + length, length, why });
    }

    /// Resets the backoff after a snapshot had enough space.
    pub fn clear(&mut self) {
        self.0 = None;
    }

    /// Returns the reason to reject a snapshot now, if any.
    pub fn refusal(&self, now: Instant) -> Option<&str> {
        self.0.as_ref().filter(|pause| now < pause.until).map(|pause| pause.why.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_limit_and_start_again_after_a_success() {
        let mut now = Instant::now();
        let mut backoff = SnapshotBackoff::default();
        assert_eq!(backoff.refusal(now), None);
        for seconds in [1, 2, 4, 8, 10, 10] {
            backoff.failed(now, "it is full".to_owned());
            let almost = now + Duration::from_millis(seconds * 1000 - 1);
            assert_eq!(backoff.refusal(almost), Some("it is full"), "{seconds}");
            now += Duration::from_secs(seconds);
            assert_eq!(backoff.refusal(now), None, "{seconds}");
        }
        backoff.clear();
        backoff.failed(now, "again".to_owned());
        assert_eq!(backoff.refusal(now + Duration::from_secs(1)), None);
    }
}
