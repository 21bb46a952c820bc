//! Leases that are kept alive in the background.
//!
//! 1. A holder must know that its lease may have ended *before* another one can act on it. So the
//!    holder counts from the moment when it sent the last renewal that succeeded, and only nine
//!    tenths of the time to live: the clocks of two machines may differ by a few percent.
//! 2. One thread renews all leases of a [`Kv`], and many in one request.
//! 3. A lease that the server no longer knows has ended for good.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use kv_proto::lease::MAX_RENEWALS;
use kv_proto::{LeaseCommand, LeaseId, LeaseReply};
use log::{debug, warn};

use crate::client::Options;
use crate::clock::since_boot;
use crate::error::Error;
use crate::kv::Kv;

/// A lease is renewed after a third of its time to live: two renewals may fail before it ends.
const RENEWALS_PER_LIFE: u32 = 3;

/// After a failed renewal, the next attempt comes after this part of the time to live.
const ATTEMPTS_PER_LIFE: u32 = 20;

/// A waiting thread looks at the clock at least this often, because waiting does not count the time
/// in which the machine slept.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// Time limit of the request that revokes a dropped lease.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// A lease: keys that are attached to it exist only as long as this program is alive and in contact
/// with the cluster.
///
/// It is renewed in the background. Cloning it is cheap. It is revoked, and its keys are deleted,
/// when [`revoke`](Self::revoke) is called or the last clone is dropped.
///
/// ```
/// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
/// use std::time::Duration;
///
/// # fn main() -> Result<(), kv_client::Error> {
/// # let server = fake::Fake::real_store();
/// # let kv = kv_client::Kv::new([server.address.as_str()])?;
/// let lease = kv.lease(Duration::from_secs(10))?;
/// kv.put_leased("services/web/1", "10.0.0.7:80", &lease)?;
/// while lease.is_alive() {
///     // Serves requests.
/// #   break;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Lease {
    holder: Arc<Holder>,
}

#[derive(Debug)]
struct Holder {
    kv: Kv,
    state: Arc<State>,
}

/// The part of a lease that the renewing thread knows.
#[derive(Debug)]
struct State {
    id: LeaseId,
    ttl: Duration,
    times: Mutex<Times>,
    changed: Condvar,
}

/// All times are those of [`since_boot`].
#[derive(Clone, Copy, Debug, Default)]
struct Times {
    /// Until then the lease certainly lives.
    safe_until: Duration,
    renew_at: Duration,
    /// The holder must not rely on the lease, and does not renew it.
    has_ended: bool,
    /// The server has confirmed the end.
    is_gone: bool,
}

impl Lease {
    pub(crate) fn grant(kv: &Kv, ttl: Duration) -> Result<Self, Error> {
        let ttl_millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let sent = since_boot();
        let answer = kv.change_leases(&LeaseCommand::Grant { id: None, ttl_millis })?;
        let LeaseReply::Granted { id, ttl_millis } = answer.reply else {
            return Err(unexpected(&answer.reply));
        };
        let ttl = Duration::from_millis(ttl_millis);
        let state = State { id, ttl, times: Mutex::default(), changed: Condvar::new() };
        state.confirm(sent);
        let state = Arc::new(state);
        // A grant that had to wait for an election has used up much of the time that is certain.
        if state.times().renew_at <= since_boot() {
            renew(kv, std::slice::from_ref(&state), ttl);
        }
        kv.keeper().add(kv, &state);
        Ok(Self { holder: Arc::new(Holder { kv: kv.clone(), state }) })
    }

    /// Returns the id, to attach keys to the lease.
    pub fn id(&self) -> LeaseId {
        self.holder.state.id
    }

    /// Returns the time to live that the server has granted. It may be longer than requested.
    pub fn ttl(&self) -> Duration {
        self.holder.state.ttl
    }

