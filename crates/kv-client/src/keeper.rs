//! [`Keeper`]: the thread that renews the leases of a client.
//!
//! 1. A holder must know that its lease may have ended *before* another one can act on it. So the
//!    holder counts from the moment when it sent the last renewal that succeeded, and only nine
//!    tenths of the time to live: the clocks of two machines may differ by a few percent.
//! 2. One thread renews all leases of a client, and many in one request.
//! 3. A lease that the server no longer knows has ended for good.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use kv_proto::lease::MAX_RENEWALS;
use kv_proto::{LeaseCommand, LeaseId, LeaseReply};
use log::warn;

use crate::clock::since_boot;
use crate::config::Options;
use crate::error::Error;
use crate::pool::Pool;

/// A lease is renewed after a third of its time to live: two renewals may fail before it ends.
const RENEWALS_PER_LIFE: u32 = 3;

/// After a failed renewal, the next attempt comes after this part of the time to live.
const ATTEMPTS_PER_LIFE: u32 = 20;

/// A waiting thread looks at the clock at least this often, because waiting does not count the time
/// in which the machine slept.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// The part of a lease that the renewing thread knows.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    pub(crate) times: Mutex<Times>,
    pub(crate) changed: Condvar,
}

/// All times are those of [`since_boot`].
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct Times {
    /// Until then the lease certainly lives.
    safe_until: Duration,
    pub(crate) renew_at: Duration,
    /// The holder must not rely on the lease, and does not renew it.
    pub(crate) has_ended: bool,
    /// The lease ends as soon as its holder is told that it may have expired.
    pub(crate) is_expiry_final: bool,
    /// The latest renewal has failed.
    is_failing: bool,
    /// The server has confirmed the end.
    pub(crate) is_gone: bool,
}

impl Times {
    fn remaining(&self) -> Duration {
        if self.has_ended { Duration::ZERO } else { self.safe_until.saturating_sub(since_boot()) }
    }

    /// As [`remaining`](Self::remaining), for the holder, who may act on the result.
    pub(crate) fn report_remaining(&mut self) -> Duration {
        let remaining = self.remaining();
        self.has_ended |= self.is_expiry_final && remaining.is_zero();
        remaining
    }
}

impl State {
    pub(crate) fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a renewal which was sent at this time has succeeded.
    pub(crate) fn confirm(&self, sent: Duration) {
        let mut times = self.times();
        times.safe_until = sent + self.ttl / 10 * 9;
        times.renew_at = sent + self.ttl / RENEWALS_PER_LIFE;
    }

    /// Records the end. Returns whether it was known already.
    pub(crate) fn end(&self) -> bool {
        let had_ended = std::mem::replace(&mut self.times().has_ended, true);
        self.changed.notify_all();
        had_ended
    }
}

/// The thread that renews leases. It runs while there are any.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keeper {
    kept: Arc<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    leases: Mutex<KeptLeases>,
    added: Condvar,
}

#[derive(Debug, Default)]
struct KeptLeases {
    states: Vec<Weak<State>>,
    is_running: bool,
}

impl Keeper {
    pub(crate) fn add(&self, pool: &Arc<Pool>, options: Options, state: &Arc<State>) {
        let mut leases = self.kept.leases();
        leases.states.push(Arc::downgrade(state));
        self.kept.added.notify_all();
        if leases.is_running {
            return;
        }
        let (kept, pool) = (Arc::clone(&self.kept), Arc::clone(pool));
        let thread = thread::Builder::new().name("kv-client leases".into());
        match thread.spawn(move || kept.renew_all(&pool, options)) {
            Ok(_) => leases.is_running = true,
            Err(error) => warn!("cannot start the lease renewal thread: {error}"),
        }
    }
}

impl Kept {
    fn leases(&self) -> MutexGuard<'_, KeptLeases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews leases until there are none.
    fn renew_all(&self, pool: &Pool, options: Options) {
        while let Some((due, shortest_ttl)) = self.next_due() {
            for due in due.chunks(MAX_RENEWALS) {
                renew(pool, options, due, shortest_ttl);
            }
        }
    }

    /// Waits until leases have to be renewed, and returns them with the shortest time to live of
    /// all leases. `None` if there are no leases.
    fn next_due(&self) -> Option<(Vec<Arc<State>>, Duration)> {
        let mut leases = self.leases();
        loop {
            leases.states.retain(|state| state.upgrade().is_some_and(|it| !it.times().has_ended));
            let states: Vec<_> = leases.states.iter().filter_map(Weak::upgrade).collect();
            let now = since_boot();
            let Some(next) = states.iter().map(|state| state.times().renew_at).min() else {
                leases.is_running = false;
                return None;
            };
            if next <= now {
                // Leases that are due soon are renewed in the same request.
                let is_due = |state: &Arc<State>| {
                    state.times().renew_at <= now + state.ttl / ATTEMPTS_PER_LIFE
                };
                let shortest_ttl = states.iter().map(|state| state.ttl).min().unwrap_or_default();
                return Some((states.into_iter().filter(is_due).collect(), shortest_ttl));
            }
            // Dropped before the wait: the last one of a lease must not be held here.
            drop(states);
            let waited =
                self.added.wait_timeout(leases, next.saturating_sub(now).min(LONGEST_WAIT));
            leases = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

/// Renews these leases with one request.
pub(crate) fn renew(pool: &Pool, options: Options, due: &[Arc<State>], shortest_ttl: Duration) {
    // A node that hangs must leave time for another attempt, also for leases that are due later.
    let timeout = (shortest_ttl / RENEWALS_PER_LIFE).min(options.timeout);
    let ids: Vec<_> = due.iter().map(|state| state.id).collect();
    let sent = since_boot();
    let answer =
        pool.with(Options { timeout }, |it| it.change_leases(&LeaseCommand::Renew { ids }));
    match answer.map(|answer| answer.reply) {
        Ok(LeaseReply::Renewed { ttl_millis }) if ttl_millis.len() == due.len() => {
            for (state, ttl_millis) in due.iter().zip(ttl_millis) {
                if ttl_millis > 0 {
                    state.confirm(sent);
                    if std::mem::take(&mut state.times().is_failing) {
                        warn!("regained contact with the cluster and renewed lease {}", state.id);
                    }
                    continue;
                }
                state.times().is_gone = true;
                if !state.end() {
                    warn!("lease {} has expired or was revoked; its keys are deleted", state.id);
                }
            }
        }
        failed => {
            let now = since_boot();
            let why = match failed {
                // Its usual advice on retrying a write does not apply to a renewal.
                Err(Error::NoAnswer { address, .. }) => format!("no response from {address}"),
                Err(error) => error.to_string(),
                Ok(_) => "unexpected response".to_owned(),
            };
            for state in due {
                let mut times = state.times();
                times.renew_at = now + state.ttl / ATTEMPTS_PER_LIFE;
                if times.remaining() < state.ttl / 2
                    && !std::mem::replace(&mut times.is_failing, true)
                {
                    drop(times);
                    warn!("lost contact with the cluster, so lease {} may expire: {why}", state.id);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_counts_nine_tenths_of_the_time_to_live_from_the_sending_of_a_renewal() {
        let state = State {
            id: LeaseId::new(7),
            ttl: Duration::from_secs(30),
            times: Mutex::default(),
            changed: Condvar::new(),
        };
        state.confirm(Duration::from_secs(100));
        assert_eq!(state.times().safe_until, Duration::from_secs(127));
    }
}
