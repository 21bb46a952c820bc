//! [`Reads`]: executes the reads of keys for all protocols, as memory for their responses permits.
//!
//! The keys are in memory, so the size of a response is known before its values are loaded. That
//! makes this the one place that enforces `max-answer-memory`. A response takes memory first *in
//! transit* to the thread of its protocol, which ends by itself, and then as *unread*, which ends
//! when its client reads.
//!
//! * A large read starts while both together are below the limit. So the limit is exceeded by at
//!   most one response.
//! * A small read waits only for responses in transit, never for other clients.
//!
//! A read that must wait is executed again at its turn, first come, first served. It then sees a
//! later state, which every consistency level allows. A [long read](super::long_reads) keeps its
//! result instead.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_gateway::{ResponseMemory, SMALL_RESPONSE_BYTES};
use kv_proto::{Bytes, Query, Range, RpcError};
use kv_store::{Begun, Pin, StoreError};
use raft_core::Time;
use raft_node::Clock;

use crate::admission::reply_bytes;
use crate::clients::{Replies, Reply};
use crate::replica::{self, Deadline, RequestId, read_error};
use crate::state::continuations::{Continuations, EndedBy};
use crate::state::long_reads::{LongRead, LongReads};
use crate::state::readers::{QueuedRead, READS_TOGETHER, Readers};
use crate::state::state_machine::{PendingRead, Read, StateMachine};

/// The maximum size of responses in transit at which a large read starts. More would not keep the
/// threads busier, but delay the small responses behind them.
const MAX_TRANSIT_BYTES: usize = 32 << 20;

/// How much more may be in transit when a small read starts: more than the largest response.
const SMALL_HEADROOM_BYTES: usize = 16 << 20;

/// The time between two checks for free memory while reads wait.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The same while a long read waits for a reader thread.
const LOAD_INTERVAL: Duration = Duration::from_micros(500);

/// The time between two searches for reads that have waited too long, and for expired pins.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// A read of keys.
#[derive(Debug)]
pub(super) struct ReadRequest {
    pub(super) request_id: RequestId,
    pub(super) keys: Keys,
    pub(super) term: u64,
    pub(super) deadline: Deadline,
    /// Its result, if it has run in slices.
    pub(super) long: Option<Box<LongRead>>,
}

/// What a read asks for.
#[derive(Debug)]
pub(super) enum Keys {
    Range(Query),
    /// The bytes of a transaction that changes nothing.
    Transaction(Bytes),
}

/// The size class of a response.
#[derive(Clone, Copy, Debug)]
enum Size {
    Small,
    Large,
}

/// The place in [`Reads::waiting`] of the long reads that have not begun.
const LONG: usize = 2;

/// The reads of the apply thread.
#[derive(Debug)]
pub(super) struct Reads {
    clock: Clock,
    replies: Replies,
    memory: ResponseMemory,
    readers: Readers,
    /// Reads whose result is fixed, and whose values must still be read from disk.
    unread: Vec<QueuedRead>,
    unread_bytes: usize,
    /// The size of the complete responses since the last [`send`](Self::send).
    batch_bytes: usize,
    /// By [`Size`], and then [`LONG`]. They need no bound: connections and their requests in flight
    /// have one.
    waiting: [VecDeque<ReadRequest>; 3],
    long: LongReads,
    continuations: Continuations,
    expire_at: Time,
}

impl Reads {
    /// Starts the threads that read from disk.
    pub(super) fn start(replies: Replies, clock: Clock) -> io::Result<Self> {
        Ok(Self {
            clock,
            memory: replies.memory().clone(),
            readers: Readers::start(replies.clone(), clock)?,
            replies,
            unread: Vec::new(),
            unread_bytes: 0,
            batch_bytes: 0,
            waiting: Default::default(),
            long: LongReads::default(),
            continuations: Continuations::default(),
            expire_at: Time::ZERO,
        })
    }

    /// Executes a read, or lets it wait. Adds its response to `batch` if that is complete.
    pub(super) fn add(
        &mut self,
        request: ReadRequest,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        let may_be_long = self.waiting[LONG].is_empty();
        self.execute(request, may_be_long, state, batch)
    }

