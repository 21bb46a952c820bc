//! The queue of messages to one peer. Adding a message never blocks; the writer thread empties the
//! queue.
//!
//! If the queue is empty and the writer sleeps, a message bypasses the queue: the calling thread
//! writes it, if the system takes it immediately ([`DirectWrite`]).
//!
//! # A full queue
//!
//! If the queue is full, the *newest* message is dropped. The earlier ones are still useful, while
//! a follower rejects an append whose predecessors are missing. Only messages with entries are
//! large, and the bound applies to them. All others are small and decide who leads, so there is
//! space for [`CONTROL_RESERVE_MESSAGES`] more of them. The order stays: a heartbeat never
//! overtakes earlier appends, because its commit index may refer to their entries.
//!
//! Invariants:
//! 1. The queue holds at most `max_queued_messages` messages, plus the reserve.
//! 2. A message with entries is queued only if the queue is empty, or if all queued messages
//!    together stay within `max_queued_bytes`.
//! 3. Messages are written in the order in which they were added. A message bypasses the queue only
//!    if the queue is empty and the writer sleeps, and a sleeping writer has nothing left to write.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_core::{Body, Message};
use wire::transport::Transport;

use crate::config::Limits;
use crate::direct_write::{DirectWrite, Written};
use crate::format::FRAME_OVERHEAD_BYTES;
use crate::sync::lock;

/// How many small messages are queued beyond the bound.
const CONTROL_RESERVE_MESSAGES: usize = 1024;

/// The maximum size of a batch, unless one message alone is larger. Larger writes would not be
/// faster, and the metadata of a batch stays far below the codec's limit.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// Maximum number of messages in one batch. A frame has space for them, at 24 bytes or more each.
const MAX_BATCH_MESSAGES: usize = 4096;

/// The bounded queue between the threads that send to a peer and its writer thread.
#[derive(Debug)]
pub(crate) struct Outbox {
    limits: Limits,
    delay: Duration,
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    queue: VecDeque<QueuedMessage>,
    bytes: usize,
    /// The open connection, for messages that bypass the queue.
    direct_write: Option<DirectWrite>,
    /// The rest of a message whose beginning was written directly.
    rest: Vec<u8>,
    /// A message with entries was dropped since the writer last looked.
    lost_entries: bool,
    /// The writer sleeps until there is something to write. A busy writer finds new messages by
    /// itself, so that waking it, a system call, is not needed.
    is_writer_asleep: bool,
    signal: Signal,
}

/// A signal to the writer thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Signal {
    #[default]
    Idle,
    /// Shorten the pause before the next attempt to connect.
    RetryNow,
    /// End. No other signal replaces this one.
    Stop,
}

#[derive(Debug)]
struct QueuedMessage {
    message: Message,
    bytes: usize,
    /// When it may be written, if messages are delayed.
    due: Option<Instant>,
}

/// The result of adding a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The message was written directly, with this size in bytes.
    Written(usize),
    /// The message waits to be written.
    Queued,
    /// The queue was full.
    Dropped,
}

/// Why the writer woke up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Woken {
    /// The network stops.
    Stopped,
    /// There is something to write, or the time was over and the batch may be empty.
    ToWrite {
        /// Messages with entries were dropped since the last time.
        lost_entries: bool,
    },
}

impl Outbox {
    pub(crate) fn new(limits: Limits, delay: Duration) -> Self {
        Self { limits, delay, state: Mutex::default(), changed: Condvar::new() }
    }

    /// Allows direct writes to a new connection.
    pub(crate) fn open(&self, stream: Arc<dyn Transport>) {
        lock(&self.state).direct_write = Some(DirectWrite::new(stream));
    }

    /// Writes, queues or drops a message that takes `bytes` on the wire. Never waits for the
    /// network.
    pub(crate) fn push(&self, message: Message, bytes: usize) -> Pushed {
        let due = (!self.delay.is_zero()).then(|| Instant::now() + self.delay);
        let has_entries =
            matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty());

