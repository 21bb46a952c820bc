//! [`ApplyBacklog`]: how a slow state machine changes the behaviour of this node.
//!
//! 1. The queue of the apply thread is bounded. While it is full, committed entries stay in the log
//!    on disk, and are read back later. The node still acknowledges entries, so it does not slow
//!    the cluster down.
//! 2. The state machine *lags* while it makes no progress on its queue, or while entries wait in
//!    the log for it. After [`ApplyLimits::max_lag`], a leader transfers leadership. If entries
//!    wait in the log, it also rejects writes until it has caught up, which bounds the log.
//! 3. After half of that time, a node avoids leadership. So leadership stays where it is if all
//!    nodes are equally slow.
//!
//! Withholding acknowledgements would also bound the memory, but would stop all writes if another
//! follower were down. The cost of rule 1 is that the log of a follower that never catches up grows
//! until its disk is full.
//!
//! All of this needs a driver that calls [`Replica::note_applied`].

use std::time::Duration;

use raft_core::{Entries, Input, Time};

use super::{Application, Effect, Replica};

/// The default of [`ApplyLimits::max_lag`], in election timeouts.
const LAG_TIMEOUTS: u32 = 20;

/// See [`Application::lags`].
const LONG_WAIT: Duration = Duration::from_millis(250);

/// The limits for a slow state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApplyLimits {
    /// The size of the queued entries from which further ones wait in the log. Default: 64 MiB.
    pub max_queued_bytes: u64,
    /// How long a leader's state machine may hang or be behind before another node takes over.
    /// Default: 20 times the maximum election timeout.
    pub max_lag: Duration,
    /// The size of the entries that a leader has accepted and not applied, from which further
    /// writes wait for their [turn](Application::flow). Default: 2 MiB. It grows up to 16 times if
    /// small writes take more than 10 ms to commit.
    pub write_window_bytes: u64,
}

/// The entries that were passed to the state machine, and its progress.
#[derive(Debug)]
pub(super) struct ApplyBacklog {
    limits: ApplyLimits,
    submitted_bytes: u64,
    applied_bytes: u64,
    /// Whether the driver reports `applied_bytes`.
    is_reported: bool,
    /// When the state machine last made progress, or had nothing to do.
    progress_at: Time,
    /// Since when entries wait in the log.
    behind_since: Option<Time>,
    /// An earlier `submitted_bytes` that is not applied yet, and when it was reached.
    awaited: Option<(u64, Time)>,
    lag: Duration,
    is_paused: bool,
}

impl ApplyBacklog {
    pub(super) fn new(election_timeout_max: Duration) -> Self {
        let max_lag = election_timeout_max.saturating_mul(LAG_TIMEOUTS);
        Self {
            limits: ApplyLimits {
                max_queued_bytes: 64 << 20,
                max_lag,
                write_window_bytes: 2 << 20,
            },
            submitted_bytes: 0,
            applied_bytes: 0,
            is_reported: false,
            progress_at: Time::ZERO,
            behind_since: None,
            awaited: None,
            lag: Duration::ZERO,
            is_paused: false,
        }
    }

    /// Notes entries that are queued for the state machine.
    pub(super) fn on_submit(&mut self, now: Time, entries: &Entries) {
        if self.submitted_bytes == self.applied_bytes {
            self.progress_at = now;
        }
        self.submitted_bytes += entries.size_bytes() as u64;
    }

    /// Returns the size of the entries that wait for the state machine, as far as it is known.
    pub(super) fn queued_bytes(&self) -> u64 {
        if self.is_reported { self.submitted_bytes.saturating_sub(self.applied_bytes) } else { 0 }
    }

    pub(super) fn submitted_bytes(&self) -> u64 {
        self.submitted_bytes
    }

    /// Returns true if an entry has been in the queue for long, even if others make progress.
    pub(super) fn keeps_waiting(&self, now: Time) -> bool {
        self.awaited.is_some_and(|(_, since)| now.since(since) > LONG_WAIT)
    }

    pub(super) fn window_bytes(&self) -> u64 {
        self.limits.write_window_bytes.max(1)
    }

    /// Returns true if this node should not become the leader (rule 3).
    pub(super) fn is_slow(&self) -> bool {
        self.lag > self.limits.max_lag / 2
    }

    /// Returns true if this node should not remain the leader (rule 2).
    pub(super) fn is_stalled(&self) -> bool {
        self.lag > self.limits.max_lag
    }

