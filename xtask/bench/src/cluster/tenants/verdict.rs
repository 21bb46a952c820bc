//! [`Run`]: the result of one run, and whether it was fair to the other tenants.

use std::fmt;

use serde::Deserialize;

use crate::cluster::site::Outcome;

const MAX_P99_MS: f64 = 250.0;

/// What the other tenants measure.
const KINDS: [&str; 4] = ["write", "read", "list", "event"];

/// The columns of a [`Run`].
pub(super) const HEADING: &str =
    "failed calls  lost leases  p99 ms  slowest  noisy calls  of them failed";

pub(super) struct Run {
    pub(super) others: Others,
    pub(super) noisy: Outcome,
}

/// The `tenantsReport` of `xtask/etcd/load/tenants.go`.
#[derive(Deserialize)]
pub(super) struct Others {
    calls: Outcome,
    lost_leases: u64,
}

impl Run {
    pub(super) fn is_fair(&self) -> bool {
        let Others { calls, lost_leases } = &self.others;
        // A run without calls or without noise proves nothing.
        let has_measured = KINDS.iter().all(|kind| calls.delays(kind).count > 0)
            && self.noisy.delays("call").count > 0;

        has_measured
            && calls.failed_calls() == 0
            && *lost_leases == 0
            && self.slowest().1 <= MAX_P99_MS
    }

    /// Returns the kind of call with the highest p99, and that time.
    fn slowest(&self) -> (&'static str, f64) {
        let all = KINDS.map(|kind| (kind, self.others.calls.delays(kind).p99_ms));
        all.into_iter().max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or_default()
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Others { calls, lost_leases } = &self.others;
        let (kind, p99_ms) = self.slowest();
        write!(f, "{:>12}  {lost_leases:>11}  {p99_ms:>6.0}  {kind:<7}", calls.failed_calls())?;
        write!(f, "  {:>11}  {:>14}", self.noisy.delays("call").count, self.noisy.failed_calls())?;

        calls.errors().iter().try_for_each(|error| write!(f, "\n    {error}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn outcome(kinds: &[&str]) -> Value {
        let delays = json!({ "count": 9, "p50_ms": 1, "p99_ms": 250, "max_ms": 900 });
        let delays: Value = kinds.iter().map(|kind| (*kind, delays.clone())).collect();
        json!({ "delays": delays, "failures": {}, "missing_events": 0, "wrong_events": 0 })
    }

    fn is_fair_with(pointer: &str, value: Value) -> bool {
        let others = json!({ "calls": outcome(&KINDS), "lost_leases": 0 });
        let mut run = json!([others, outcome(&["call"])]);
        *run.pointer_mut(pointer).unwrap() = value;

        let (others, noisy) = from_value(run).unwrap();
        Run { others, noisy }.is_fair()
    }

    #[test]
    fn only_the_noisy_tenant_may_suffer() {
        assert!(is_fair_with("/1/failures", json!({ "call: quota": 7 })));

        assert!(!is_fair_with("/0/calls/failures", json!({ "write: timeout": 1 })));
        assert!(!is_fair_with("/0/lost_leases", json!(1)));
        assert!(!is_fair_with("/0/calls/delays/event/p99_ms", json!(251)));
        assert!(!is_fair_with("/0/calls/delays/list/count", json!(0)));
        assert!(!is_fair_with("/1/delays", json!({})));
    }
}
