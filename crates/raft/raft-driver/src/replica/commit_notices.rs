//! Tells followers of a commit that no append announces. Their watches and reads wait for it.
//!
//! A leader sends [notices](raft_core::Raft::announce_commit) when its whole log is committed.
//! Before that, it waits up to [`MAX_DELAY`] for the next commit, so that one notice covers both.
//! Under load, appends announce every commit.
//!
//! A client that writes in a loop needs no notices either, and they would slow it down. So during
//! such a *burst*, a notice waits briefly for the next append. Waiting always would cost a timer
//! for each write, and delay its events.
//!
//! A notice is a heartbeat, so the core replies to it. That reply only repeats the previous one,
//! and the follower drops it, as the network may drop any message.

use std::time::Duration;

use raft_core::{Action, Body, Message, Term, Time};

use super::{Application, Effect, Replica};

/// How long a notice waits for later writes, which a slow disk or network may hold up. An idle
/// event loop wakes this often anyway, so the timer is nearly free.
const MAX_DELAY: Duration = Duration::from_millis(10);

/// The maximum time between a commit and the next write of a burst.
const BURST_GAP: Duration = Duration::from_millis(1);

/// How many such gaps in a row make a burst. Independent clients rarely cause that by chance.
const GAPS_PER_BURST: u8 = 3;

/// Decides when notices are sent.
#[derive(Debug, Default)]
pub(super) struct NoticeTimer {
    /// Since when the whole log is committed.
    idle_since: Option<Time>,
    /// How many idle periods in a row were shorter than [`BURST_GAP`].
    short_gaps: u8,
    /// Set while a notice waits.
    deadline: Option<Time>,
}

impl NoticeTimer {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Notes that the log has uncommitted entries. Returns from when on notices are sent.
    fn on_busy(&mut self, now: Time) -> Time {
        if let Some(since) = self.idle_since.take() {
            let is_short = now < since + BURST_GAP;
            self.short_gaps = if is_short { self.short_gaps.saturating_add(1) } else { 0 };
        }
        self.deadline.unwrap_or(now + MAX_DELAY)
    }

    /// Notes that the whole log is committed. Returns from when on notices are sent.
    fn on_idle(&mut self, now: Time) -> Time {
        let since = *self.idle_since.get_or_insert(now);
        if self.short_gaps < GAPS_PER_BURST { since } else { since + BURST_GAP }
    }
}

/// The latest heartbeat round that this node has confirmed, with its term.
#[derive(Debug, Default)]
pub(super) struct ConfirmedRound(Option<(Term, u64)>);

impl ConfirmedRound {
    /// Notes an outgoing message. Returns false if it confirms the same round again.
    pub(super) fn admit(&mut self, message: &Message) -> bool {
        // Round 0 confirms nothing. It gives this node's term to a node that waits for it.
        let Body::HeartbeatReply { round: round @ 1.. } = message.body else { return true };

        let confirmed = (message.term, round);
        self.0.replace(confirmed) != Some(confirmed)
    }
}

impl<A: Application> Replica<A> {
    pub(super) fn announce_commit(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let is_busy = self.raft.commit() < self.raft.last().index;
        let timer = &mut self.notice_timer;
        let due_at = if is_busy { timer.on_busy(now) } else { timer.on_idle(now) };
        if now < due_at {
            timer.deadline = self.raft.has_unannounced_commit().then_some(due_at);
            return;
        }

        timer.deadline = None;
        while let Some(notice) = self.raft.announce_commit() {
            self.counters.count(&Action::Send(notice.clone()));
            effects.push(Effect::Send(notice));
        }
    }
}