        let mut state = lock(&self.state);
        let has_space = if has_entries {
            self.has_space_for_entries(&state, bytes)
        } else {
            self.has_space_for_control(&state)
        };
        if !has_space || state.signal == Signal::Stop {
            state.lost_entries |= has_entries;
            return Pushed::Dropped;
        }

        let written = if due.is_none() { state.write(&message, bytes) } else { None };
        let pushed = match written {
            Some(written) if state.rest.is_empty() => return written,
            // After a partial write, the writer must wake up and write the rest.
            Some(written) => written,
            None => {
                state.bytes += bytes;
                state.queue.push_back(QueuedMessage { message, bytes, due });
                Pushed::Queued
            }
        };

        if state.is_writer_asleep {
            state.is_writer_asleep = false;
            drop(state);
            self.changed.notify_one();
        }
        pushed
    }

    /// Returns whether a message with entries may be queued: see the second invariant.
    fn has_space_for_entries(&self, state: &QueueState, bytes: usize) -> bool {
        state.queue.is_empty()
            || (state.queue.len() < self.limits.max_queued_messages
                && state.bytes.saturating_add(bytes) <= self.limits.max_queued_bytes)
    }

    /// Returns whether a message without entries may be queued. It may use the reserve.
    fn has_space_for_control(&self, state: &QueueState) -> bool {
        state.queue.len() < self.limits.max_queued_messages.saturating_add(CONTROL_RESERVE_MESSAGES)
    }

    /// Waits until there is something to write, or until `until`. Moves the next messages into
    /// `batch`, in order. `rest` gets bytes that must be written before them.
    pub(crate) fn take(
        &self,
        until: Instant,
        rest: &mut Vec<u8>,
        batch: &mut Vec<Message>,
    ) -> Woken {
        let mut state = lock(&self.state);
        loop {
            if state.signal == Signal::Stop {
                return Woken::Stopped;
            }

            let now = Instant::now();
            let wake_at = match state.queue.front() {
                Some(first) => first.due.map_or(now, |due| due.min(until)),
                None => until,
            };
            if wake_at <= now || state.lost_entries || !state.rest.is_empty() {
                rest.append(&mut state.rest);
                state.move_batch(now, self.max_batch_bytes(), batch);
                let lost_entries = std::mem::take(&mut state.lost_entries);
                return Woken::ToWrite { lost_entries };
            }

            state.is_writer_asleep = state.queue.is_empty();
            state = self.wait(state, wake_at - now);
            state.is_writer_asleep = false;
        }
    }

    /// Returns the limit for a batch, which becomes one frame and must fit into it.
    fn max_batch_bytes(&self) -> usize {
        let of_frame = self.limits.max_frame_bytes.saturating_sub(FRAME_OVERHEAD_BYTES);
        MAX_BATCH_BYTES.min(of_frame)
    }

    /// Waits for `longest`, or only for `shortest` after [`retry_now`](Self::retry_now). Returns
    /// false, without waiting any longer, after [`stop`](Self::stop).
    pub(crate) fn pause(&self, shortest: Duration, longest: Duration) -> bool {
        let start = Instant::now();
        let mut state = lock(&self.state);
        loop {
            let wait = match state.signal {
                Signal::Idle => longest,
                Signal::RetryNow => shortest,
                Signal::Stop => return false,
            };

            let left = wait.saturating_sub(start.elapsed());
            if left.is_zero() {
                state.signal = Signal::Idle;
                return true;
            }
            state = self.wait(state, left);
        }
    }

    /// Shortens the current pause, because the peer has just connected to this node.
    pub(crate) fn retry_now(&self) {
        lock(&self.state).set_signal(Signal::RetryNow);
        self.changed.notify_one();
    }

    /// Withdraws an earlier [`retry_now`](Self::retry_now): an attempt begins anyway.
    pub(crate) fn clear_retry(&self) {
        lock(&self.state).set_signal(Signal::Idle);
    }

    /// Drops all queued messages after the end of a connection; returns how many there were.
    pub(crate) fn discard(&self) -> usize {
        let mut state = lock(&self.state);
        let dropped = std::mem::take(&mut state.queue);
        state.direct_write = None;
        state.rest = Vec::new();
        state.bytes = 0;
        state.lost_entries = false;
        drop(state);
        dropped.len()
    }

    /// Refuses new messages, and lets the writer end.
    pub(crate) fn stop(&self) {
        lock(&self.state).set_signal(Signal::Stop);
        self.changed.notify_one();
    }

    /// Returns the number of queued messages, and their size in bytes.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let state = lock(&self.state);
        (state.queue.len(), state.bytes)
    }

    fn wait<'a>(
        &self,
        state: MutexGuard<'a, QueueState>,
        at_most: Duration,
    ) -> MutexGuard<'a, QueueState> {
        self.changed.wait_timeout(state, at_most).unwrap_or_else(PoisonError::into_inner).0
    }
}

