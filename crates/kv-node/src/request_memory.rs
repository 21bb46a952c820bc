//! [`RequestMemory`]: one budget, `max-request-memory`, for the requests of all client protocols.
//!
//! A request holds a [`Reservation`], which grows with the bytes that have arrived. An announced
//! length costs nothing.
//!
//! # Rules
//!
//! 1. The first [`SMALL_REQUEST_BYTES`] of a request are free. So renewals, logins and probes are
//!    never rejected. The limits on connections and streams bound their number.
//! 2. Callers without a login have a small pool of their own, and cannot affect the other pool.
//! 3. The more a connection holds, the earlier its requests are rejected.
//! 4. In each pool, one request at a time may exceed the budget. Without that *overdraft*,
//!    concurrent uploads could all fail, and a request above a low budget would never succeed.
//! 5. An upload that has stalled loses its memory when another request is rejected.
//! 6. Only a request that has not reached the node is rejected, so a retry is safe.
//!
//! Raft messages and the requests that members forward are not counted. A response counts towards
//! the [`ResponseMemory`](crate::memory::ResponseMemory) once it is built.
//!
//! A request that does not fit is rejected as busy, so that its client retries, and only the node's
//! log names the setting. Waiting could deadlock, because incomplete uploads can hold the whole
//! budget, and an HTTP/2 client may send a whole window without asking. Reserving the announced
//! length would let a few bytes block everyone. The budget is shared by connection, so a user with
//! many connections can make the large requests of other users fail.
//!
//! A response that is built as a whole is limited by the node's free memory. This budget would
//! reject responses that fit the node, and that etcd returns.
//!
//! # Shares of the budget
//!
//! - A connection that holds up to 256 KiB may use the whole budget. One that holds up to 4 MiB is
//!   rejected from 7/8 of the budget on, and any other from 3/4 on.
//! - From half of the budget on, a native connection has only one large request in flight.
//! - The pool of callers without a login has 1/8 of the budget. Their writes, and their calls that
//!   are not small, are denied before they are decoded.
//! - Decoded transactions of etcd's API with more than 32 steps take up to 1/8 of the budget.
//!   Further ones wait.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use kv_proto::{ClusterSettings, Setting};

use crate::settings::SettingsInForce;

/// A request of up to this size needs no budget, and is decoded even without a login.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;

/// How often a protocol passes its incomplete requests to [`Reservation::is_stalled`].
pub const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The minimum progress of an upload between two checks.
const PROGRESS_BYTES: u64 = 16 << 10;

/// A connection that holds no more than this may use the whole budget.
const LIGHT_CONNECTION_BYTES: usize = 256 << 10;

/// A connection that holds more than this has several large requests in flight.
const HEAVY_CONNECTION_BYTES: usize = 4 << 20;

/// The memory of a node without keys, caches and clients, roughly.
const IDLE_NODE_BYTES: u64 = 32 << 20;

/// The minimum of [`RequestMemory::free_bytes`]: enough for a response with the largest value.
const MIN_FREE_BYTES: u64 = 48 << 20;

/// Whether a caller may make requests at all. Without authentication, every caller may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    Valid,
    Missing,
}

/// The budget cannot cover a request now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exhausted;

/// The budget of one node. Clones share it, on any thread.
#[derive(Clone, Debug)]
pub struct RequestMemory(Arc<Budget>);

#[derive(Debug)]
struct Budget {
    settings: SettingsInForce,
    with_login: Pool,
    without_login: Pool,
    state_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct Pool {
    /// The bytes of all reservations, except the one that has the overdraft.
    used_bytes: AtomicUsize,
    is_overdrawn: AtomicBool,
    rejections: AtomicU64,
}

/// The memory of one request. It returns to the budget when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    memory: RequestMemory,
    login: Login,
    /// This request's part of the pool's `used_bytes`.
    counted_bytes: usize,
    has_overdraft: bool,
    last_check: Option<StallCheck>,
}

