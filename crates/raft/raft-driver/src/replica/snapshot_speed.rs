//! [`SnapshotSpeed`]: finds the rate at which a snapshot delays nobody.
//!
//! A snapshot competes with the log for the network, the disk and the processors. The leader cannot
//! know which of these is scarce, so it watches the effects. It times its commits, and the round
//! trips of its heartbeats to each member, for which linearizable reads wait too. Each of them is
//! *slow* if it takes [`TOLERANCE`] longer than the quickest of its kind during the transfer.
//!
//! 1. Anything slow halves the rate immediately, but only once in a period.
//! 2. After any other period, the rate may exceed the period's throughput by half. So a rate that
//!    the snapshot does not reach does not grow. Once anything was slow, the margin is an eighth:
//!    the excess over a link's capacity fills a queue, in which the clients' messages wait too.
//! 3. The rate does not grow while the latest commit or round trip was slow.
//!
//! The result is a proposal. The network sends no slower than its configured rate, and no faster if
//! that rate is fixed. A transfer begins at that rate, so the quickest times are no worse than
//! those without any proposal.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{Body, Message, NodeId, Raft, Time};

const PERIOD: Duration = Duration::from_millis(100);

/// The delay that a snapshot may add.
const TOLERANCE: Duration = Duration::from_millis(10);

/// The speed of one transfer.
#[derive(Debug)]
pub(super) struct SnapshotSpeed {
    period: Period,
    /// Counts log indexes.
    commits: Stopwatch,
    /// These count heartbeat rounds.
    round_trips: BTreeMap<NodeId, Stopwatch>,
    bytes_per_second: u64,
    has_met_limit: bool,
}

#[derive(Debug)]
struct Period {
    begun: Time,
    sent_bytes_before: u64,
    has_backed_off: bool,
}

impl SnapshotSpeed {
    pub(super) fn new(now: Time) -> Self {
        Self {
            period: Period { begun: now, sent_bytes_before: 0, has_backed_off: false },
            commits: Stopwatch::default(),
            round_trips: BTreeMap::new(),
            bytes_per_second: 0,
            has_met_limit: false,
        }
    }

    /// Notes a message that the leader sends or receives.
    pub(super) fn on_message(&mut self, now: Time, message: &Message) {
        let is_slow = match message.body {
            Body::Heartbeat { round, .. } => {
                let stopwatch = self.round_trips.entry(message.to).or_default();
                stopwatch.start(now, round);
                stopwatch.is_overdue(now)
            }
            Body::HeartbeatReply { round } => {
                self.round_trips.entry(message.from).or_default().stop(now, round)
            }
            _ => false,
        };

        if is_slow {
            self.back_off();
        }
    }

    /// Notes the progress of the transfer and of the log. Returns the rate in bytes per second.
    pub(super) fn observe(&mut self, now: Time, sent_bytes: u64, raft: &Raft) -> u64 {
        if now.since(self.period.begun) >= PERIOD {
            self.end_period(now, sent_bytes);
        }

        let was_commit_slow = self.commits.stop(now, raft.handed_out().get());
        if raft.last().index > raft.handed_out() {
            self.commits.start(now, raft.last().index.get());
        }

        // A stall must have an effect before it ends.
        if was_commit_slow || self.stopwatches().any(|it| it.is_overdue(now)) {
            self.back_off();
        }
        self.bytes_per_second
    }

    fn end_period(&mut self, now: Time, sent_bytes: u64) {
        let next = Period { begun: now, sent_bytes_before: sent_bytes, has_backed_off: false };
        let ended = std::mem::replace(&mut self.period, next);
        if ended.has_backed_off || self.stopwatches().any(|it| it.was_latest_slow) {
            return;
        }

        let bytes = sent_bytes.saturating_sub(ended.sent_bytes_before);
        let throughput = u128::from(bytes) * 1_000_000 / now.since(ended.begun).as_micros();
        let margin = if self.has_met_limit { throughput / 8 } else { throughput / 2 };
        let raised = u64::try_from(throughput + margin).unwrap_or(u64::MAX);

        // A pause of the transfer, such as for a sync, is no reason to slow down.
        self.bytes_per_second = self.bytes_per_second.max(raised);
    }

    fn back_off(&mut self) {
        if !self.period.has_backed_off {
            self.period.has_backed_off = true;
            self.has_met_limit = true;
            self.bytes_per_second /= 2;
        }
    }

    fn stopwatches(&self) -> impl Iterator<Item = &Stopwatch> {
        self.round_trips.values().chain([&self.commits])
    }
}

/// Times numbered operations that end in order, one at a time.
#[derive(Debug, Default)]
struct Stopwatch {
    /// The operation that is being timed, and its start.
    running: Option<(u64, Time)>,
    highest_started: u64,
    quickest: Option<Duration>,
    was_latest_slow: bool,
}

impl Stopwatch {
    fn start(&mut self, now: Time, number: u64) {
        // A heartbeat that repeats a round gets no reply.
        if number > self.highest_started {
            self.highest_started = number;
            self.running.get_or_insert((number, now));
        }
    }

    /// Notes that the operations up to `number` have ended. Returns true if one of them was slow.
    fn stop(&mut self, now: Time, number: u64) -> bool {
        let Some((_, started)) = self.running.take_if(|(timed, _)| *timed <= number) else {
            return false;
        };

        let took = now.since(started);
        self.was_latest_slow = self.is_slow(took);
        self.quickest = Some(self.quickest.map_or(took, |quickest| quickest.min(took)));
        self.was_latest_slow
    }

    fn is_overdue(&self, now: Time) -> bool {
        self.running.is_some_and(|(_, started)| self.is_slow(now.since(started)))
    }

    /// Nothing is slow before a first result, so a member that was already down does not count.
    fn is_slow(&self, took: Duration) -> bool {
        self.quickest.is_some_and(|quickest| took > quickest + TOLERANCE)
    }
}
