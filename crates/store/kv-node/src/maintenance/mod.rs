//! What a node does without a request: `Upkeep` asks for compactions, alarms and the states of
//! prefixes, and [`compare`] judges the state digests that the nodes exchange (`digest_history`).

mod compare;
mod digest_history;
mod history_reach;
mod memory_limit;
mod revision_ages;
mod running_members;

use std::time::Duration;

use kv_proto::{AlarmCommand, ClusterCommand, Revision, Setting};
use kv_store::{AlarmClearing, Store};
use log::warn;
use raft_core::Time;

pub use self::compare::{Comparison, compare};
pub(crate) use self::digest_history::DigestHistory;
use self::history_reach::HistoryReach;
pub(crate) use self::memory_limit::{MemoryLimit, state_memory_bytes};
use self::revision_ages::RevisionAges;
pub use self::running_members::RunningMembers;
use crate::replica::Notice;
use crate::settings::SettingsInForce;

const INTERVAL: Duration = Duration::from_secs(1);

/// What a node decides by itself, whatever the settings of its cluster are.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    /// An alarm stays until an operator disarms it.
    pub keeps_alarms: bool,
    /// The minimum time between two compactions by the number or size of revisions.
    pub compaction_interval: Duration,
    /// The memory for the state of a node whose whole memory is unknown, as in a simulation.
    pub memory_bytes: Option<u64>,
    /// The log may grow to the size of the state, unless the cluster has set `log-keep-entries`.
    pub keeps_extra_log: bool,
}

/// When a due change of the alarms is reported to the event loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reporting {
    /// Only if it differs from the last report.
    OnChange,
    /// Also if it was reported before, because a leader change may have lost the command.
    Repeat,
}

/// Finds the commands that the state calls for. Every node does, so that a new leader can continue
/// immediately; only the leader proposes them.
#[derive(Debug)]
pub(crate) struct Upkeep {
    pub(crate) policy: Policy,
    settings: SettingsInForce,
    round_at: Time,
    excess_reported_at: Time,
    /// The change of the alarms that the event loop was last asked for.
    due_alarm: Option<AlarmCommand>,
    /// The same for the states of the limited prefixes.
    due_prefix_states: Option<ClusterCommand>,
    /// The revision of the last compaction that was asked for between two rounds.
    urgent_compaction: Revision,
    ages: RevisionAges,
    reach: HistoryReach,
}

impl Upkeep {
    pub(crate) fn new(policy: Policy, settings: SettingsInForce, now: Time) -> Self {
        Self {
            policy,
            settings,
            round_at: now,
            excess_reported_at: now,
            due_alarm: None,
            due_prefix_states: None,
            urgent_compaction: Revision::ZERO,
            ages: RevisionAges::default(),
            reach: HistoryReach::default(),
        }
    }

    /// Returns whether the next round is due, and starts it if so.
    pub(crate) fn starts_round(&mut self, now: Time) -> bool {
        let is_due = now.since(self.round_at) >= INTERVAL;
        if is_due {
            self.round_at = now;
        }
        is_due
    }

    /// Returns the revision before which there is too much history, or history that is too old.
    /// Must be called once in every round.
    pub(crate) fn due_compaction(&mut self, now: Time, store: &Store) -> Option<Revision> {
        let current = store.revision();
        let compacted = store.compacted_revision();
        self.reach.note(now, current, compacted);

        // Under an alarm, writes may be waiting for the compaction, so the interval does not apply.
        let is_due = now.since(self.excess_reported_at) >= self.policy.compaction_interval
            || !store.alarms().is_empty();
        let quota_bytes = self.settings.get(Setting::Quota);
        let excess = store.excess(quota_bytes).filter(|_| is_due);
        if excess.is_some() {
            self.excess_reported_at = now;
        }

        let keep = Duration::from_millis(self.settings.get(Setting::KeepTime));
        let expired = self.ages.note(now, current, keep);
        let expired = expired.filter(|oldest| *oldest > compacted.max(Revision::FRESH));
        excess.max(expired).max(store.excess_under_quotas(quota_bytes))
    }