#[derive(Clone, Copy, Debug)]
struct StallCheck {
    received_bytes: u64,
    rejections: u64,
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
        Self(Arc::new(Budget {
            settings,
            with_login: Pool::default(),
            without_login: Pool::default(),
            state_bytes: AtomicU64::new(0),
        }))
    }

    /// Returns an empty reservation.
    pub fn reserve(&self, login: Login) -> Reservation {
        let memory = self.clone();
        Reservation { memory, login, counted_bytes: 0, has_overdraft: false, last_check: None }
    }

    /// Counts a request that the node has admitted, whatever the budget is.
    pub fn charge(&self, login: Login, bytes: usize) -> Reservation {
        let mut reservation = self.reserve(login);
        reservation.counted_bytes = bytes;
        reservation.pool().used_bytes.fetch_add(bytes, Relaxed);
        reservation
    }

    /// Returns whether half of the budget is used. A protocol that can make its client wait does so
    /// from here on, and leaves the rest to requests that could only be rejected.
    pub fn is_scarce(&self) -> bool {
        self.0.with_login.used_bytes.load(Relaxed) > self.limit_bytes() / 2
    }

    /// Returns the part of the budget for the decoded forms of requests that can wait for it.
    pub fn decoding_bytes(&self) -> usize {
        (self.limit_bytes() / 8).max(SMALL_REQUEST_BYTES)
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
        ];
        used.into_iter().fold(node_bytes, u64::saturating_sub).max(MIN_FREE_BYTES)
    }

    /// Returns what callers with a login have taken of the budget.
    pub fn used_bytes(&self) -> u64 {
        self.0.with_login.used_bytes.load(Relaxed) as u64
    }

    pub(crate) fn set_state_bytes(&self, bytes: u64) {
        self.0.state_bytes.store(bytes, Relaxed);
    }

    fn limit_bytes(&self) -> usize {
        usize::try_from(self.0.settings.get(Setting::MaxRequestMemory)).unwrap_or(usize::MAX)
    }
}

impl Reservation {
    pub fn login(&self) -> Login {
        self.login
    }

    /// Returns whether the request takes nothing from the budget.
    pub fn is_empty(&self) -> bool {
        self.counted_bytes == 0 && !self.has_overdraft
    }