    /// Returns whether the lease certainly lives at this moment.
    pub fn is_alive(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns how long the lease certainly lives on, even if no renewal succeeds any more.
    pub fn remaining(&self) -> Duration {
        self.holder.state.times().remaining()
    }

    /// Waits until the lease may have ended, at most for `timeout`. Returns whether it may have.
    /// If it may have, stop all work that depends on the lease.
    pub fn wait_for_end(&self, timeout: Duration) -> bool {
        let state = &self.holder.state;
        let until = since_boot().saturating_add(timeout);
        let mut times = state.times();
        loop {
            let (remaining, left) = (times.remaining(), until.saturating_sub(since_boot()));
            if remaining.is_zero() || left.is_zero() {
                return remaining.is_zero();
            }
            let wait = remaining.min(left).min(LONGEST_WAIT);
            let waited = state.changed.wait_timeout(times, wait);
            times = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Ends the lease and deletes its keys.
    ///
    /// # Errors
    ///
    /// [`Error`]. The lease is not renewed any more. It ends after its time to live, or when
    /// another call succeeds.
    pub fn revoke(&self) -> Result<(), Error> {
        self.holder.revoke(self.holder.kv.options())
    }
}

impl Holder {
    fn revoke(&self, options: &Options) -> Result<(), Error> {
        // First, so that no thread relies on it any more.
        self.state.end();
        if self.state.times().is_gone {
            return Ok(());
        }
        let command = LeaseCommand::Revoke { id: self.state.id };
        match self.kv.and_options(*options).change_leases(&command) {
            Ok(_) | Err(Error::Server(kv_proto::Error::LeaseNotFound { .. })) => {
                self.state.times().is_gone = true;
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let timeout = REVOKE_TIMEOUT.min(self.kv.options().timeout);
        if let Err(error) = self.revoke(&Options { timeout }) {
            debug!("lease {} ends after its time to live: {error}", self.state.id);
        }
    }
}

impl Times {
    fn remaining(&self) -> Duration {
        if self.has_ended { Duration::ZERO } else { self.safe_until.saturating_sub(since_boot()) }
    }
}

impl State {
    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a renewal which was sent at this time has succeeded.
    fn confirm(&self, sent: Duration) {
        let mut times = self.times();
        times.safe_until = sent + self.ttl / 10 * 9;
        times.renew_at = sent + self.ttl / RENEWALS_PER_LIFE;
    }

    /// Records the end. Returns whether it was known already.
    fn end(&self) -> bool {
        let had_ended = std::mem::replace(&mut self.times().has_ended, true);
        self.changed.notify_all();
        had_ended
    }
}

/// The thread that renews leases. It runs while there are any.
#[derive(Debug, Default)]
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
    fn add(&self, kv: &Kv, state: &Arc<State>) {
        let mut leases = self.kept.leases();
        leases.states.push(Arc::downgrade(state));
        self.kept.added.notify_all();
        if leases.is_running {
            return;
        }
        let (kept, kv) = (Arc::clone(&self.kept), kv.clone());
        let thread = thread::Builder::new().name("kv-client leases".into());
        match thread.spawn(move || kept.renew_all(&kv)) {
            Ok(_) => leases.is_running = true,
            Err(error) => warn!("leases are not renewed, because there is no thread: {error}"),
        }
    }
}

impl Kept {
    fn leases(&self) -> MutexGuard<'_, KeptLeases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews leases until there are none.
    fn renew_all(&self, kv: &Kv) {
        while let Some((due, shortest_ttl)) = self.next_due() {
            for due in due.chunks(MAX_RENEWALS) {
                renew(kv, due, shortest_ttl);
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
fn renew(kv: &Kv, due: &[Arc<State>], shortest_ttl: Duration) {
    // A node that hangs must leave time for another attempt, also for leases that are due later.
    let timeout = (shortest_ttl / RENEWALS_PER_LIFE).min(kv.options().timeout);
    let ids: Vec<_> = due.iter().map(|state| state.id).collect();
    let sent = since_boot();
    let answer = kv.and_options(Options { timeout }).change_leases(&LeaseCommand::Renew { ids });
    match answer.map(|answer| answer.reply) {
        Ok(LeaseReply::Renewed { ttl_millis }) if ttl_millis.len() == due.len() => {
            for (state, ttl_millis) in due.iter().zip(ttl_millis) {
                if ttl_millis > 0 {
                    state.confirm(sent);
                    continue;
                }
                state.times().is_gone = true;
                if !state.end() {
                    warn!("lease {} has ended, and its keys are deleted", state.id);
                }
            }
        }
        failed => {
            let now = since_boot();
            for state in due {
                let mut times = state.times();
                times.renew_at = now + state.ttl / ATTEMPTS_PER_LIFE;
                if times.remaining() < state.ttl / 2 {
                    warn!("lease {} may end, because it cannot be renewed: {failed:?}", state.id);
                }
            }
        }
    }
}

pub(crate) fn unexpected(reply: &LeaseReply) -> Error {
    Error::Server(kv_proto::Error::malformed(format!("an unexpected answer: {reply:?}")))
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
