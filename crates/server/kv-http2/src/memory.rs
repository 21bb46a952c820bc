//! [`Memory`]: the bytes that open streams and their unsent responses hold.
//!
//! The content of requests counts towards the node's `RequestMemory` instead.
//!
//! This count is also separate from the node's memory for responses. HTTP/2 can only reset a
//! stream, and must not do so because another client's list is large.
//!
//! # Kept responses
//!
//! A client cannot repeat a write whose response it has lost. So the service may have a response
//! *kept*, even if its connection is beyond its share. That content is the connection's *excess*.
//! It is not in this count, or it would make the calls of other clients fail. Three rules bound it:
//!
//! * The heap has [promised](Promise) the stream a narrow buffer, and the service passes on more
//!   at a time only while the heap has memory to spare.
//! * A connection beyond its share gets no further streams.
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

/// The streams that it may open while the heap may run short: enough to renew a lease, and to wait
/// for a lock or for events.
const OWN_STREAMS: usize = 2;

/// What it may hold before any request with a login: enough for a few logins and probes.
const OWN_BYTES_WITHOUT_LOGIN: usize = 64 << 10;

/// Counts the bytes of one connection, and those of all connections together. Connections without a
/// login have a separate sum, so they cannot make the requests of the others fail.
#[derive(Debug)]
pub struct Memory {
    own_bytes: usize,
    promised: Promise,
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

    /// Returns whether this connection may have another kept response. It always gets one at a
    /// time, because that may be the call that releases a lock for which its other streams wait.
    pub(crate) fn admits_kept_response(&self, max_bytes: usize) -> bool {
        if self.kept_responses() == 0 {
            return true;
        }

        // Thousands of modest connections can fill the heap together.
        let is_overcommitted = self.requests.heap().is_full() && self.is_used_up(max_bytes);
        !is_overcommitted && !self.is_exhausted(max_bytes)
    }

    /// Returns whether a connection with this many streams may open one without a kept response.
    ///
    /// Such a stream can stay for hours. So they stop long before the heap is full, which leaves
    /// memory for the first ones of all other connections.
    pub(crate) fn admits_other_stream(&self, streams: usize, max_bytes: usize) -> bool {
        let is_overcommitted = streams - self.kept_responses() >= OWN_STREAMS
            && self.requests.heap().may_run_short()
            && self.is_used_up(max_bytes);
        !is_overcommitted && !self.is_exhausted(max_bytes)
    }

    /// Returns whether all connections together hold more than the heap can spare for them.
    fn is_used_up(&self, max_bytes: usize) -> bool {
        self.all_bytes() > self.requests.heap().share_until_rejection(max_bytes)
    }

    fn kept_responses(&self) -> usize {
        self.promised.bytes() / NARROW_BUFFER_BYTES
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.own_bytes += bytes;
        self.sum().fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn remove(&mut self, bytes: usize) {
        self.own_bytes -= bytes;
        self.sum().fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_kept_response(&mut self) {
        self.promised.add(NARROW_BUFFER_BYTES);
    }

    pub(crate) fn remove_kept_response(&mut self) {
        self.promised.remove(NARROW_BUFFER_BYTES);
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
