//! [`Memory`]: the bytes that open streams and their unsent responses hold.
//!
//! The content of requests counts towards the node's `RequestMemory` instead.
//!
//! This count is also separate from the node's memory for responses. HTTP/2 can only reset a
//! stream, and must not do so because another client's list is large.
//!
//! # Kept responses
//!
//! A client cannot repeat a write whose response it has lost. So the response to a call is
//! *kept*, even if its connection is beyond its share. That content is the connection's *excess*.
//! It is not in this count, or it would make the calls of other clients fail. Three rules bound it:
//!
//! * The heap has [promised](Promise) the stream a narrow buffer, and the service passes on more
//!   at a time only while the heap has memory to spare.
//! * A connection beyond its share gets one call at a time, and two streams of renewals.
//! * A client that does not read its excess loses it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use kv_node::buffers::{Buffers, NARROW_BUFFER_BYTES};
use kv_node::heap_limit::Promise;
use kv_node::request_memory::{Login, RequestMemory};

/// All connections together may exceed the limit by this much, each with a quarter of what is left.
/// So the first may hold a thousand streams, and there is always some left for the next one.
const EXCESS_BYTES: usize = 16 << 20;

/// A connection may hold this much whatever the others do: enough for a few calls.
const OWN_BYTES: usize = 32 << 10;

/// It may have this many waits, and as many streams of renewals, unless the heap is overrun.
/// Go's `KeepAliveOnce` opens a second stream of renewals, and retries that without a pause.
const OWN_LONG_STREAMS: usize = 2;

/// What it may hold before any request with a login: enough for a few logins and probes.
const OWN_BYTES_WITHOUT_LOGIN: usize = 64 << 10;

/// What a stream is for, which decides when it is admitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamKind {
    /// A short call, whose response is kept for a client that reads. While the heap may run short,
    /// its stream must hold at most a narrow buffer.
    Call,
    /// A wait for events or for a lock, which can last for hours.
    Wait,
    /// The renewals of leases, which last as long. A connection's waits must not keep them out.
    Renewals,
    /// A request that ends by itself, and that its client can repeat.
    #[default]
    Other,
}

/// A limit that a request exceeds, with its value.
#[derive(Clone, Copy, Debug)]
pub enum Exceeded {
    Streams(usize),
    MemoryBytes(usize),
    /// The memory for waits or for renewals.
    LongStreams,
    HeadBytes(u32),
}

/// Counts the bytes of one connection, and those of all connections together. Connections without a
/// login have a separate sum, so they cannot make the requests of the others fail.
#[derive(Debug)]
pub struct Memory {
    own_bytes: usize,
    promised: Promise,
    /// The number of streams of each [`StreamKind`].
    open_streams: [usize; 4],
    login: Login,
    sums: Arc<Sums>,
    requests: RequestMemory,
    pub buffers: Buffers,
    pub written: WrittenBytes,
}

/// Counts the bytes that the socket of a connection has taken. Clones share the count.
///
/// It tells whether a response waits for a slow client, or merely behind other streams.
#[derive(Clone, Debug, Default)]
pub struct WrittenBytes(Arc<AtomicU64>);

impl WrittenBytes {
    pub fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
struct Sums {
    with_login: AtomicUsize,
    without_login: AtomicUsize,
    waits: AtomicUsize,
    renewals: AtomicUsize,
}

impl Sums {
    /// Returns the bytes of all streams of this kind, if it is a long one.
    fn of_long_streams(&self, kind: StreamKind) -> Option<&AtomicUsize> {
        match kind {
            StreamKind::Wait => Some(&self.waits),
            StreamKind::Renewals => Some(&self.renewals),
            StreamKind::Call | StreamKind::Other => None,
        }
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(RequestMemory::default())
    }
}

impl Memory {
    pub fn new(requests: RequestMemory) -> Self {
        Self {
            own_bytes: 0,
            promised: requests.heap().promise(),
            open_streams: [0; 4],
            login: Login::Valid,
            sums: Arc::default(),
            requests,
            buffers: Buffers::Wide,
            written: WrittenBytes::default(),
        }
    }

    #[must_use]
    pub fn for_connection(&self) -> Self {
        Self { sums: Arc::clone(&self.sums), ..Self::new(self.requests.clone()) }
    }

    /// Returns the budget for the content of requests.
    pub(crate) fn requests(&self) -> &RequestMemory {
        &self.requests
    }

    pub(crate) fn login(&self) -> Login {
        self.login
    }

    pub fn set_login(&mut self, login: Login) {
        if login != self.login {
            self.sum().fetch_sub(self.own_bytes, Ordering::Relaxed);
            self.login = login;
            self.sum().fetch_add(self.own_bytes, Ordering::Relaxed);
        }
    }

