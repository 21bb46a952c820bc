//! `Reads`: executes the reads of keys for all protocols, as memory for their responses permits.
//!
//! The keys are in memory, so the size of a response is known before its values are loaded. That
//! makes this the place where reads wait for `max-answer-memory`. A response takes memory first *in
//! transit* to the thread of its protocol, which ends by itself, and then as *unread*, which ends
//! when its client reads.
//!
//! * A large read starts while both together are below the limit. So the limit is exceeded by at
//!   most one response.
//! * A small read waits only for responses in transit, never for other clients.
//!
//! A read that must wait is executed again at its turn, first come, first served. It then sees a
//! later state, which every consistency level allows. A long read keeps its result instead.
//!
//! Rejecting large reads would not do, because etcd's clients do not retry them.
//!
//! `long` runs reads in slices, `continuations` pins the revisions of long lists, and `jobs` loads
//! values from disk. With `deferred`, the responses to writes wait by the same rules as reads.

mod continuations;
mod deferred;
mod jobs;
mod long;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kv_proto::{Bytes, Header, Query, Range, RpcError, RpcReply, Transaction};
use kv_store::{PendingRange, Pin, Pinning, StartedRead, StoreError};
use raft_core::Time;

use self::continuations::{Continuations, EndedBy};
use self::deferred::Deferred;
use self::jobs::Job;
pub use self::jobs::{ReadJob, Readers};
use self::long::{LongRead, LongReads};
use crate::clock::SharedClock;
use crate::memory::{POLL_INTERVAL, ResponseMemory, SMALL_RESPONSE_BYTES, Waiting};
use crate::replica::{self, Deadline, RequestId, read_error};
use crate::reply::size::range_reply_bytes;
use crate::reply::{Replies, Reply, reply_bytes};
use crate::shared::SharedState;
use crate::state_machine::StateMachine;

/// The maximum number of reads in one job.
const READS_TOGETHER: usize = 32;

/// The maximum size of responses in transit at which a large read starts. More would not keep the
/// threads busier, but delay the small responses behind them.
const MAX_TRANSIT_BYTES: usize = 32 << 20;

/// The response to a write never waits up to this size: its request may have taken as much.
pub const TINY_RESPONSE_BYTES: usize = 4 << 10;

/// The memory of deferred responses, without their values, is a quarter of the limit, or this.
const MIN_DEFERRED_BYTES: usize = 4 << 20;

/// The queue of the large responses that a follower can complete.
const FORWARDED: usize = 2;

/// The time between two checks while a long read waits for a reader thread.
const LOAD_INTERVAL: Duration = Duration::from_micros(500);

/// The time between two searches for reads that have waited too long, and for expired pins.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    /// A response of up to this size is small.
    pub small_bytes: usize,
    /// How much more may be in transit when a small read starts: more than the largest response.
    pub small_headroom_bytes: usize,
    /// The maximum number of long reads in progress.
    pub long_reads: usize,
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self { small_bytes: SMALL_RESPONSE_BYTES, small_headroom_bytes: 16 << 20, long_reads: 16 }
    }
}

/// How often reads have left the fast path.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadCounts {
    pub waited_for_memory: u64,
    pub sliced: u64,
    /// Long reads that had to wait until others had finished.
    pub waited_for_turn: u64,
}

#[derive(Debug)]
pub(crate) struct ReadRequest {
    request_id: RequestId,
    keys: Keys,
    term: u64,
    deadline: Deadline,
    /// Its result, if it has run in slices.
    long: Option<Box<LongRead>>,
}

#[derive(Debug)]
enum Read {
    /// The read has this response, which may be an error.
    Done(Reply),
    Pending(PendingRead),
}

/// A read whose result is fixed, and whose values may still be on disk. Entries that are applied
/// later do not change it.
#[derive(Debug)]
struct PendingRead {
    request_id: RequestId,
    header: Header,
    found: PendingRange,
}

