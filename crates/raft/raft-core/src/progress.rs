//! What a leader knows of one follower's log, and what is in flight to it.
//!
//! Invariants, checked by [`Progress::check`]:
//! 1. `matched < next`: entries that the follower is known to hold are not sent again.
//! 2. Everything in flight lies before `next`; its sizes add up.
//! 3. `matched` never goes down within a term, unless the follower lost its log.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::config::Limits;
use crate::invariants::rule;
use crate::types::{Index, NodeId, Time};

/// From this size on, sending an append twice costs more than the round trip that shows whether the
/// first one was lost.
const LARGE_APPEND_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    pub(crate) id: NodeId,
    /// The last index known to match the leader's log and to be durable on the follower.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    pub(crate) mode: Mode,
    /// A snapshot or a log read for the follower has failed, and it has not responded since.
    /// Nothing but heartbeats is sent meanwhile, or every proposal would repeat the failed work.
    pub(crate) is_paused: bool,

    /// When the follower was last heard from in this term, not counting while `doubts_term`.
    pub(crate) heard_at: Time,
    /// The latest heartbeat round that the follower replied to.
    pub(crate) round: u64,
    /// When that round was sent, if leases are enabled: see [`lease`](crate::lease).
    pub(crate) bound_since: Time,

    /// The round that was current when the latest append was sent.
    pub(crate) sent_in_round: u64,
    /// When the latest append was sent.
    pub(crate) sent_at: Time,

    /// The follower reported lost entries. Its log is intact again once it matches up to here.
    pub(crate) intact_from: Option<Index>,
    /// The follower had matched up to here, and then rejected an append at this index. The leader
    /// reports the loss until the follower has the entries again, or says that it is recovering:
    /// see [`rollback`](crate::rollback).
    pub(crate) missing: Option<Index>,
    /// The follower was rolled back, and still lacks the term of some member. It helps no quorum,
    /// so it counts as down.
    pub(crate) doubts_term: bool,

    /// The commit index that the follower can learn from the messages sent so far.
    pub(crate) announced: Index,
}

/// How entries are sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Mode {
    /// It is not known where the logs agree: one append at a time, until one matches.
    Probe {
        /// Whether an append is in flight.
        is_waiting: bool,
        /// The last index and the size of that append, if it is large.
        large: Option<(Index, usize)>,
    },
    /// The logs agree up to `next`: appends follow each other without waiting.
    Replicate(Inflight),
    /// The follower needs compacted entries: no append is sent until a snapshot has arrived.
    Snapshot,
}