    /// Returns true if this connection must not take more. A client that hoards memory does not
    /// make the requests of modest ones fail.
    pub(crate) fn is_exhausted(&self, max_bytes: usize) -> bool {
        // Most connections end here, and need not look at the heap.
        if self.own_bytes <= OWN_BYTES {
            return false;
        }

        // Until the node is short of memory, small responses do not wait, and need all the budget.
        let heap = self.requests.heap();
        let share = |bytes| if heap.is_short() { heap.share_until_rejection(bytes) } else { bytes };

        let max_bytes = share(max_bytes);
        let (own_bytes, max_bytes) = match self.login {
            Login::Valid => {
                let left_bytes =
                    max_bytes.saturating_add(share(EXCESS_BYTES)).saturating_sub(self.all_bytes());
                (OWN_BYTES.max(left_bytes / 4), max_bytes)
            }
            Login::Missing => (OWN_BYTES_WITHOUT_LOGIN, max_bytes / 4),
        };
        self.own_bytes > own_bytes && self.all_bytes() > max_bytes
    }

    /// Returns the limit that another stream of this kind would exceed, if there is one.
    pub(crate) fn exceeded_by(&self, kind: StreamKind, max_bytes: usize) -> Option<Exceeded> {
        // These may release or keep the lock for which the connection's other streams wait.
        let open = self.open_streams[kind as usize];
        let is_vital = match kind {
            StreamKind::Call => open == 0,
            StreamKind::Renewals => open < OWN_LONG_STREAMS,
            StreamKind::Wait | StreamKind::Other => false,
        };
        let is_exceeded =
            !is_vital && self.is_exhausted(max_bytes) || self.is_crowded(kind, max_bytes);

        is_exceeded.then_some(match kind {
            StreamKind::Call | StreamKind::Other => Exceeded::MemoryBytes(max_bytes),
            StreamKind::Wait | StreamKind::Renewals => Exceeded::LongStreams,
        })
    }

    /// Returns true if the node has too little memory for another stream of this kind.
    ///
    /// Thousands of modest connections can fill the heap together, so further streams leave memory
    /// for the first ones of all connections. Each kind may take the shrunk budget before that
    /// applies, so idle watches do not limit the calls or renewals of another client.
    fn is_crowded(&self, kind: StreamKind, max_bytes: usize) -> bool {
        let heap = self.requests.heap();
        let open = self.open_streams[kind as usize];

        let lacks_memory = match kind {
            StreamKind::Call => open > 0 && !heap.can_hold(NARROW_BUFFER_BYTES as u64),
            StreamKind::Wait | StreamKind::Renewals if open < OWN_LONG_STREAMS => heap.is_overrun(),
            StreamKind::Wait => heap.may_run_short(),
            // Later than waits, because all clients of a proxy renew through one connection.
            StreamKind::Renewals => heap.is_short(),
            StreamKind::Other => false,
        };

        let held_bytes = || {
            let sum = self.sums.of_long_streams(kind);
            sum.map_or_else(|| heap.promised_bytes(), |sum| sum.load(Ordering::Relaxed))
        };
        lacks_memory && held_bytes() > heap.share_until_rejection(max_bytes)
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.own_bytes += bytes;
        self.sum().fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn remove(&mut self, bytes: usize) {
        self.own_bytes -= bytes;
        self.sum().fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Counts a new stream towards its kind. The caller [adds](Self::add) its `head_bytes` too.
    pub(crate) fn add_stream(&mut self, kind: StreamKind, head_bytes: usize) {
        self.open_streams[kind as usize] += 1;

        if kind == StreamKind::Call {
            self.promised.add(NARROW_BUFFER_BYTES);
        } else if let Some(sum) = self.sums.of_long_streams(kind) {
            sum.fetch_add(head_bytes, Ordering::Relaxed);
        }
    }

    pub(crate) fn remove_stream(&mut self, kind: StreamKind, head_bytes: usize) {
        self.open_streams[kind as usize] -= 1;

        if kind == StreamKind::Call {
            self.promised.remove(NARROW_BUFFER_BYTES);
        } else if let Some(sum) = self.sums.of_long_streams(kind) {
            sum.fetch_sub(head_bytes, Ordering::Relaxed);
        }
    }

    pub(crate) fn all_bytes(&self) -> usize {
        self.sum().load(Ordering::Relaxed)
    }

    fn sum(&self) -> &AtomicUsize {
        match self.login {
            Login::Valid => &self.sums.with_login,
            Login::Missing => &self.sums.without_login,
        }
    }
}
