//! A leader keeps the queue in its log short, and lets clients take turns before it.
//!
//! Every entry waits for those before it to be synced, replicated and applied, and so does every
//! linearizable read. So only [`ApplyLimits::write_window_bytes`](super::ApplyLimits) may be on
//! that way. Further writes wait here, where the order is still free, if the application has
//! assigned them a [flow](Application::flow).
//!
//! A slow disk or network needs more bytes in flight for the same throughput. So the window grows
//! with the time that a small write takes when it has the log to itself.
//!
//! A write is checked when it leaves the queue. Until then it has had no effect, so it fails as
//! *not applied* if its deadline passes, the queue overflows, or the node stops leading. The queue
//! overflows if it has too many bytes, or more writes than it can serve before their deadlines.
//!
//! With too many bytes, the newest write of the largest backlog is rejected. A write is also
//! rejected if its turn comes too late while another window of writes waits: it has used half of
//! its timeout, and has less time left than two windows take. A single pause of the disk does not
//! count.
//!
//! Each flow gets an equal share of bytes (self-clocked fair queueing). The short window also keeps
//! a flood from delaying the leader's sync until it loses leadership. A disk that becomes slow
//! during a flood does not widen the window.

use std::collections::VecDeque;
use std::time::Duration;

use pacing::FairQueue;
use raft_core::{Command, Entries, Index, Time};

use super::queue_pace::QueuePace;
use super::requests::LONGEST_TIMEOUT;
use super::{Application, Call, Deadline, Effect, Replica, Request, RequestError};

/// What a write costs beside its bytes, so that tiny writes take turns too.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// The maximum that a write's [extra bytes](Application::extra_bytes) add to the cost of its turn.
/// They take no memory while it waits.
const MAX_EXTRA_COST_BYTES: u64 = 64 << 10;

/// The commit time up to which the window has its configured size. Above it, it grows in
/// proportion.
const USUAL_COMMIT_TIME: Duration = Duration::from_millis(10);

/// The factor by which the window grows at most.
const MAX_GROWTH: u32 = 16;

/// The size up to which the commit time of a log write does not depend on it.
const SAMPLE_BYTES: u64 = 64 << 10;

/// This part of the window is open to small writes even if the window is full.
const EXPRESS_PART: u64 = 64;

/// How often expired writes are looked for.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// How often the state machine's progress is looked at while writes wait: it sends no event.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct WriteQueue<W> {
    waiting: FairQueue<QueuedWrite<W>>,
    /// The leader's log writes that the state machine has not got: their last index and size.
    in_log: VecDeque<(Index, u64)>,
    logged_bytes: u64,
    /// The size of the commands that are about to be proposed.
    proposed_bytes: u64,
    /// The extra bytes of accepted writes. All of them count until the last one is applied.
    extra: Option<(u64, Progress)>,
    /// The last index of a small log write that began in an empty log queue, and when it did.
    sampled: Option<(Index, Time)>,
    /// The commit times of the latest such writes. The shortest counts, so that a stall does not.
    commit_times: VecDeque<Duration>,
    growth: u32,
    pace: QueuePace,
    /// The size of the writes that have passed the queue since one has left it.
    express_bytes: u64,
    next_check: Time,
    next_wake: Option<Time>,
}

/// How far a write has come, at least.
#[derive(Clone, Copy, Debug)]
enum Progress {
    Accepted,
    /// The write is in the log up to this index.
    Logged(Index),
    /// The write is among this many bytes that were passed to the state machine.
    Submitted(u64),
}

#[derive(Debug)]
struct QueuedWrite<W> {
    waiter: W,
    command: Command,
    deadline: Deadline,
}

impl<W> QueuedWrite<W> {
    fn has_expired(&self, now: Time) -> bool {
        now >= self.deadline.expires_at
    }
}

impl<W> Default for WriteQueue<W> {
    fn default() -> Self {
        Self {
            waiting: FairQueue::default(),
            in_log: VecDeque::new(),
            logged_bytes: 0,
            proposed_bytes: 0,
            extra: None,
            sampled: None,
            commit_times: VecDeque::new(),
            growth: 1,
            pace: QueuePace::default(),
            express_bytes: 0,
            next_check: Time::ZERO,
            next_wake: None,
        }
    }
}

