//! What a node does without a request: `Upkeep` asks for compactions and alarms, and [`compare`]
//! judges the state digests that the nodes exchange (`digest_history`).

mod compare;
mod digest_history;
mod history_reach;
mod memory_limit;
mod revision_ages;
mod running_members;

use std::time::Duration;

use kv_proto::auth::AUTH_LEVEL;
use kv_proto::{AlarmCommand, Revision, Setting};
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
        let excess = store.excess(self.settings.get(Setting::Quota)).filter(|_| is_due);
        if excess.is_some() {
            self.excess_reported_at = now;
        }

        let keep = Duration::from_millis(self.settings.get(Setting::KeepTime));
        let expired = self.ages.note(now, current, keep);
        excess.max(expired.filter(|oldest| *oldest > compacted.max(Revision::FRESH)))
    }

    /// Returns a notice if the store has crossed a limit, in either direction.
    pub(crate) fn due_alarm(
        &mut self,
        store: &Store,
        own: u64,
        reporting: Reporting,
    ) -> Option<Notice> {
        if store.cluster().feature_level < AUTH_LEVEL {
            return None;
        }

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