    /// Returns true if a leader must reject writes (rule 2).
    pub(super) fn is_overloaded(&self) -> bool {
        self.behind_since.is_some() && self.is_stalled()
    }

    fn update(&mut self, now: Time, applied_bytes: u64, is_behind: bool) {
        self.is_reported = true;
        let queued_bytes = self.submitted_bytes.saturating_sub(applied_bytes);
        if applied_bytes != self.applied_bytes || queued_bytes == 0 {
            self.applied_bytes = applied_bytes;
            self.progress_at = now;
        }

        // One position of the queue is timed until it is applied, and then the current end.
        let awaited = self.awaited.filter(|(bytes, _)| *bytes > applied_bytes);
        self.awaited = awaited.or((queued_bytes > 0).then_some((self.submitted_bytes, now)));

        self.behind_since = self.behind_since.or(Some(now)).filter(|_| is_behind);
        let since = self.behind_since.map_or(self.progress_at, |at| at.min(self.progress_at));
        self.lag = now.since(since);

        // A paused queue resumes only when it is half empty, so that it does not flap.
        let max_bytes = self.limits.max_queued_bytes;
        let limit_bytes = if self.is_paused { max_bytes / 2 } else { max_bytes };
        self.is_paused = queued_bytes > limit_bytes;
    }
}

impl<A: Application> Replica<A> {
    /// Returns the limits for a slow state machine, so that they can be changed.
    pub fn apply_limits_mut(&mut self) -> &mut ApplyLimits {
        &mut self.backlog.limits
    }

    /// Reports the total size ([`Entries::size_bytes`]) of the entries that the state machine has
    /// applied since this replica was created. Call it in every iteration, or never: without it,
    /// the queue of a slow state machine is unbounded, and a leader that hangs remains the leader.
    pub fn note_applied(&mut self, now: Time, applied_bytes: u64, effects: &mut Vec<Effect<A>>) {
        let was_paused = self.backlog.is_paused;
        let was_slow = self.backlog.is_slow();
        let is_behind = self.raft.handed_out() < self.raft.commit().min(self.raft.durable());
        self.backlog.update(now, applied_bytes, is_behind);

        if self.backlog.is_slow() != was_slow {
            self.update_campaign_delay();
        }
        if self.backlog.is_paused != was_paused {
            self.raft.pause_apply(self.backlog.is_paused);
            self.step(now, Input::Wake, effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Entry, Index, Payload, Position, Term};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);
    const MIB: u64 = 1 << 20;

    fn at(seconds: u32) -> Time {
        Time::ZERO + TIMEOUT * seconds
    }

    fn with_mebibytes(count: usize, now: Time) -> ApplyBacklog {
        let mut backlog = ApplyBacklog::new(TIMEOUT);
        let payload = Payload::Command(vec![0; 1 << 20].into());
        let entry = Entry { at: Position::new(Term::new(1), Index::new(1)), payload };
        (0..count).for_each(|_| backlog.on_submit(now, &entry.clone().into()));
        backlog
    }

    #[test]
    fn a_full_queue_pauses_until_half_of_it_is_applied() {
        let mut backlog = with_mebibytes(70, at(0));
        for (applied_bytes, is_paused) in [(0, true), (30 * MIB, true), (40 * MIB, false)] {
            backlog.update(at(0), applied_bytes, true);
            assert_eq!(backlog.is_paused, is_paused, "{applied_bytes}");
        }
    }

    #[test]
    fn a_hang_counts_from_the_last_progress_and_an_idle_time_does_not_count() {
        let mut backlog = with_mebibytes(2, at(100));
        let mut seen = |now, applied_bytes| {
            backlog.update(at(now), applied_bytes, false);
            (backlog.is_slow(), backlog.is_stalled(), backlog.is_overloaded())
        };
        assert_eq!(seen(101, 0), (false, false, false));
        assert_eq!(seen(111, 0), (true, false, false));
        assert_eq!(seen(121, 0), (true, true, false));
        assert_eq!(seen(122, MIB), (false, false, false));
    }

    #[test]
    fn progress_does_not_excuse_a_state_machine_that_stays_behind() {
        let mut backlog = with_mebibytes(30, at(0));
        (0..22).for_each(|second| backlog.update(at(second), u64::from(second) * MIB, true));
        assert!(backlog.is_overloaded());
        backlog.update(at(22), 22 * MIB, false);
        assert!(!backlog.is_slow());
    }
}