impl<W> WriteQueue<W> {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_wake
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Notes a command that will be proposed at the end of this event loop iteration.
    pub(super) fn on_accepted(&mut self, command: &Command, extra_bytes: u64) {
        self.proposed_bytes += command.len() as u64;
        if extra_bytes > 0 {
            self.extra = Some((self.extra_bytes().saturating_add(extra_bytes), Progress::Accepted));
        }
    }

    fn extra_bytes(&self) -> u64 {
        self.extra.map_or(0, |(bytes, _)| bytes)
    }

    /// Notes that the accepted commands are in the log or rejected.
    pub(super) fn on_proposed(&mut self) {
        self.proposed_bytes = 0;
    }

    /// Notes entries that the leader appends.
    pub(super) fn on_persist(&mut self, now: Time, entries: &Entries) {
        if let Some(last) = entries.last_position() {
            let bytes = entries.size_bytes() as u64;
            if self.in_log.is_empty() && bytes <= SAMPLE_BYTES {
                self.sampled = Some((last.index, now));
            }
            self.in_log.push_back((last.index, bytes));
            self.logged_bytes += bytes;
        }
    }

    /// Notes that the state machine has got the entries up to `last`.
    pub(super) fn on_handed_out(&mut self, now: Time, last: Index) {
        if let Some((_, begun)) = self.sampled.take_if(|(index, _)| *index <= last) {
            self.adapt_window(now.since(begun));
        }

        while let Some(&(_, bytes)) = self.in_log.front().filter(|(index, _)| *index <= last) {
            self.in_log.pop_front();
            self.logged_bytes -= bytes;
        }
    }

    /// Sizes the window for the shortest of the last four commit times, including this one.
    fn adapt_window(&mut self, commit_time: Duration) {
        self.commit_times.truncate(3);
        self.commit_times.push_front(commit_time);

        let shortest = self.commit_times.iter().min().copied().unwrap_or_default();
        let sufficient = (1..MAX_GROWTH).find(|factor| USUAL_COMMIT_TIME * *factor >= shortest);
        self.growth = sufficient.unwrap_or(MAX_GROWTH);
    }

    pub(super) fn on_role_changed(&mut self) {
        self.in_log.clear();
        self.logged_bytes = 0;
        self.sampled = None;
        self.extra = None;
    }

    /// Returns true if a small write without a backlog need not wait for the window, which would
    /// double its latency. The queue renews the allowance as it advances, so it cannot starve.
    fn lets_pass(&mut self, flow: u64, cost_bytes: usize, allowance_bytes: u64) -> bool {
        let bytes = self.express_bytes + cost_bytes as u64;
        let passes = bytes <= allowance_bytes && !self.waiting.has_flow(flow);
        if passes {
            self.express_bytes = bytes;
        }
        passes
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = W> + use<W> {
        self.waiting.take_if(|_| true).into_iter().map(|write| write.waiter)
    }
}

impl<A: Application> Replica<A> {
    /// Handles a request now, unless it is a write that has to wait for its turn.
    pub(super) fn on_arrival(
        &mut self,
        now: Time,
        request: Request<A>,
        effects: &mut Vec<Effect<A>>,
    ) {
        let must_wait = !self.write_queue.waiting.is_empty() || self.is_window_full();
        let flow = match &request.call {
            Call::Write(command) if must_wait => {
                let allowance_bytes = self.backlog.window_bytes() / EXPRESS_PART;
                let flow = self.application.flow(&request.waiter, command);
                let cost_bytes = self.cost_bytes(&request.waiter, command);
                flow.filter(|it| !self.write_queue.lets_pass(*it, cost_bytes, allowance_bytes))
            }
            _ => None,
        };

        let (flow, waiter, command, timeout) = match (flow, request) {
            (Some(flow), Request { waiter, timeout, call: Call::Write(command) }) => {
                (flow, waiter, command, timeout)
            }
            (_, request) => return self.on_request(now, request, effects),
        };

        let cost_bytes = self.cost_bytes(&waiter, &command);
        let deadline = Deadline::new(now, timeout.min(LONGEST_TIMEOUT));
        let bytes = command.len() + WRITE_OVERHEAD_BYTES;
        let write = QueuedWrite { waiter, command, deadline };
        self.write_queue.waiting.push_with_cost(flow, bytes, cost_bytes, write);
    }

    fn cost_bytes(&self, waiter: &A::Waiter, command: &Command) -> usize {
        let extra_bytes = self.application.extra_bytes(waiter).min(MAX_EXTRA_COST_BYTES);
        command.len() + WRITE_OVERHEAD_BYTES + usize::try_from(extra_bytes).unwrap_or(0)
    }

