//! [`History`]: what the clients of a trial have observed, and what follows from it.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_messages::KeyValue;

/// A cluster serves once all of its clients have made progress for this long without an error.
pub(super) const STEADY_TIME: Duration = Duration::from_secs(10);

/// All times are measured from the start of the trial.
#[derive(Debug, Default)]
pub(super) struct History {
    /// For each client, when its requests have succeeded since its last error.
    pub(super) streaks: BTreeMap<String, Vec<Duration>>,
    pub(super) writes: Vec<Write>,
    /// The events that each watcher has received.
    pub(super) events: BTreeMap<String, Vec<KeyValue>>,
    /// The wrong results that a client has recognised immediately.
    pub(super) violations: Vec<String>,
}

/// An acknowledged put. No key is written twice.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) pair: KeyValue,
    pub(super) sent: Duration,
    pub(super) latency: Duration,
}

impl Write {
    pub(super) fn is_among(&self, pairs: &[KeyValue]) -> bool {
        let KeyValue { mod_revision, key, value, .. } = &self.pair;
        pairs
            .iter()
            .any(|it| it.mod_revision == *mod_revision && it.key == key && it.value == value)
    }
}

impl History {
    /// Returns the clients whose successes after `since` do not span [`STEADY_TIME`].
    pub(super) fn unserved_clients(&self, since: Duration) -> Vec<String> {
        let is_steady = |streak: &[Duration]| {
            let first = streak.iter().find(|time| **time >= since);
            first.zip(streak.last()).is_some_and(|(first, last)| *last >= *first + STEADY_TIME)
        };

        let unserved = self.streaks.iter().filter(|(_, streak)| !is_steady(streak));
        unserved.map(|(client, _)| client.clone()).collect()
    }

    /// Checks the result of a read against writes that were acknowledged before it was sent.
    pub(super) fn check_read(&mut self, expected: &[Write], pairs: &[KeyValue]) {
        if let Some(lost) = expected.iter().find(|write| !write.is_among(pairs)) {
            self.violations.push(format!("a read missed revision {}", lost.pair.mod_revision));
        }
    }

    pub(super) fn first_violation(&self) -> Option<String> {
        let of_watches = self.events.values().filter_map(|events| self.check_events(events));
        self.violations.iter().cloned().chain(of_watches).next()
    }

    fn check_events(&self, events: &[KeyValue]) -> Option<String> {
        if !events.is_sorted_by(|earlier, later| earlier.mod_revision < later.mod_revision) {
            return Some("a watch repeated or reordered events".into());
        }

        // Later events may still be in flight.
        let reached = events.last()?.mod_revision;
        let mut due = self.writes.iter().filter(|write| write.pair.mod_revision <= reached);
        let missed = due.find(|write| !write.is_among(events))?;
        Some(format!("a watch missed revision {}", missed.pair.mod_revision))
    }

    pub(super) fn median_put_time(&self) -> Duration {
        let mut latencies: Vec<_> = self.writes.iter().map(|write| write.latency).collect();
        latencies.sort_unstable();
        latencies[latencies.len() / 2]
    }

    /// Returns the time from the kill to the first acknowledgement of a put that was sent after it.
    pub(super) fn failover_time(&self, killed: Duration) -> Duration {
        let delay = |write: &Write| Some(write.sent.checked_sub(killed)? + write.latency);
        self.writes.iter().filter_map(delay).min().expect("the cluster has served after the kill")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(mod_revision: i64) -> KeyValue {
        KeyValue { key: mod_revision.to_string().into(), mod_revision, ..KeyValue::default() }
    }

    fn writes(revisions: &[i64]) -> Vec<Write> {
        let write = |pair| Write { pair, sent: Duration::ZERO, latency: Duration::ZERO };
        revisions.iter().copied().map(pair).map(write).collect()
    }

    #[test]
    fn a_watch_may_lag_and_see_unacknowledged_writes_but_not_skip_or_repeat() {
        let violation = |revisions: &[i64]| {
            let mut history = History { writes: writes(&[2, 4, 5]), ..History::default() };
            history.events.insert("watch".into(), revisions.iter().copied().map(pair).collect());
            history.first_violation()
        };

        assert_eq!(violation(&[2, 3, 4]), None);
        assert_eq!(violation(&[2, 3, 5]).unwrap(), "a watch missed revision 4");
        assert!(violation(&[2, 2, 4]).is_some());
        assert!(violation(&[4, 2, 5]).is_some());
    }

    #[test]
    fn a_read_must_return_each_acknowledged_value_at_its_revision() {
        let violation = |pairs: &[KeyValue]| {
            let mut history = History::default();
            history.check_read(&writes(&[2]), pairs);
            history.first_violation()
        };

        assert_eq!(violation(&[pair(2), pair(3)]), None);
        assert_eq!(violation(&[pair(3)]).unwrap(), "a read missed revision 2");
        assert!(violation(&[KeyValue { value: "other".into(), ..pair(2) }]).is_some());
        assert!(violation(&[KeyValue { mod_revision: 3, ..pair(2) }]).is_some());
    }

    #[test]
    fn only_lasting_progress_within_the_phase_counts_as_service() {
        let mut history = History::default();
        for (client, seconds) in [("steady", [21, 31]), ("brief", [30, 31]), ("stuck", [1, 21])] {
            history.streaks.insert(client.into(), seconds.map(Duration::from_secs).into());
        }
        history.streaks.insert("failing".into(), Vec::new());

        let unserved = history.unserved_clients(Duration::from_secs(20));
        assert_eq!(unserved, ["brief", "failing", "stuck"]);
    }
}
