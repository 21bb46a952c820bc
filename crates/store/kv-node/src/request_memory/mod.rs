//! [`RequestMemory`]: one budget, `max-request-memory`, for the requests of all client protocols.
//!
//! A request holds a [`Reservation`] until it has its response. A request that lacks memory waits,
//! and its protocol applies backpressure to the client meanwhile.
//!
//! # Rules
//!
//! 1. A request of up to [`SMALL_REQUEST_BYTES`] is free. So renewals, logins and probes never
//!    wait. The limits on connections and streams bound their number.
//! 2. While less than half of the budget is used, an upload reserves a small multiple of what has
//!    arrived. So a slow or stalled upload holds little, whatever length it has announced. Beyond
//!    that half, an upload asks for its whole length. So the uploads that wait hold at most half of
//!    the budget, and the rest lets them finish.
//! 3. Requests wait in order of arrival, in three queues. The more a connection holds, the less of
//!    the budget its requests may use.
//! 4. One request at a time may exceed the budget, and that *overdraft* goes to the request that
//!    has waited longest. Its holder never waits. So a heavy connection gets its turn, a request
//!    above a low budget succeeds, and requests of unknown size cannot wait for each other in a
//!    circle.
//! 5. An upload that has stalled loses its memory while another request needs it.
//! 6. A request is rejected if its [wait](max_wait) ends. It has not reached the node then, so a
//!    retry is safe.
//! 7. Callers without a login have a small pool of their own, and cannot affect the other pool.
//!    They never wait: their large requests will be denied, and a client whose token has expired
//!    must learn that in time.
//!
//! # Shares of the budget
//!
//! The budget and all its shares shrink as the heap nears its [limit](HeapLimit).
//!
//! - A connection that holds up to 256 KiB may use the whole budget. One that holds up to 4 MiB
//!   waits from 7/8 of the budget on, and any other from 3/4 on.
//! - The pool of callers without a login has 1/8 of the budget.
//! - The [windows](Window) of HTTP/2 connections take up to 1/4 of the budget.
//! - Decoded transactions of etcd's API with more than 32 steps take up to 1/8 of the budget.
//!   Further ones wait.
//! - Waiting uploads that block a proxy are received into an [`Overflow`] of the budget's size.
//!
//! # What the budget does not do
//!
//! It does not count Raft messages, or the requests that members forward. It is shared by
//! connection, so a user with many connections can delay the large requests of other users.
//!
//! A response counts towards the [`ResponseMemory`](crate::memory::ResponseMemory) once it is
//! built. One that is built as a whole is limited by the node's free memory: this budget would
//! reject responses that fit the node, and that etcd returns.

mod overflow;
mod pool;
mod reservation;
#[cfg(test)]
mod tests;
mod window;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use kv_proto::{ClusterSettings, Setting};

pub use self::overflow::Overflow;
use self::pool::Pool;
pub use self::reservation::Reservation;
pub use self::window::Window;
use crate::heap_limit::HeapLimit;
use crate::settings::SettingsInForce;

/// A request of up to this size needs no budget, and is decoded even without a login.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;

/// An incomplete request reserves nothing until its connection has sent at least this much.
pub const UNRESERVED_UPLOAD_BYTES: usize = 32 << 10;

/// How often a protocol passes its incomplete requests to [`Reservation::is_stalled`].
pub const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The maximum time that a rejection is given to reach its client before the deadline.
const MAX_REJECTION_TIME: Duration = Duration::from_millis(100);

/// The memory of a node without keys, caches and clients, roughly.
const IDLE_NODE_BYTES: u64 = 32 << 20;

/// The minimum of [`RequestMemory::free_bytes`]: enough for a response with the largest value.
const MIN_FREE_BYTES: u64 = 48 << 20;

/// Whether a caller may make requests at all. Without authentication, every caller may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Login {
    Valid,
    #[default]
    Missing,
}

/// A request gets no memory, and must be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exhausted;

/// The budget of one node. Clones share it, on any thread.
#[derive(Clone, Debug)]
pub struct RequestMemory(Arc<Budget>);

#[derive(Debug)]
struct Budget {
    settings: SettingsInForce,
    heap: HeapLimit,
    with_login: Mutex<Pool>,
    without_login: Mutex<Pool>,
    overflow_bytes: AtomicUsize,
    state_bytes: AtomicU64,
}

/// Returns how long a request with this timeout waits for memory. The wait ends just before the
/// deadline, because only a rejection tells the client that the request was not executed.
pub fn max_wait(timeout: Duration) -> Duration {
    timeout.saturating_sub((timeout / 16).min(MAX_REJECTION_TIME))
}