    #[inline]
    fn execute(
        &mut self,
        request: ReadRequest,
        may_be_long: bool,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        let Some((request, read)) = self.begin(request, may_be_long, state) else { return Ok(()) };
        let size = Size::of(read.size_bytes());
        if self.waiting[size as usize].is_empty() && self.has_room(size) {
            return self.finish(&request, read, state, batch);
        }
        self.waiting[size as usize].push_back(request);
        Ok(())
    }

    /// Executes a slice of a long read, and the waiting reads that have memory now. Sends their
    /// responses.
    pub(super) fn resume(&mut self, state: &StateMachine) -> Result<(), StoreError> {
        let (now, mut batch) = (self.clock.now(), Vec::new());
        if now >= self.expire_at {
            self.expire_at = now + EXPIRY_INTERVAL;
            self.continuations.expire(now);
            self.reject_waiting(&RpcError::Busy, |request| request.has_waited_enough(now));
        }
        if let Some(request) = self.long.advance(state.store(), &self.readers, now) {
            self.add(request, state, &mut batch)?;
        } else if self.long.has_room()
            && let Some(request) = self.next_waiting(LONG, state, &mut batch)
        {
            self.execute(request, true, state, &mut batch)?;
        }
        for size in [Size::Small, Size::Large] {
            while !self.waiting[size as usize].is_empty()
                && self.has_room(size)
                && let Some(request) = self.next_waiting(size as usize, state, &mut batch)
            {
                let Some((request, read)) = self.begin(request, true, state) else { continue };
                match (size, Size::of(read.size_bytes())) {
                    // Its keys have grown in the meantime.
                    (Size::Small, Size::Large) => {
                        self.waiting[Size::Large as usize].push_back(request);
                    }
                    _ => self.finish(&request, read, state, &mut batch)?,
                }
            }
        }
        self.memory.set_waiting(!self.waiting[Size::Large as usize].is_empty());
        self.send_unread();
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
                Err(error) => batch.push(Reply { request_id, result: Err(error) }),
            }
        }
    }

    /// Returns when [`resume`](Self::resume) is needed, if any read waits for it.
    pub(super) fn due_in(&self) -> Option<Duration> {
        if self.long.are_due() || self.long.has_room() && !self.waiting[LONG].is_empty() {
            Some(Duration::ZERO)
        } else if self.long.are_loading() {
            Some(LOAD_INTERVAL)
        } else {
            self.waiting.iter().any(|waiting| !waiting.is_empty()).then_some(POLL_INTERVAL)
        }
    }

    /// Returns the size of the responses that were added to the batch.
    pub(super) fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    /// Sends the batch, and passes the incomplete reads to the threads.
    pub(super) fn send(&mut self, batch: Vec<Reply>) {
        self.replies.send(batch);
        self.batch_bytes = 0;
        self.send_unread();
    }

    /// Responds to every read, and waits for the threads.
    pub(super) fn stop(mut self) {
        self.reject_waiting(&RpcError::ShuttingDown, |_| true);
        self.readers.stop();
        let reject = |it: ReadRequest| Reply {
            request_id: it.request_id,
            result: Err(RpcError::ShuttingDown),
        };
        self.replies.send(self.long.into_requests().map(reject).collect());
    }

    fn has_room(&self, size: Size) -> bool {
        // A response counts as unread before it stops counting as in transit. So in this order,
        // none is missed.
        let transit_bytes = self.replies.transit_bytes() + self.batch_bytes + self.unread_bytes;
        let limit_bytes = self.memory.limit_bytes();
        let max_transit_bytes = limit_bytes.min(MAX_TRANSIT_BYTES);
        match size {
            Size::Small => transit_bytes < max_transit_bytes + SMALL_HEADROOM_BYTES,
            Size::Large => {
                let all_bytes = transit_bytes + self.memory.used_bytes();
                // An older release may have stored a limit of 0.
                all_bytes == 0 || transit_bytes < max_transit_bytes && all_bytes < limit_bytes
            }
        }
    }

    /// Fixes the result of a read, without waiting for the disk if it is a range. Returns `None`
    /// for a long read, which comes again with its result. Unless it `may_be_long`, it waits first.
    #[inline]
    fn begin(
        &mut self,
        mut request: ReadRequest,
        may_be_long: bool,
        state: &StateMachine,
    ) -> Option<(ReadRequest, Read)> {
        let ReadRequest { request_id, keys, term, deadline, long } = &mut request;
        let (store, header) = (state.store(), state.header(*term));
        let may = deadline.check(self.clock.now()).map_err(|why| read_error(&why));
        let read = match (keys, long) {
            (_, Some(long)) => {
                let may = long.error.clone().map_or(may, Err);
                Read::of(*request_id, long.header, may.and_then(|()| store.conclude(&long.scan)))
            }
            (Keys::Range(query), None) => {
                if request_id.connection != RequestId::GATEWAY {
                    query.is_pinned = self.continuations.pin_of(&query.range).is_some();
                }
                let Query { range, filters, is_pinned, .. } = query;
                match may.and_then(|()| store.begin_read(range, filters, *is_pinned)) {
                    Ok(Begun::Found(found)) => Read::of(*request_id, header, Ok(found)),
                    Err(error) => Read::of(*request_id, header, Err(error)),
                    Ok(Begun::Scan(scan)) => {
                        if may_be_long && self.long.has_room() {
                            let pin = self.pin_for(range, state);
                            self.long.add(request, scan, header, pin);
                        } else {
                            self.waiting[LONG].push_back(request);
                        }
                        return None;
                    }
                }
            }
            (Keys::Transaction(bytes), None) => {
                Read::Done(state.read_transaction(*request_id, bytes, *term, may))
            }
        };
        Some((request, read))
    }

    /// Returns a pin for the revision of a range that can be read now.
    fn pin_for(&self, range: &Range, state: &StateMachine) -> Arc<Pin> {
        // A new pin would not cover a revision that is compacted by now.
        self.continuations.pin_of(range).unwrap_or_else(|| Arc::new(state.store().pins().pin()))
    }

    fn finish(
        &mut self,
        request: &ReadRequest,
        read: Read,
        state: &StateMachine,
        batch: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        // The gateway holds its pins by itself.
        if let (Keys::Range(query), Read::Pending(read)) = (&request.keys, &read)
            && (query.is_pinned || read.next_key().is_some())
            && request.request_id.connection != RequestId::GATEWAY
        {
            self.pin_next_page(&query.range, read, request.long.as_deref(), state);
        }
        let reply = match read {
            Read::Done(reply) => reply,
            Read::Pending(read) if read.is_complete() => read.answer(Ok(()))?,
            Read::Pending(read) => {
                // A large read goes alone, so that no small one waits for it in a batch.
                let is_large = matches!(Size::of(read.size_bytes()), Size::Large);
                if is_large {
                    self.send_unread();
                }
                self.unread_bytes += read.size_bytes();
                self.unread.push(QueuedRead { read, deadline: request.deadline });
                if is_large || self.unread.len() >= READS_TOGETHER {
                    self.send_unread();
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
        let Some(next_key) = read.next_key() else { return };
        let pin = long.map_or_else(|| self.pin_for(range, state), |long| Arc::clone(&long.pin));
        let mut rest = Range::new(next_key.to_vec(), range.range_end.clone());
        rest.options.revision = range.options.revision.or(Some(read.header.revision));
        let is_at_limit = range.options.limit.is_some_and(|limit| limit as usize == read.pairs());
        let ended_by = if is_at_limit { EndedBy::Client } else { EndedBy::Node };
        self.continuations.expect(&rest, pin, ended_by, now);
    }

    fn send_unread(&mut self) {
        if !self.unread.is_empty() {
            self.readers.submit(std::mem::take(&mut self.unread));
            self.unread_bytes = 0;
        }
    }

    fn reject_waiting(&mut self, error: &RpcError, rejects: impl Fn(&ReadRequest) -> bool) {
        let mut batch = Vec::new();
        for waiting in &mut self.waiting {
            waiting.retain(|request| {
                let is_rejected = rejects(request);
                if is_rejected {
                    let result = Err(error.clone());
                    batch.push(Reply { request_id: request.request_id, result });
                }
                !is_rejected
            });
        }
        self.replies.send(batch);
    }
}

impl ReadRequest {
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

impl Size {
    fn of(bytes: usize) -> Self {
        if bytes <= SMALL_RESPONSE_BYTES { Self::Small } else { Self::Large }
    }
}