    /// Stops counting the extra bytes once their writes are applied.
    fn follow_extra_bytes(&mut self) {
        let submitted_bytes = self.backlog.submitted_bytes();
        while let Some((_, progress)) = &mut self.write_queue.extra {
            *progress = match *progress {
                Progress::Accepted if self.write_queue.proposed_bytes == 0 => {
                    Progress::Logged(self.raft.last().index)
                }
                Progress::Logged(index) if index <= self.raft.handed_out() => {
                    Progress::Submitted(submitted_bytes)
                }
                Progress::Submitted(bytes)
                    if bytes + self.backlog.queued_bytes() <= submitted_bytes =>
                {
                    self.write_queue.extra = None;
                    return;
                }
                _ => return,
            };
        }
    }

    /// Accepts as many waiting writes as the window allows. Must precede the iteration's proposal.
    pub(super) fn release_writes(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        self.write_queue.next_wake = None;
        self.follow_extra_bytes();
        if self.write_queue.waiting.is_empty() {
            self.write_queue.pace = QueuePace::default();
            return;
        }

        // Writes can expire anywhere in the queue, which is searched only at intervals.
        if now >= self.write_queue.next_check {
            self.write_queue.next_check = now + CHECK_INTERVAL;
            for write in self.write_queue.waiting.take_if(|it| it.has_expired(now)) {
                self.time_out(now, write, effects);
            }
        }

        while !self.is_window_full()
            && let Some(write) = self.write_queue.waiting.pop()
        {
            if write.has_expired(now) {
                self.time_out(now, write, effects);
                continue;
            }
            if self.must_give_way(now, write.deadline) {
                self.fail(write.waiter, RequestError::Busy, effects);
                continue;
            }

            let QueuedWrite { waiter, command, deadline } = write;
            let bytes = self.application.extra_bytes(&waiter).saturating_add(command.len() as u64);
            self.write_queue.pace.on_released(now, bytes, self.window_bytes());
            self.write_queue.express_bytes = 0;

            let timeout = deadline.expires_at.since(now);
            self.on_request(now, Request { waiter, timeout, call: Call::Write(command) }, effects);
        }

        // The client with the largest backlog pays for an overflow, not the one that came last.
        let max_bytes = self.raft.config().limits.max_uncommitted_bytes;
        while self.write_queue.waiting.bytes() > max_bytes
            && let Some(write) = self.write_queue.waiting.pop_last()
        {
            self.fail(write.waiter, RequestError::Busy, effects);
        }

        let is_applying = self.backlog.queued_bytes() > 0;
        let queue = &mut self.write_queue;
        let wake = if is_applying { now + POLL_INTERVAL } else { queue.next_check };
        queue.next_wake = (!queue.waiting.is_empty()).then_some(wake);
    }

    /// Returns true if a write's turn has come too late, and other writes can fill the window.
    /// Under a lasting overload, every write would otherwise enter the log just before its
    /// deadline, and none would succeed.
    fn must_give_way(&self, now: Time, deadline: Deadline) -> bool {
        let waited = now.since(deadline.asked_at);
        let left = deadline.expires_at.since(now);

        // The second round is a margin, because rounds vary.
        let is_late = left < waited && left < 2 * self.write_queue.pace.round();
        is_late && self.write_queue.waiting.bytes() as u64 >= self.window_bytes()
    }

    fn window_bytes(&self) -> u64 {
        self.backlog.window_bytes().saturating_mul(self.write_queue.growth.into())
    }

    fn time_out(&self, now: Time, write: QueuedWrite<A::Waiter>, effects: &mut Vec<Effect<A>>) {
        let waited = now.since(write.deadline.asked_at);
        self.fail(write.waiter, RequestError::TimedOut { waited, may_be_applied: false }, effects);
    }

    /// Returns true if further writes must wait. A node that rejects writes does so without delay,
    /// and the deletions that a full disk needs must not wait for entries that it blocks.
    fn is_window_full(&self) -> bool {
        let WriteQueue { logged_bytes, proposed_bytes, .. } = self.write_queue;
        let bytes = logged_bytes + proposed_bytes + self.backlog.queued_bytes();
        bytes.saturating_add(self.write_queue.extra_bytes()) >= self.window_bytes()
            && self.is_active_leader()
            && !self.lacks_space()
            && !self.backlog.is_overloaded()
    }
}