impl Login {
    /// Interprets the result of a check that any user passes.
    pub fn of<E>(check: &Result<(), E>) -> Self {
        if check.is_ok() { Self::Valid } else { Self::Missing }
    }
}

impl Default for RequestMemory {
    fn default() -> Self {
        Self::new(SettingsInForce::new(&ClusterSettings::default()))
    }
}

impl RequestMemory {
    pub fn new(settings: SettingsInForce) -> Self {
        Self::within(HeapLimit::default(), settings)
    }

    /// Returns a budget that shares `heap` with others. It tells them the memory of the node.
    pub(crate) fn within(heap: HeapLimit, settings: SettingsInForce) -> Self {
        heap.follow(settings.memory_bytes());
        Self(Arc::new(Budget {
            settings,
            heap,
            with_login: Mutex::default(),
            without_login: Mutex::default(),
            overflow_bytes: AtomicUsize::new(0),
            state_bytes: AtomicU64::new(0),
        }))
    }

    /// Returns an empty reservation.
    pub fn reserve(&self, login: Login) -> Reservation {
        Reservation::new(self.clone(), login)
    }

    /// Counts memory that has another bound, whatever the budget is.
    pub fn charge(&self, bytes: usize) -> Reservation {
        let mut reservation = self.reserve(Login::Valid);
        reservation.force(bytes);
        reservation
    }

    /// Returns an empty window.
    pub fn window(&self) -> Window {
        Window::new(self.clone())
    }

    /// Returns an empty overflow.
    pub fn overflow(&self) -> Overflow {
        Overflow::new(self.clone())
    }

    /// Returns the part of the budget for the decoded forms of requests.
    pub fn decoding_bytes(&self) -> usize {
        (self.limit_bytes(Login::Valid) / 8).max(SMALL_REQUEST_BYTES)
    }

    /// Returns the node's memory that the state, the caches and the requests leave free. A response
    /// that must be built as a whole may take all of it, because only one is built at a time.
    pub fn free_bytes(&self) -> u64 {
        let Some(node_bytes) = self.0.settings.memory_bytes() else { return u64::MAX };

        let used = [
            IDLE_NODE_BYTES,
            self.0.state_bytes.load(Relaxed),
            self.0.settings.get(Setting::CacheSize),
            self.used_bytes(),
            self.0.overflow_bytes.load(Relaxed) as u64,
        ];
        used.into_iter().fold(node_bytes, u64::saturating_sub).max(MIN_FREE_BYTES)
    }

    /// Returns the limit that all budgets of the node share.
    pub fn heap(&self) -> &HeapLimit {
        &self.0.heap
    }

    /// Returns what callers with a login have taken of the budget.
    pub fn used_bytes(&self) -> u64 {
        self.pool(Login::Valid).used_bytes as u64
    }

    /// Returns the number of requests that wait for memory.
    pub fn waiting_requests(&self) -> u64 {
        self.pool(Login::Valid).waiting_requests() as u64
    }

    /// Serves the waiting requests that fit the budget, which may have been raised.
    pub(crate) fn follow_settings(&self) {
        self.0.heap.follow(self.0.settings.memory_bytes());
        self.update(Login::Valid, |_, _| ());
    }

    pub(crate) fn set_state_bytes(&self, bytes: u64) {
        self.0.state_bytes.store(bytes, Relaxed);
    }

    /// Changes a pool, given its limit, and then serves the requests that fit it now.
    fn update<T>(&self, login: Login, change: impl FnOnce(&mut Pool, usize) -> T) -> T {
        let limit_bytes = self.limit_bytes(login);
        let mut pool = self.pool(login);
        let result = change(&mut pool, limit_bytes);
        let served = pool.serve_waiting(limit_bytes);

        // A waker runs foreign code, which must not find the pool locked.
        drop(pool);
        served.into_iter().for_each(Waker::wake);
        result
    }

    fn pool(&self, login: Login) -> MutexGuard<'_, Pool> {
        let pool = match login {
            Login::Valid => &self.0.with_login,
            Login::Missing => &self.0.without_login,
        };
        pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn limit_bytes(&self, login: Login) -> usize {
        let budget_bytes = self.setting_bytes();
        match login {
            Login::Valid => self.0.heap.share_until_wait(budget_bytes),
            Login::Missing => self.0.heap.share_until_rejection(budget_bytes) / 8,
        }
    }

    fn setting_bytes(&self) -> usize {
        usize::try_from(self.0.settings.get(Setting::MaxRequestMemory)).unwrap_or(usize::MAX)
    }
}
