//! The end of a simulation, after the cluster has recovered: clients that were cut off come back,
//! and the last duplicates arrive. With some seeds, that takes a quarter of an hour.
//!
//! The *ledger* is the reference model against which the simulation checks nodes and responses.

use std::time::Duration;

use kv_proto::Setting;
use kv_proto::write_id::MAX_VALID_MILLIS;

use super::clients::Fate;
use super::ledger::KEPT_MILLIS;
use super::node::Node;
use super::request::ClientRequest;
use super::sessions::Sessions;
use super::world::World;
use crate::violation::{Checked, check};

const MINUTE: Duration = Duration::from_mins(1);

impl World {
    pub(super) fn aftermath(&mut self) -> Checked {
        self.check_upkeep()?;
        if self.plan.has_long_silence {
            self.stay_silent()?;
        }

        self.ask_leader(20_000, Sessions::next_retry)?;
        let left = self.sessions.next_retry();
        check(left.is_none(), "every client learns its outcomes", || format!("{left:?}"))?;
        self.ask_leader(10, Sessions::late_duplicate)?;

        self.wait_for("every watcher catches up", 10 * MINUTE, |world| {
            world.watchers.are_caught_up(&world.ledger)
        })
    }

    /// Waits for the maintenance that a leader does without a request.
    fn check_upkeep(&mut self) -> Checked {
        self.wait_for("the feature level rises after an upgrade", MINUTE, |world| {
            world.ledger.copy().cluster().feature_level >= world.plan.floor
        })?;
        self.wait_for("a prefix is closed at its quota, and only there", MINUTE, |world| {
            let mut serving = world.nodes.iter().filter(|it| it.is_used).filter_map(Node::serving);
            serving.all(|process| world.ledger.quotas.is_settled(process.applier.store()))
        })?;
        self.wait_for("an enabled cluster has a key for tokens", MINUTE, |world| {
            let auth = world.ledger.copy().auth();
            !auth.is_enabled() || auth.token_key().is_some()
        })?;

        let revision = self.ledger.copy().revision().get();
        let revisions = self.ledger.setting(Setting::KeepRevisions);
        let time = self.ledger.setting(Setting::KeepTime);
        let quota = self.ledger.setting(Setting::Quota);
        let kept = if time == 0 { revisions } else { 0 };
        self.wait_for("old revisions are compacted", MINUTE, |world| {
            world.ledger.copy().compacted_revision().get().max(1) + kept >= revision
        })?;
        self.wait_for("leases thaw when there is space", MINUTE, |world| {
            !world.ledger.copy().clock().is_frozen
        })?;

        let memory_limit = self.plan.policy.memory_bytes.unwrap_or(u64::MAX);
        self.wait_for("the alarm is raised above a limit, and only there", MINUTE, |world| {
            let leader =
                world.leader().and_then(|node_index| world.nodes[node_index].process.as_ref());
            let Some(leader) = leader else { return false };

            let store = leader.applier.store();
            let uses = [(store.size_in_use(), quota), (store.memory_bytes(), memory_limit)];
            if store.alarms().is_empty() {
                // With quotas by prefix, the history keeps its minimum share above a limit.
                let spare = |limit: u64| if store.has_quota_rules() { limit / 16 } else { 0 };
                return uses
                    .iter()
                    .all(|(bytes, limit)| bytes.saturating_sub(spare(*limit)) <= *limit);
            }
            let is_near_limit = uses.iter().any(|(bytes, limit)| *bytes > limit / 10 * 9);
            is_near_limit || world.plan.policy.keeps_alarms
        })
    }

    /// Waits until the leader's own ticks have ended all leases and outcomes.
    fn stay_silent(&mut self) -> Checked {
        self.run_for(3 * MINUTE)?;
        self.ask_leader(3, Sessions::next_retry)?;

        // The store's clock stands still while nothing waits for it, so the ID of a retried write
        // may have all of its validity left. Idle ticks are less than a minute apart.
        let limit = Duration::from_millis(MAX_VALID_MILLIS + KEPT_MILLIS) + MINUTE;
        self.wait_for("no lease or outcome is kept for ever", limit, |world| {
            !world.ledger.copy().clock().is_awaited
        })?;

        // The last lease may have ended a moment ago, and left a revision to compact.
        self.run_for(MINUTE)?;
        let entries = self.ledger.len();
        self.run_for(MINUTE)?;
        self.tally.reach("long silences");
        check(self.ledger.len() == entries, "an idle cluster writes nothing", || {
            format!("the log has grown from {entries} to {}", self.ledger.len())
        })
    }

    /// Sends up to `max_requests` requests, each after the response to the one before.
    fn ask_leader(
        &mut self,
        max_requests: usize,
        next: fn(&mut Sessions) -> Option<ClientRequest>,
    ) -> Checked {
        for _ in 0..max_requests {
            let Some(what) = next(&mut self.sessions) else { break };
            self.wait_for("a sound cluster has a leader", MINUTE, |it| it.leader().is_some())?;
            let leader = self.leader().unwrap_or_default();

            if let Some(number) = self.request_from(leader, what, Duration::from_secs(2))? {
                self.wait_for("a request is answered", MINUTE, |it| {
                    it.clients.fate(number) != Fate::Open
                })?;
                // Clients back off. A stale report of a full disk needs time to expire.
                if self.clients.fate(number) == Fate::Refused {
                    self.run_for(Duration::from_millis(20))?;
                }
            }
        }
        Ok(())
    }

    /// Runs until `is_reached` holds. The `rule` is broken if that takes longer than `limit`.
    pub(super) fn wait_for(
        &mut self,
        rule: &'static str,
        limit: Duration,
        is_reached: impl Fn(&Self) -> bool,
    ) -> Checked {
        let deadline = self.now + limit;
        while !is_reached(self) {
            check(self.now < deadline, rule, || format!("not within {limit:?}"))?;
            self.handle_next_event()?;
        }
        Ok(())
    }
}