    /// Returns the revision to compact to if the history has outgrown the quota since the last
    /// round. With quotas by prefix, no alarm stops the writes that cause this.
    pub(crate) fn urgent_compaction(&mut self, store: &Store) -> Option<Revision> {
        let quota_bytes = self.settings.get(Setting::Quota);
        // If the last request was lost, the next round makes up for it.
        if self.urgent_compaction > store.compacted_revision() || !store.is_above(quota_bytes) {
            return None;
        }

        self.urgent_compaction = store.excess_under_quotas(quota_bytes)?;
        Some(self.urgent_compaction)
    }

    /// Returns a notice if a limited prefix has crossed a limit, in either direction.
    pub(crate) fn due_prefix_states(
        &mut self,
        store: &Store,
        reporting: Reporting,
    ) -> Option<Notice> {
        let due = store.due_prefix_states();
        let repeats = reporting == Reporting::Repeat && due.is_some();
        if due == self.due_prefix_states && !repeats {
            return None;
        }

        self.due_prefix_states.clone_from(&due);
        Some(Notice::PrefixStates(due))
    }

    /// Returns a notice if the store has crossed a limit, in either direction.
    pub(crate) fn due_alarm(
        &mut self,
        store: &Store,
        own: u64,
        reporting: Reporting,
    ) -> Option<Notice> {
        let clearing =
            if self.policy.keeps_alarms { AlarmClearing::Manual } else { AlarmClearing::Automatic };
        let quota_bytes = self.settings.get(Setting::Quota);
        let due = store.due_alarm(quota_bytes, own, clearing);
        let has_changed = std::mem::replace(&mut self.due_alarm, due) != due;

        let bytes = store.memory_bytes();
        let limit_bytes = store.memory_limit_bytes();
        if has_changed && matches!(due, Some(AlarmCommand::Raise { .. })) && bytes > limit_bytes {
            warn!(
                "keys and history take all {} MiB of memory that node {} has for them, so writes \
                 that add data are rejected: delete keys, or give that node more memory",
                limit_bytes >> 20,
                store.memory_limit_member()
            );
        }

        let repeats = reporting == Reporting::Repeat && due.is_some();
        (has_changed || repeats).then_some(Notice::Alarm(due))
    }

    /// Returns how far back the history reaches, at least.
    pub(crate) fn history_reach(&self, now: Time, store: &Store) -> Duration {
        self.reach.at(now, store.compacted_revision())
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::quota::{QuotaCommand, QuotaRule};
    use kv_proto::{Command, Compact, FEATURE_LEVEL, Limits, Put};
    use kv_store::Position;

    use super::*;

    fn apply(
        store: &mut Store,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), kv_proto::RpcError>,
    ) {
        let mut command = Vec::new();
        encode(&mut command).expect("it is short");
        let at = Position { term: 1, index: store.applied_index() + 1 };
        store.apply(at, &command).expect("it has no disk").result.expect("it is valid");
    }

    #[test]
    fn with_a_quota_by_prefix_churn_is_compacted_without_waiting_for_a_round() {
        const QUOTA_BYTES: u64 = 100_000;
        let flags = [(Setting::Quota, QUOTA_BYTES)].into_iter().collect();
        let mut upkeep = Upkeep::new(Policy::default(), SettingsInForce::new(&flags), Time::ZERO);

        let mut store = Store::new(Limits::default());
        let rule = QuotaCommand::Set(QuotaRule::new("", None, Some(9)));
        apply(&mut store, |out| ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL).encode(out));
        apply(&mut store, |out| ClusterCommand::Quota(rule.into()).encode(out));

        for _ in 0..300 {
            apply(&mut store, |out| Command::Put(Put::new(b"key", &[0; 1000])).encode(out));
            if let Some(oldest) = upkeep.urgent_compaction(&store) {
                assert_eq!(upkeep.urgent_compaction(&store), None, "one request is enough");
                apply(&mut store, |out| Command::Compact(Compact::Revision(oldest)).encode(out));
            }
            assert!(store.size_in_use() <= QUOTA_BYTES);
        }
    }
}
