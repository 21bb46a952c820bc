//! The traffic that the generator offers, and the rules that judge its outcome.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Kubernetes' objective for the 99th percentile of a write.
const MAX_P99_MS: f64 = 1000.0;

#[derive(Clone, Copy, Serialize)]
pub(in crate::cluster) struct Schedule {
    pub(in crate::cluster) rate: u32,
    pub(in crate::cluster) mix: [u16; 4],
    /// The TTL of Kubernetes' events, and the interval of compactions.
    pub(in crate::cluster) cycle_seconds: u64,
    pub(in crate::cluster) compacts: bool,
}

pub(super) fn parse_mix(text: &str) -> Result<[u16; 4], String> {
    let shares: Option<Vec<u16>> = text.split(',').map(|share| share.parse().ok()).collect();
    let mix = shares.and_then(|shares| shares.try_into().ok()).filter(|mix| *mix != [0; 4]);
    mix.ok_or_else(|| "expected four shares that are not all zero, such as 500,100,50,17".into())
}

/// The `report` of `xtask/etcd/load/tally.go`.
#[derive(Default, Deserialize)]
pub(in crate::cluster) struct Outcome {
    delays: BTreeMap<String, Delays>,
    failures: BTreeMap<String, u64>,
    missing_events: u64,
    wrong_events: u64,
}

#[derive(Clone, Copy, Default, Deserialize)]
pub(in crate::cluster) struct Delays {
    pub(in crate::cluster) count: u64,
    pub(in crate::cluster) p50_ms: f64,
    pub(in crate::cluster) p99_ms: f64,
    pub(in crate::cluster) max_ms: f64,
}

impl Outcome {
    pub(in crate::cluster) fn delays(&self, kind: &str) -> Delays {
        self.delays.get(kind).copied().unwrap_or_default()
    }

    pub(in crate::cluster) fn failed_calls(&self) -> u64 {
        self.failures.values().sum()
    }

    /// Returns whether the events were correct and complete, which even an outage must not change.
    pub(in crate::cluster) fn has_all_events(&self) -> bool {
        self.missing_events == 0 && self.wrong_events == 0
    }

    /// Describes the failed calls and the faulty events.
    pub(in crate::cluster) fn errors(&self) -> Vec<String> {
        let calls = self.failures.iter().map(|(error, count)| (error.as_str(), *count));
        let events = [("missing event", self.missing_events), ("wrong event", self.wrong_events)];

        let occurred = calls.chain(events).filter(|(_, count)| *count > 0);
        occurred.map(|(error, count)| format!("{count} x {error}")).collect()
    }

    /// Returns the reasons why the store did not sustain the rate, if any.
    pub(in crate::cluster) fn violations(&self) -> Vec<String> {
        let mut violations = self.errors();
        for kind in ["write", "event"] {
            let delays = self.delays(kind);
            if delays.count == 0 {
                violations.push(format!("no {kind} was measured"));
            } else if delays.p99_ms >= MAX_P99_MS {
                violations.push(format!("{kind}s take {:.0} ms at p99", delays.p99_ms));
            }
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(write_p99_ms: f64, event_p99_ms: f64) -> Outcome {
        let delays = |p99_ms| Delays { count: 500, p50_ms: 1.0, p99_ms, max_ms: 5000.0 };
        let kinds =
            [("write".into(), delays(write_p99_ms)), ("event".into(), delays(event_p99_ms))];
        Outcome { delays: kinds.into(), ..Outcome::default() }
    }

    #[test]
    fn both_writes_and_events_must_stay_below_a_second() {
        assert_eq!(outcome(999.0, 999.0).violations(), Vec::<String>::new());
        assert_eq!(outcome(1000.0, 5.0).violations(), ["writes take 1000 ms at p99"]);
        assert_eq!(outcome(5.0, 1000.0).violations(), ["events take 1000 ms at p99"]);
        assert_eq!(Outcome::default().violations().len(), 2);
    }

    #[test]
    fn one_failed_call_or_faulty_event_fails_a_fast_step() {
        let failures = [("write: dropped".into(), 1)].into();
        let dropped = Outcome { failures, ..outcome(5.0, 5.0) };
        assert_eq!(dropped.violations(), ["1 x write: dropped"]);
        assert!(dropped.has_all_events());

        let missing = Outcome { missing_events: 1, ..outcome(5.0, 5.0) };
        assert_eq!(missing.violations(), ["1 x missing event"]);
        assert!(!missing.has_all_events());

        let wrong = Outcome { wrong_events: 1, ..outcome(5.0, 5.0) };
        assert_eq!(wrong.violations(), ["1 x wrong event"]);
        assert!(!wrong.has_all_events());
    }
}