    /// Sets the size of a connection's only request. After an error, the size is unchanged.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.resize_among(bytes, bytes)
    }

    /// As [`resize`](Self::resize), on a connection whose requests hold `connection_bytes` in all.
    pub fn resize_among(&mut self, bytes: usize, connection_bytes: usize) -> Result<(), Exhausted> {
        let wanted_bytes = bytes.saturating_sub(SMALL_REQUEST_BYTES);
        if wanted_bytes == self.counted_bytes && !self.has_overdraft {
            return Ok(());
        }

        let pool = self.pool();
        let ceiling_bytes = self.ceiling_bytes(connection_bytes);
        let counted = pool.used_bytes.fetch_update(Relaxed, Relaxed, |before| {
            let after = before - self.counted_bytes + wanted_bytes;
            (after <= before || after <= ceiling_bytes).then_some(after)
        });
        if counted.is_err() {
            return self.take_overdraft();
        }

        if self.has_overdraft {
            pool.is_overdrawn.store(false, Relaxed);
        }
        self.has_overdraft = false;
        self.counted_bytes = wanted_bytes;
        Ok(())
    }

    /// Returns whether an incomplete request must give up its memory: since the last check, it has
    /// received almost nothing, and another request was rejected. `received_bytes` is a total.
    pub fn is_stalled(&mut self, received_bytes: u64) -> bool {
        let rejections = self.pool().rejections.load(Relaxed);
        let now = (!self.is_empty()).then_some(StallCheck { received_bytes, rejections });
        let before = std::mem::replace(&mut self.last_check, now);

        before.zip(now).is_some_and(|(before, now)| {
            let is_slow = now.received_bytes < before.received_bytes + PROGRESS_BYTES;
            is_slow && now.rejections > before.rejections
        })
    }

    /// Returns how full the pool may be after this request has grown.
    fn ceiling_bytes(&self, connection_bytes: usize) -> usize {
        let eighths = match self.login {
            Login::Missing => 1,
            Login::Valid if connection_bytes <= LIGHT_CONNECTION_BYTES => 8,
            Login::Valid if connection_bytes <= HEAVY_CONNECTION_BYTES => 7,
            Login::Valid => 6,
        };
        self.memory.limit_bytes() / 8 * eighths
    }

    fn take_overdraft(&mut self) -> Result<(), Exhausted> {
        let pool = self.pool();
        if !self.has_overdraft && pool.is_overdrawn.swap(true, Relaxed) {
            pool.rejections.fetch_add(1, Relaxed);
            return Err(Exhausted);
        }

        // The request leaves the pool, so that it cannot take what light connections rely on.
        pool.used_bytes.fetch_sub(self.counted_bytes, Relaxed);
        self.counted_bytes = 0;
        self.has_overdraft = true;
        Ok(())
    }

    fn pool(&self) -> &Pool {
        match self.login {
            Login::Valid => &self.memory.0.with_login,
            Login::Missing => &self.memory.0.without_login,
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // Shrinking cannot fail.
        let _ = self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::NodeMemory;

    const MIB: usize = 1 << 20;

    fn memory_of_8_mib() -> RequestMemory {
        let settings = [(Setting::MaxRequestMemory, 8 << 20), (Setting::CacheSize, 8 << 20)];
        let memory = NodeMemory { bytes: Some(512 << 20), ..NodeMemory::default() };
        RequestMemory::new(SettingsInForce::with_memory(&settings.into_iter().collect(), memory))
    }

    /// Returns as many requests of this size as the budget admits.
    fn fill(memory: &RequestMemory, login: Login, bytes: usize, among: usize) -> Vec<Reservation> {
        let next = || {
            let mut request = memory.reserve(login);
            request.resize_among(SMALL_REQUEST_BYTES + bytes, among).ok().map(|()| request)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn each_kind_of_caller_leaves_memory_for_the_more_modest_ones() {
        let memory = memory_of_8_mib();
        for _ in 0..2 {
            let anonymous = fill(&memory, Login::Missing, MIB, MIB);
            let heavy = fill(&memory, Login::Valid, MIB, 5 * MIB);
            let single = fill(&memory, Login::Valid, MIB, MIB);
            let light = fill(&memory, Login::Valid, MIB / 8, MIB / 8);

            // The first two counts include the overdraft.
            assert_eq!([anonymous.len(), heavy.len(), single.len(), light.len()], [2, 7, 1, 8]);
            for login in [Login::Valid, Login::Missing] {
                assert_eq!(memory.reserve(login).resize(SMALL_REQUEST_BYTES), Ok(()));
                assert_eq!(memory.reserve(login).resize(SMALL_REQUEST_BYTES + 1), Err(Exhausted));
            }
        }
    }

    #[test]
    fn one_of_many_uploads_finishes_even_above_the_budget() {
        let memory = memory_of_8_mib();
        let mut uploads: Vec<_> = (0..20).map(|_| memory.reserve(Login::Valid)).collect();
        for bytes in (0..=16 * MIB).step_by(MIB / 16) {
            uploads.retain_mut(|upload| upload.resize(bytes).is_ok());
        }
        assert_eq!(uploads.len(), 1);
    }

    #[test]
    fn an_upload_has_stalled_only_without_progress_and_after_a_rejection_in_its_pool() {
        let memory = memory_of_8_mib();
        let mut upload = memory.reserve(Login::Valid);
        upload.resize(MIB).unwrap();
        assert!(!upload.is_stalled(0));

        fill(&memory, Login::Missing, MIB, MIB);
        assert!(!upload.is_stalled(0));
        fill(&memory, Login::Valid, MIB, MIB);
        assert!(!upload.is_stalled(PROGRESS_BYTES));
        fill(&memory, Login::Valid, MIB, MIB);
        assert!(upload.is_stalled(PROGRESS_BYTES + 1));
    }

    #[test]
    fn a_response_may_take_what_the_state_and_the_requests_leave_free() {
        let memory = memory_of_8_mib();
        memory.set_state_bytes(70 << 20);
        let _request = memory.charge(Login::Valid, 2 * MIB);
        assert_eq!(memory.free_bytes(), 400 << 20);
    }
}