#[derive(Debug)]
pub(crate) enum Keys {
    Range(Query),
    /// The bytes of a transaction that changes nothing.
    Transaction(Bytes),
}

#[derive(Clone, Copy, Debug)]
enum Size {
    Small,
    Large,
}

/// Whether a long read may begin, if fewer than the maximum are running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Now,
    /// Other long reads have been waiting, and go first.
    Later,
}

/// The index in [`Reads::waiting`] of the long reads that have not begun.
const LONG: usize = 2;

#[derive(Debug)]
pub(crate) struct Reads {
    limits: ReadLimits,
    counts: ReadCounts,
    clock: SharedClock,
    replies: Replies,
    memory: ResponseMemory,
    readers: Box<dyn Readers>,
    /// Reads whose result is fixed, and whose values must still be read from disk.
    unloaded: Vec<(PendingRead, Deadline)>,
    unloaded_bytes: usize,
    /// The size of the complete responses since the last [`send`](Self::send).
    batch_bytes: usize,
    /// By [`Size`], and then [`LONG`]. They need no bound: connections and their requests in flight
    /// have one.
    waiting: [VecDeque<ReadRequest>; 3],
    /// The responses to writes that wait, by [`Size`], and then [`FORWARDED`].
    deferred: [VecDeque<Deferred>; 3],
    deferred_bytes: usize,
    /// Whether those got the last free memory. They take turns with the reads.
    were_deferred_last: bool,
    contention: Option<Waiting>,
    long: LongReads,
    continuations: Continuations,
    expire_at: Time,
}

impl Reads {
    pub(crate) fn new(
        shared: &SharedState,
        replies: Replies,
        readers: Box<dyn Readers>,
        limits: ReadLimits,
    ) -> Self {
        Self {
            limits,
            counts: ReadCounts::default(),
            clock: Arc::clone(&shared.clock),
            memory: shared.memory.clone(),
            readers,
            replies,
            unloaded: Vec::new(),
            unloaded_bytes: 0,
            batch_bytes: 0,
            waiting: Default::default(),
            deferred: Default::default(),
            deferred_bytes: 0,
            were_deferred_last: false,
            contention: None,
            long: LongReads::new(limits.long_reads),
            continuations: Continuations::default(),
            expire_at: Time::ZERO,
        }
    }

    pub(crate) fn counts(&self) -> ReadCounts {
        self.counts
    }

    /// Executes a read, or lets it wait. Adds its response to `batch` if that is complete.
    pub(crate) fn add(
        &mut self,
        request: ReadRequest,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        let turn = if self.waiting[LONG].is_empty() { Turn::Now } else { Turn::Later };
        self.execute(request, turn, state, batch)
    }

    #[inline]
    fn execute(
        &mut self,
        request: ReadRequest,
        turn: Turn,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        let Some((request, read)) = self.begin(request, turn, state) else { return Ok(()) };
        let size = self.size_of(&read);
        if self.waiting[size as usize].is_empty() && self.has_space(size) {
            return self.finish(&request, read, state, batch);
        }

        self.counts.waited_for_memory += 1;
        self.waiting[size as usize].push_back(request);
        Ok(())
    }

    /// Adds the response to the write that `state` has just applied to `batch`, or lets it wait.
    #[inline]
    pub(crate) fn add_written(
        &mut self,
        reply: Reply,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) {
        let bytes = reply_bytes(&reply.result);
        if bytes <= TINY_RESPONSE_BYTES || !deferred::has_pairs(&reply) {
            return batch.push(reply);
        }

        let size = self.size_for(bytes);
        if self.deferred[size as usize].is_empty() && self.has_space(size) {
            self.batch_bytes += bytes;
            return batch.push(reply);
        }

        // The keys alone can be large too.
        let deferred = Deferred::new(reply, state.store());
        let deferred_bytes = self.deferred_bytes + deferred.size_bytes();
        if deferred_bytes > MIN_DEFERRED_BYTES.max(self.memory.limit_bytes() / 4) {
            return batch.push(deferred.without_pairs());
        }
        self.deferred_bytes = deferred_bytes;

        let is_forwarded = matches!(size, Size::Large) && deferred.can_wait_at_follower();
        self.deferred[if is_forwarded { FORWARDED } else { size as usize }].push_back(deferred);
    }