/// The appends that a follower has not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Inflight {
    /// The last index and the size of each append, oldest first.
    appends: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflight {
    fn has_capacity(&self, limits: &Limits) -> bool {
        self.appends.len() < limits.max_inflight_messages
            && (self.bytes < limits.max_inflight_bytes || self.appends.is_empty())
    }

    fn sent(&mut self, last: Index, bytes: usize) {
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn acknowledged(&mut self, matched: Index) {
        while let Some((_, bytes)) = self.appends.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.appends.len()
    }
}

impl Progress {
    /// A follower of which nothing is known yet: the first probe is right after `last`, where an
    /// up-to-date follower matches immediately.
    pub(crate) fn new(id: NodeId, last: Index, now: Time) -> Self {
        Self {
            id,
            matched: Index::ZERO,
            next: last.next(),
            mode: Mode::Probe { is_waiting: false, large: None },
            is_paused: false,
            heard_at: now,
            round: 0,
            bound_since: Time::ZERO,
            sent_in_round: 0,
            sent_at: now,
            intact_from: None,
            missing: None,
            doubts_term: false,
            announced: Index::ZERO,
        }
    }

    /// Whether entries may be sent now.
    pub(crate) fn may_send(&self, limits: &Limits) -> bool {
        match &self.mode {
            _ if self.is_paused => false,
            Mode::Probe { is_waiting, .. } => !is_waiting,
            Mode::Replicate(inflight) => inflight.has_capacity(limits),
            Mode::Snapshot => false,
        }
    }

    /// Records that the entries up to `last` were sent. A probe does not advance `next`.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize, round: u64, now: Time) {
        self.sent_in_round = round;
        self.sent_at = now;

        match &mut self.mode {
            Mode::Probe { is_waiting, large } => {
                *is_waiting = true;
                *large = (bytes >= LARGE_APPEND_BYTES).then_some((last, bytes));
            }
            Mode::Replicate(inflight) => {
                inflight.sent(last, bytes);
                self.next = last.next();
            }
            Mode::Snapshot => {}
        }
    }

    /// Records that the follower holds everything up to `matched`. Returns whether that is new.
    pub(crate) fn acknowledged(&mut self, matched: Index) -> bool {
        let has_advanced = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.missing = self.missing.filter(|missing| *missing > matched);

        match &mut self.mode {
            Mode::Probe { .. } | Mode::Snapshot if matched.next() >= self.next => {
                self.start_replicating(matched);
            }
            Mode::Probe { .. } | Mode::Snapshot => {}
            Mode::Replicate(inflight) => {
                inflight.acknowledged(matched);
                self.next = self.next.max(matched.next());
            }
        }
        has_advanced
    }

    /// Stops probing, because the logs agree up to `matched`.
    #[cold]
    fn start_replicating(&mut self, matched: Index) {
        let mut inflight = Inflight::default();
        self.next = matched.next();

        // The response to an empty probe needs no sync, so it can overtake the one to the entries.
        if let Mode::Probe { large: Some((last, bytes)), .. } = self.mode
            && last > matched
        {
            inflight.sent(last, bytes);
            self.next = last.next();
        }
        self.mode = Mode::Replicate(inflight);
    }

    /// Whether the rejection of an append after `prev` is current, rather than a late response.
    /// That includes a rejection at `matched` itself: see [`Progress::rejected`].
    pub(crate) fn is_rejection_current(&self, prev: Index) -> bool {
        let is_current = match self.mode {
            Mode::Probe { .. } => prev == self.next.prev(),
            Mode::Replicate(_) => prev < self.next,
            Mode::Snapshot => false,
        };
        // Every log agrees before its first entry.
        is_current && prev >= self.matched && prev > Index::ZERO
    }

    /// Records that the logs differ at `prev`, and may agree up to `agreed`.
    ///
    /// If `prev` had matched, the follower lost its disk, and nothing is known to be there. It may
    /// be a new node under an old id: one was removed and added again, and the old one still
    /// responded.
    pub(crate) fn rejected(&mut self, prev: Index, agreed: Index) {
        if prev == self.matched {
            self.missing = self.missing.max(Some(prev));
            self.matched = Index::ZERO;
        }
        self.probe_at(agreed.next());
    }

    /// Goes back to probing, with `next` as the guess; what was in flight counts as lost.
    pub(crate) fn probe_at(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.mode = Mode::Probe { is_waiting: false, large: None };
    }

    /// Sends nothing more until a snapshot has arrived, or the follower has caught up by itself.
    pub(crate) fn await_snapshot(&mut self) {
        self.mode = Mode::Snapshot;
    }

    pub(crate) fn awaits_snapshot(&self) -> bool {
        matches!(self.mode, Mode::Snapshot)
    }

    /// Treats the appends in flight as lost, because the connection broke. The driver reports the
    /// outcome of a snapshot separately.
    pub(crate) fn unreachable(&mut self) {
        if matches!(self.mode, Mode::Replicate(_)) {
            self.probe_at(self.matched.next());
        }
    }

    /// Records that the follower lost its entries after `last`, even acknowledged ones.
    pub(crate) fn lost_its_log(&mut self, last: Index) {
        self.matched = self.matched.min(last);
        self.probe_at(last.next());
    }

    /// Whether the follower has lost entries and, as far as the leader knows, not recovered yet.
    pub(crate) fn is_recovering(&self) -> bool {
        self.doubts_term || self.intact_from.is_some_and(|index| self.matched < index)
    }

    /// Whether it is not known where the logs agree, and no probe is in flight.
    pub(crate) fn needs_probe(&self) -> bool {
        matches!(self.mode, Mode::Probe { is_waiting: false, .. })
    }

    /// Whether the latest append is overdue, although the follower has replied to a later
    /// heartbeat. The append was then lost, or waits for the follower's disk. Rounds alone would
    /// raise constant false alarms, because reads start many rounds during one sync.
    pub(crate) fn may_have_lost_an_append(&self, now: Time, timeout: Duration) -> bool {
        self.round > self.sent_in_round && self.is_overdue(now, timeout)
    }

    /// Whether the latest append has been without a response for as long as `timeout`.
    pub(crate) fn is_overdue(&self, now: Time, timeout: Duration) -> bool {
        self.inflight_messages() > 0 && now.since(self.sent_at) >= timeout
    }

    pub(crate) fn inflight_messages(&self) -> usize {
        match &self.mode {
            Mode::Probe { is_waiting, .. } => usize::from(*is_waiting),
            Mode::Replicate(inflight) => inflight.len(),
            Mode::Snapshot => 0,
        }
    }

    /// The size of the entries in flight, without those of a probe.
    pub(crate) fn inflight_bytes(&self) -> usize {
        match &self.mode {
            Mode::Probe { .. } | Mode::Snapshot => 0,
            Mode::Replicate(inflight) => inflight.bytes,
        }
    }

    /// Like [`Progress::inflight_bytes`], but includes a large probe.
    pub(crate) fn unacknowledged_bytes(&self) -> usize {
        match self.mode {
            Mode::Probe { large: Some((_, bytes)), .. } => bytes,
            _ => self.inflight_bytes(),
        }
    }

    pub(crate) fn is_probing(&self) -> bool {
        matches!(self.mode, Mode::Probe { .. })
    }

    /// Checks the invariants at the head of this file.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        rule(self.matched < self.next, "what matched is not sent again")?;
        let Mode::Replicate(inflight) = &self.mode else {
            return Ok(());
        };

        let bytes: usize = inflight.appends.iter().map(|(_, bytes)| bytes).sum();
        rule(bytes == inflight.bytes, "the bytes in flight add up")?;
        let is_ahead = inflight.appends.back().is_some_and(|(last, _)| *last >= self.next);
        rule(!is_ahead, "what is in flight lies before next")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(index: u64) -> Index {
        Index::new(index)
    }

    fn replicating(limits: &Limits) -> Progress {
        let mut progress = Progress::new(NodeId::new(2), index(10), Time::ZERO);
        assert!(progress.may_send(limits));
        assert!(progress.acknowledged(index(10)));
        assert!(!progress.is_probing());
        progress
    }

    #[test]
    fn the_window_is_bounded_by_messages_and_by_bytes_and_never_leaks() {
        let limits =
            Limits { max_inflight_messages: 2, max_inflight_bytes: 100, ..Limits::default() };
        let mut progress = replicating(&limits);

        progress.sent(index(11), 500, 0, Time::ZERO);
        assert!(
            !progress.may_send(&limits),
            "one message above the byte bound is all there may be"
        );

        progress.acknowledged(index(11));
        progress.sent(index(12), 10, 0, Time::ZERO);
        progress.sent(index(13), 10, 0, Time::ZERO);
        assert!(!progress.may_send(&limits), "two messages are the bound");

        progress.acknowledged(index(13));
        assert_eq!(progress.inflight_messages(), 0, "one acknowledgement covers both");
        assert!(progress.may_send(&limits));
        progress.check().unwrap();
    }

    #[test]
    fn a_large_probe_is_sent_again_only_after_a_rejection() {
        let mut progress = Progress::new(NodeId::new(2), index(10), Time::ZERO);
        progress.sent(index(11), LARGE_APPEND_BYTES, 0, Time::ZERO);

        progress.acknowledged(index(10));
        assert_eq!(progress.next, index(12));
        assert_eq!(progress.inflight_messages(), 1);
        progress.check().unwrap();

        assert!(progress.is_rejection_current(index(11)));
        progress.rejected(index(11), index(10));
        assert_eq!(progress.next, index(11));
    }

    #[test]
    fn a_late_rejection_is_ignored_and_a_current_one_probes() {
        let mut progress = replicating(&Limits::default());
        progress.sent(index(12), 1, 0, Time::ZERO);

        assert!(!progress.is_rejection_current(index(9)), "more than that has matched");
        assert!(progress.is_rejection_current(index(11)));

        progress.probe_at(index(12));
        assert!(!progress.is_rejection_current(index(12)), "another probe than the one under way");
        assert!(progress.is_rejection_current(index(11)));

        progress.probe_at(index(3));
        assert_eq!(progress.next, index(11), "never at or below what matched");
        progress.check().unwrap();
    }

    #[test]
    fn a_follower_that_lacks_what_matched_is_sent_everything_again_once() {
        let mut progress = replicating(&Limits::default());
        progress.sent(index(11), 1, 0, Time::ZERO);

        assert!(progress.is_rejection_current(index(10)));
        progress.rejected(index(10), Index::ZERO);
        assert_eq!((progress.matched, progress.next), (Index::ZERO, index(1)));
        progress.check().unwrap();

        assert!(!progress.is_rejection_current(index(10)), "said again, it is old");
        assert!(!progress.is_rejection_current(Index::ZERO), "it would go round in circles");
    }

    #[test]
    fn a_lost_append_is_suspected_only_after_a_later_heartbeat_was_answered() {
        let mut progress = replicating(&Limits::default());
        progress.sent(index(11), 1, 4, Time::ZERO);
        let timeout = Duration::from_millis(50);
        let suspects = |progress: &Progress, millis| {
            progress.may_have_lost_an_append(Time::from_millis(millis), timeout)
        };

        progress.round = 4;
        assert!(!suspects(&progress, 60));

        progress.round = 5;
        assert!(!suspects(&progress, 40), "rounds may be quicker than disks");
        assert!(suspects(&progress, 60));

        progress.acknowledged(index(11));
        assert!(!suspects(&progress, 60));
    }
}