impl QueueState {
    fn set_signal(&mut self, signal: Signal) {
        if self.signal != Signal::Stop {
            self.signal = signal;
        }
    }

    /// Writes a message directly if the writer thread sleeps, as far as that does not block.
    fn write(&mut self, message: &Message, bytes: usize) -> Option<Pushed> {
        let direct = self.direct_write.as_mut().filter(|_| self.is_writer_asleep)?;
        match direct.write(message, bytes) {
            Written::All(count) => Some(Pushed::Written(count)),
            Written::Part(count, rest) => {
                self.rest = rest;
                Some(Pushed::Written(count))
            }
            Written::Nothing => None,
        }
    }

    /// Moves the messages that are due into `batch`, as far as they fit.
    fn move_batch(&mut self, now: Instant, max_bytes: usize, batch: &mut Vec<Message>) {
        let mut batch_bytes = 0;
        while let Some(first) = self.queue.front() {
            let is_due = first.due.is_none_or(|due| due <= now);
            let fits = batch.is_empty() || batch_bytes + first.bytes <= max_bytes;
            if !is_due || !fits || batch.len() >= MAX_BATCH_MESSAGES {
                return;
            }

            if let Some(waiting) = self.queue.pop_front() {
                self.bytes -= waiting.bytes;
                batch_bytes += waiting.bytes;
                batch.push(waiting.message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use raft_core::{Entries, Entry, Index, NodeId, Payload, Position, Term};
    use wire::frame::FrameReader;

    use super::*;
    use crate::format::{self, Packet};

    fn message(body: Body) -> Message {
        Message { from: NodeId::new(1), to: NodeId::new(2), term: Term::new(1), body }
    }

    fn heartbeat(round: u64) -> Message {
        let commit = Index::ZERO;
        message(Body::Heartbeat { commit, round })
    }

    fn append() -> Message {
        let entry =
            Entry { at: Position::new(Term::new(1), Index::new(1)), payload: Payload::Noop };
        message(Body::Append {
            prev: Position::ORIGIN,
            entries: Entries::from(vec![entry]),
            commit: Index::ZERO,
        })
    }

    fn outbox(max_queued_messages: usize, max_queued_bytes: usize, delay: Duration) -> Outbox {
        let limits = Limits { max_queued_messages, max_queued_bytes, ..Limits::default() };
        Outbox::new(limits, delay)
    }

    const NOTHING_LOST: Woken = Woken::ToWrite { lost_entries: false };

    fn take(outbox: &Outbox) -> (Woken, Vec<Message>) {
        let mut batch = Vec::new();
        let woken = outbox.take(Instant::now(), &mut Vec::new(), &mut batch);
        (woken, batch)
    }

    #[test]
    fn messages_come_out_together_and_in_order() {
        let outbox = outbox(10, 1000, Duration::ZERO);
        for round in 0..5 {
            assert_eq!(outbox.push(heartbeat(round), 60), Pushed::Queued);
        }
        assert_eq!(outbox.waiting(), (5, 300));

        let expected: Vec<Message> = (0..5).map(heartbeat).collect();
        assert_eq!(take(&outbox), (NOTHING_LOST, expected));
        assert_eq!(outbox.waiting(), (0, 0));
        assert_eq!(take(&outbox), (NOTHING_LOST, Vec::new()), "nothing twice");
    }

    #[test]
    fn at_the_bound_entries_are_dropped_and_the_writer_is_told() {
        let outbox = outbox(100, 1000, Duration::ZERO);
        assert_eq!(outbox.push(append(), 600), Pushed::Queued);
        assert_eq!(outbox.push(append(), 600), Pushed::Dropped);
        assert_eq!(outbox.push(append(), 400), Pushed::Queued);
        assert_eq!(outbox.waiting(), (2, 1000));

        let lost = Woken::ToWrite { lost_entries: true };
        assert_eq!(take(&outbox).0, lost);
        assert_eq!(take(&outbox).0, NOTHING_LOST, "told once");
    }

    #[test]
    fn a_message_larger_than_the_bound_may_wait_alone() {
        let outbox = outbox(100, 1000, Duration::ZERO);
        assert_eq!(outbox.push(append(), 5000), Pushed::Queued);
        assert_eq!(outbox.push(append(), 1), Pushed::Dropped);
    }

    #[test]
    fn small_messages_have_room_where_entries_have_none_yet_not_without_end() {
        let outbox = outbox(2, 1000, Duration::ZERO);
        assert_eq!(outbox.push(append(), 500), Pushed::Queued);
        assert_eq!(outbox.push(append(), 500), Pushed::Queued);
        assert_eq!(outbox.push(append(), 1), Pushed::Dropped);

        let taken = (0..10_000)
            .filter(|round| outbox.push(heartbeat(*round), 60) == Pushed::Queued)
            .count();
        assert_eq!(taken, CONTROL_RESERVE_MESSAGES);
    }

    #[test]
    fn a_batch_ends_where_a_write_would_grow_too_large() {
        let outbox = outbox(100, 100 << 20, Duration::ZERO);
        for _ in 0..3 {
            outbox.push(append(), MAX_BATCH_BYTES / 2);
        }
        outbox.push(append(), 2 * MAX_BATCH_BYTES);

        let sizes: Vec<usize> = (0..4).map(|_| take(&outbox).1.len()).collect();
        assert_eq!(sizes, [2, 1, 1, 0]);
    }

    #[test]
    fn messages_are_held_back_and_keep_their_order() {
        let delay = Duration::from_hours(1);
        let held = outbox(10, 1000, delay);
        held.push(heartbeat(1), 60);
        assert_eq!(take(&held), (NOTHING_LOST, Vec::new()), "not yet");

        let short = Duration::from_millis(20);
        let outbox = outbox(10, 1000, short);
        let sent = Instant::now();
        outbox.push(heartbeat(1), 60);
        outbox.push(heartbeat(2), 60);
        let mut batch = Vec::new();
        while batch.len() < 2 {
            outbox.take(Instant::now() + delay, &mut Vec::new(), &mut batch);
        }
        assert!(sent.elapsed() >= short);
        assert_eq!(batch, [heartbeat(1), heartbeat(2)]);
    }

    /// Both ends of a connection.
    fn connection() -> (Arc<TcpStream>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let ours = TcpStream::connect(address).expect("it listens");
        (Arc::new(ours), listener.accept().expect("it connected").0)
    }

    /// The rounds of the next `count` heartbeats that arrive.
    fn rounds(stream: &mut TcpStream, count: usize) -> Vec<u64> {
        let mut frames = FrameReader::new(1 << 20);
        let mut rounds = Vec::new();
        while rounds.len() < count {
            while let Some(body) = frames.next_frame().expect("whole frames") {
                let Packet::Messages(messages) = format::decode(body).expect("messages") else {
                    panic!("something else than messages");
                };
                rounds.extend(messages.iter().map(|message| match message.body {
                    Body::Heartbeat { round, .. } => round,
                    _ => 0,
                }));
            }
            if rounds.len() < count {
                assert_ne!(frames.fill(stream).expect("it goes on"), 0, "the end");
            }
        }
        rounds
    }

    #[test]
    fn a_message_goes_past_the_queue_only_if_the_writer_sleeps_and_nothing_waits() {
        let (ours, mut theirs) = connection();
        let outbox = outbox(100, 1000, Duration::ZERO);
        outbox.open(Arc::clone(&ours) as Arc<dyn Transport>);
        assert_eq!(outbox.push(heartbeat(1), 60), Pushed::Queued, "nobody sleeps");

        lock(&outbox.state).is_writer_asleep = true;
        take(&outbox);
        lock(&outbox.state).is_writer_asleep = true;
        assert!(matches!(outbox.push(heartbeat(2), 60), Pushed::Written(_)));
        assert_eq!(rounds(&mut theirs, 1), [2]);

        assert_eq!(outbox.push(heartbeat(3), 1 << 20), Pushed::Queued, "too large");
        assert!(!lock(&outbox.state).is_writer_asleep, "it is called");
        assert_eq!(outbox.push(heartbeat(4), 60), Pushed::Queued, "behind the one before");

        outbox.discard();
        lock(&outbox.state).is_writer_asleep = true;
        assert_eq!(outbox.push(heartbeat(5), 60), Pushed::Queued, "the connection is over");
    }

    #[test]
    fn a_message_that_the_system_takes_in_part_is_finished_by_the_writer() {
        let (ours, mut theirs) = connection();
        let outbox = outbox(100, 1 << 30, Duration::ZERO);
        outbox.open(Arc::clone(&ours) as Arc<dyn Transport>);
        let payload = Payload::Command(vec![7; 50_000].into());
        let entry = Entry { at: Position::new(Term::new(1), Index::new(1)), payload };
        let large = message(Body::Append {
            prev: Position::ORIGIN,
            entries: Entries::from(vec![entry]),
            commit: Index::ZERO,
        });

        // Until the other side, which does not read, leaves space for a part of one.
        let mut sent = 0;
        while lock(&outbox.state).rest.is_empty() {
            lock(&outbox.state).is_writer_asleep = true;
            assert!(matches!(outbox.push(large.clone(), 50_100), Pushed::Written(_)));
            sent += 1;
        }
        assert!(!lock(&outbox.state).is_writer_asleep, "it is called");
        assert_eq!(outbox.push(heartbeat(9), 60), Pushed::Queued, "behind the rest");

        let mut rest = Vec::new();
        let mut batch = Vec::new();
        let for_ever = Instant::now() + Duration::from_hours(1);
        assert_eq!(outbox.take(for_ever, &mut rest, &mut batch), NOTHING_LOST);
        assert_eq!(batch, [heartbeat(9)]);

        format::encode_messages(&mut rest, &batch).expect("it fits");
        let writer = std::thread::spawn(move || (&*ours).write_all(&rest));
        assert_eq!(rounds(&mut theirs, sent + 1).last(), Some(&9), "whole frames, in order");
        writer.join().expect("it ends").expect("all of it was read");
    }

    #[test]
    fn a_waiting_writer_is_woken_by_a_message_and_by_the_end() {
        let outbox = outbox(10, 1000, Duration::ZERO);
        let for_ever = Duration::from_hours(1);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut batch = Vec::new();
                let first = outbox.take(Instant::now() + for_ever, &mut Vec::new(), &mut batch);
                let count = batch.len();
                let short = Duration::ZERO;
                let pauses = [outbox.pause(short, for_ever), outbox.pause(short, for_ever)];
                (first, count, pauses)
            });

            outbox.push(heartbeat(1), 60);
            outbox.retry_now();
            while outbox.waiting().0 > 0 || lock(&outbox.state).signal == Signal::RetryNow {
                std::thread::yield_now();
            }

            outbox.stop();
            let seen = writer.join().expect("the writer ends");
            assert_eq!(seen, (NOTHING_LOST, 1, [true, false]));
        });
        assert_eq!(outbox.push(heartbeat(2), 60), Pushed::Dropped);
    }
}