    /// Adds the responses to forwarded writes to `batch`, unless they only wait for responses in
    /// transit. A wait for this node's clients would outlast the follower's timeout, and block the
    /// other writes on its connection. So the follower reads the pairs itself.
    fn complete_forwarded(
        &mut self,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        while !self.deferred[FORWARDED].is_empty() {
            let has_space = self.has_space(Size::Large);
            let is_due = has_space || !self.memory.is_plentiful();
            let Some(deferred) = self.deferred[FORWARDED].pop_front_if(|_| is_due) else { break };

            self.deferred_bytes -= deferred.size_bytes();
            let reply = if has_space {
                deferred.complete(state.store())?
            } else {
                deferred.without_pairs()
            };
            self.batch_bytes += reply_bytes(&reply.result);
            batch.push(reply);
        }
        Ok(())
    }

    /// Adds the deferred responses of this size that have memory now to `batch`.
    fn complete_deferred(
        &mut self,
        size: Size,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        while !self.deferred[size as usize].is_empty()
            && self.has_space(size)
            && let Some(deferred) = self.deferred[size as usize].pop_front()
        {
            self.deferred_bytes -= deferred.size_bytes();
            let reply = deferred.complete(state.store())?;
            self.batch_bytes += reply_bytes(&reply.result);
            batch.push(reply);
            self.were_deferred_last = true;
        }
        Ok(())
    }

    /// Executes a slice of a long read, and the waiting reads that have memory now. Sends their
    /// responses.
    pub(crate) fn resume(&mut self, now: Time, state: &StateMachine) -> Result<(), StoreError> {
        let mut batch = Vec::new();
        if now >= self.expire_at {
            self.expire_at = now + EXPIRY_INTERVAL;
            self.continuations.expire(now);
            self.reject_waiting(&RpcError::Busy, |request| request.has_waited_enough(now));
        }

        if let Some(request) = self.long.advance(state.store(), &*self.readers, now) {
            self.add(request, state, &mut batch)?;
        } else if self.long.has_space()
            && let Some(request) = self.next_waiting(LONG, state, &mut batch)
        {
            self.execute(request, Turn::Now, state, &mut batch)?;
        }

        self.complete_forwarded(state, &mut batch)?;
        for size in [Size::Small, Size::Large] {
            if !self.were_deferred_last {
                self.complete_deferred(size, state, &mut batch)?;
            }
            while !self.waiting[size as usize].is_empty()
                && self.has_space(size)
                && let Some(request) = self.next_waiting(size as usize, state, &mut batch)
            {
                self.were_deferred_last = false;
                let Some((request, read)) = self.begin(request, Turn::Now, state) else { continue };
                match (size, self.size_of(&read)) {
                    // The response has grown while the read was waiting.
                    (Size::Small, Size::Large) => {
                        self.waiting[Size::Large as usize].push_back(request);
                    }
                    _ => self.finish(&request, read, state, &mut batch)?,
                }
            }
            self.complete_deferred(size, state, &mut batch)?;
        }

        let large = Size::Large as usize;
        let is_waiting = !self.waiting[large].is_empty() || !self.deferred[large].is_empty();
        self.memory.set_waiting(&mut self.contention, is_waiting);
        self.submit_unloaded();
        if !batch.is_empty() {
            self.send(batch);
        }
        Ok(())
    }

    /// Takes the next read of a queue that is still permitted. It will see a later state, in which
    /// its user may have lost the right.
    fn next_waiting(
        &mut self,
        queue: usize,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Option<ReadRequest> {
        loop {
            let request = self.waiting[queue].pop_front()?;
            let request_id = request.request_id;
            match state.authorize(request_id.principal, &request.keys.query()) {
                Ok(()) => return Some(request),
                Err(error) => batch.push(Reply::failed(request_id, error)),
            }
        }
    }

    /// Returns when [`resume`](Self::resume) is needed, if any read waits for it.
    pub(crate) fn due_in(&self) -> Option<Duration> {
        if self.long.are_due() || self.long.has_space() && !self.waiting[LONG].is_empty() {
            Some(Duration::ZERO)
        } else if self.long.are_loading() {
            Some(LOAD_INTERVAL)
        } else {
            let are_reads_waiting = self.waiting.iter().any(|waiting| !waiting.is_empty());
            (are_reads_waiting || self.deferred_bytes > 0).then_some(POLL_INTERVAL)
        }
    }

    /// Returns the size of the responses that were added to the batch.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    /// Sends the batch, and passes the incomplete reads to the threads.
    pub(crate) fn send(&mut self, batch: Vec<Reply>) {
        self.replies.send(batch);
        self.batch_bytes = 0;
        self.submit_unloaded();
    }

    /// Responds to every read, and waits for the readers.
    pub(crate) fn stop(&mut self) {
        self.reject_waiting(&RpcError::ShuttingDown, |_| true);
        self.readers.finish();

        let reject = |it: ReadRequest| Reply::failed(it.request_id, RpcError::ShuttingDown);
        self.replies.send(self.long.drain().map(reject).collect());

        let deferred = self.deferred.iter_mut().flat_map(|queue| queue.drain(..));
        self.replies.send(deferred.map(Deferred::without_pairs).collect());
        self.deferred_bytes = 0;
    }

    fn size_of(&self, read: &Read) -> Size {
        self.size_for(match read {
            Read::Done(reply) => reply_bytes(&reply.result),
            Read::Pending(read) => read.size_bytes(),
        })
    }

    fn size_for(&self, bytes: usize) -> Size {
        let small_bytes = self.limits.small_bytes.min(self.memory.small_bytes());
        if bytes <= small_bytes { Size::Small } else { Size::Large }
    }

    fn has_space(&self, size: Size) -> bool {
        // A response counts as unread before it stops counting as in transit. Loading the bytes in
        // transit first therefore misses no response.
        let transit_bytes = self.memory.transit_bytes() + self.batch_bytes + self.unloaded_bytes;
        let limit_bytes = self.memory.limit_bytes();
        let max_transit_bytes = limit_bytes.min(MAX_TRANSIT_BYTES);

        match size {
            Size::Small => transit_bytes < max_transit_bytes + self.limits.small_headroom_bytes,
            Size::Large => {
                let all_bytes = transit_bytes + self.memory.used_bytes();
                // Version 0.1.1 may have stored a limit of 0.
                all_bytes == 0 || transit_bytes < max_transit_bytes && all_bytes < limit_bytes
            }
        }
    }

    /// Fixes the result of a read, without waiting for the disk if it is a range. Returns `None`
    /// for a long read, which is queued and comes here again with its result.
    #[inline]
    fn begin(
        &mut self,
        mut request: ReadRequest,
        turn: Turn,
        state: &StateMachine,
    ) -> Option<(ReadRequest, Read)> {
        let ReadRequest { request_id, keys, term, deadline, long } = &mut request;
        let store = state.store();
        let header = state.header(*term);
        let in_time = deadline.check(self.clock.now()).map_err(|why| read_error(&why));

        let read = match (keys, long) {
            (_, Some(long)) => {
                let found = match &long.error {
                    Some(error) => Err(error.clone()),
                    None => in_time.and_then(|()| store.conclude(&long.scan)),
                };
                Read::of(*request_id, long.header, found)
            }
            (Keys::Range(query), None) => {
                if request_id.connection != RequestId::GATEWAY {
                    query.is_pinned = self.continuations.pin_of(&query.range).is_some();
                }
                let Query { range, filters, is_pinned, .. } = query;
                let pinning = if *is_pinned { Pinning::Pinned } else { Pinning::Unpinned };
                match in_time.and_then(|()| store.begin_read(range, filters, pinning)) {
                    Ok(StartedRead::Found(found)) => Read::of(*request_id, header, Ok(found)),
                    Err(error) => Read::of(*request_id, header, Err(error)),
                    Ok(StartedRead::Scan(scan)) => {
                        if turn == Turn::Now && self.long.has_space() {
                            let pin = self.pin_for(range, state);
                            self.counts.sliced += 1;
                            self.long.add(request, scan, header, pin);
                        } else {
                            self.counts.waited_for_turn += 1;
                            self.waiting[LONG].push_back(request);
                        }
                        return None;
                    }
                }
            }
            (Keys::Transaction(bytes), None) => {
                let reply =
                    in_time.and_then(|()| store.read_transaction(&Transaction::decode(bytes)?));
                let result = reply.map(|reply| (header, RpcReply::Transaction(reply)));
                Read::Done(Reply { request_id: *request_id, result })
            }
        };
        Some((request, read))
    }

    /// Returns a pin for the revision of a range that can be read now.
    fn pin_for(&self, range: &Range, state: &StateMachine) -> Arc<Pin> {
        // A new pin would not cover a revision that is compacted by now.
        self.continuations.pin_of(range).unwrap_or_else(|| Arc::new(state.store().pins().pin()))
    }

    /// Adds the response to `batch`, or leaves the read to a job if values are missing.
    fn finish(
        &mut self,
        request: &ReadRequest,
        read: Read,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        // The gateway holds its pins by itself.
        if let (Keys::Range(query), Read::Pending(read)) = (&request.keys, &read)
            && (query.is_pinned || read.found.next_key().is_some())
            && request.request_id.connection != RequestId::GATEWAY
        {
            self.pin_next_page(&query.range, read, request.long.as_deref(), state);
        }

        let reply = match read {
            Read::Done(reply) => reply,
            Read::Pending(read) if read.found.is_complete() => read.complete()?,
            Read::Pending(read) => {
                // A large read goes alone, so that no small one waits for it in a batch.
                let is_large = read.size_bytes() > self.limits.small_bytes;
                if is_large {
                    self.submit_unloaded();
                }
                self.unloaded_bytes += read.size_bytes();
                self.unloaded.push((read, request.deadline));
                if is_large || self.unloaded.len() >= READS_TOGETHER {
                    self.submit_unloaded();
                }
                return Ok(());
            }
        };

        self.batch_bytes += reply_bytes(&reply.result);
        batch.push(reply);
        Ok(())
    }

    fn pin_next_page(
        &mut self,
        range: &Range,
        read: &PendingRead,
        long: Option<&LongRead>,
        state: &StateMachine,
    ) {
        let now = self.clock.now();
        self.continuations.served(range, now);

        let Some(next_key) = read.found.next_key() else { return };
        let pin = match long {
            Some(long) => Arc::clone(&long.pin),
            None => self.pin_for(range, state),
        };
        let mut rest = Range::new(next_key.to_vec(), range.range_end.clone());
        rest.options.revision = range.options.revision.or(Some(read.header.revision));

        let is_at_limit =
            range.options.limit.is_some_and(|limit| limit as usize == read.found.pairs());
        let ended_by = if is_at_limit { EndedBy::Client } else { EndedBy::Node };
        self.continuations.expect(&rest, pin, ended_by, now);
    }

    fn submit_unloaded(&mut self) {
        if !self.unloaded.is_empty() {
            let reserved = self.memory.reserve(std::mem::take(&mut self.unloaded_bytes));
            let reads = std::mem::take(&mut self.unloaded);
            self.readers.submit(ReadJob(Job::Complete(reads, reserved)));
        }
    }

    fn reject_waiting(&mut self, error: &RpcError, rejects: impl Fn(&ReadRequest) -> bool) {
        let mut batch = Vec::new();
        for waiting in &mut self.waiting {
            waiting.retain(|request| {
                let is_rejected = rejects(request);
                if is_rejected {
                    batch.push(Reply::failed(request.request_id, error.clone()));
                }
                !is_rejected
            });
        }
        self.replies.send(batch);
    }
}

impl ReadRequest {
    pub(crate) fn new(request_id: RequestId, keys: Keys, term: u64, deadline: Deadline) -> Self {
        Self { request_id, keys, term, deadline, long: None }
    }

    /// Returns whether the client should get "busy", and retry. That must happen well before its
    /// deadline, after which it would suspect the node.
    fn has_waited_enough(&self, now: Time) -> bool {
        let Deadline { asked_at, expires_at } = self.deadline;
        now.since(asked_at) >= expires_at.since(asked_at) / 4 * 3
    }
}

impl Keys {
    fn query(&self) -> replica::Query {
        match self {
            Self::Range(query) => replica::Query::Range(query.clone()),
            Self::Transaction(bytes) => replica::Query::Transaction(bytes.clone()),
        }
    }
}

impl Read {
    #[inline]
    fn of(request_id: RequestId, header: Header, found: Result<PendingRange, RpcError>) -> Self {
        match found {
            Ok(found) => Self::Pending(PendingRead { request_id, header, found }),
            Err(error) => Self::Done(Reply::failed(request_id, error)),
        }
    }
}

impl PendingRead {
    /// Returns the size of the response in memory.
    fn size_bytes(&self) -> usize {
        range_reply_bytes(self.found.pairs(), self.found.size_bytes())
    }

    /// Reads the missing values, and sorts the result if requested.
    fn complete(self) -> Result<Reply, StoreError> {
        let result = Ok((self.header, RpcReply::Range(self.found.complete()?)));
        Ok(Reply { request_id: self.request_id, result })
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::{ClusterSettings, Limits, Outcome};
    use kv_store::Store;

    use super::*;
    use crate::clock::Clock;
    use crate::reply::ReplySink;
    use crate::settings::SettingsInForce;

    /// One second after the start, with all values in memory.
    #[derive(Debug)]
    struct Fixture;

    impl Clock for Fixture {
        fn now(&self) -> Time {
            Time::ZERO + Duration::from_secs(1)
        }

        fn unix_millis(&self) -> u64 {
            0
        }
    }

    impl ReplySink for Fixture {
        fn send(&self, replies: Vec<Reply>) {
            panic!("{replies:?} belong in the batch");
        }
    }

    impl Readers for Fixture {
        fn submit(&self, job: ReadJob) {
            panic!("nothing is on disk for {job:?}");
        }

        fn finish(&mut self) {}
    }

    /// A read that has waited in the queue for longer than its client must not cost a read of the
    /// store.
    #[test]
    fn an_expired_read_is_not_executed() {
        let fixture = Arc::new(Fixture);
        let settings = SettingsInForce::new(&ClusterSettings::default());
        let shared = SharedState::new(fixture.clone(), settings, ResponseMemory::default());
        let store = Store::new(Limits::default());
        let state = StateMachine::new(store, Header::default(), shared.audit.clone());
        let readers = Box::new(Fixture);
        let mut reads = Reads::new(&shared, fixture, readers, ReadLimits::default());

        let mut batch = Vec::new();
        for expires_at in [Time::ZERO, Time::ZERO + Duration::from_hours(1)] {
            let deadline = Deadline { asked_at: Time::ZERO, expires_at };
            let keys = Keys::Range(Range::key("key").into());
            let request = ReadRequest::new(RequestId::default(), keys, 1, deadline);
            reads.add(request, &state, &mut batch).unwrap();
        }

        let [late, in_time] = [0, 1].map(|at| &batch[at].result);
        assert!(matches!(late, Err(RpcError::Timeout { outcome: Outcome::NotApplied, .. })));
        assert!(in_time.is_ok(), "{in_time:?}");
    }
}
