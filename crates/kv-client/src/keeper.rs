//! [`Keeper`]: renews the leases of a client.
//!
//! 1. A holder must know that its lease may have ended *before* another one can act on it. So the
//!    holder counts from the moment when it sent the last renewal that succeeded, and only nine
//!    tenths of the time to live: the clocks of two machines may differ by a few percent.
//! 2. One background task schedules the renewals of a client, and many share a request. But no
//!    lease suffers from another: each has its own timeout, and one that is denied is renewed
//!    alone.
//! 3. A lease that the server no longer knows has ended for good.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use event_listener::Event;
use kv_proto::lease::MAX_RENEWALS;
use kv_proto::{LeaseCommand, LeaseId, LeaseReply, RpcError};
use log::warn;

use crate::background::{self, locked, within};
use crate::clock::since_boot;
use crate::config::Options;
use crate::error::Error;
use crate::link::Priority;
use crate::session::Session;
use crate::shared::Shared;

/// A lease is renewed after a third of its time to live, which leaves time for retries.
const RENEWALS_PER_LIFE: u32 = 3;

/// After a failed renewal, the next attempt comes after this part of the time to live.
const ATTEMPTS_PER_LIFE: u32 = 20;

/// Whoever waits looks at the clock at least this often, because timers do not count the time in
/// which the machine slept.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// The part of a lease that the keeper knows.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    /// The timeout of a renewal.
    timeout: Duration,
    times: Mutex<Times>,
    ended: Event,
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
    /// A renewal is in flight.
    is_renewing: bool,
    /// The latest renewal was denied, which may be due to any lease in its request.
    is_suspect: bool,
    /// The server has confirmed the end.
    pub(crate) is_gone: bool,
}

impl Times {
    fn remaining(&self) -> Duration {
        if self.has_ended { Duration::ZERO } else { self.safe_until.saturating_sub(since_boot()) }
    }
}

impl State {
    /// Creates the state of a lease whose grant was sent at this time. A renewal may take up to
    /// `timeout`.
    pub(crate) fn new(id: LeaseId, ttl: Duration, sent: Duration, timeout: Duration) -> Self {
        // A slower renewal is useless: the next one could not be confirmed before the lease ends.
        // A node that hangs is left after a part of this time.
        let timeout = timeout.min(ttl / 2);
        let state = Self { id, ttl, timeout, times: Mutex::default(), ended: Event::new() };
        state.confirm(sent);
        state
    }

    pub(crate) fn times(&self) -> MutexGuard<'_, Times> {
        locked(&self.times)
    }

    /// Returns how long the lease certainly lives, for the holder, who may act on the result.
    pub(crate) fn report_remaining(&self) -> Duration {
        let mut times = self.times();
        let remaining = times.remaining();
        if times.is_expiry_final && remaining.is_zero() {
            times.has_ended = true;
            drop(times);
            self.ended.notify(usize::MAX);
        }
        remaining
    }

    /// Waits until the lease may have expired.
    pub(crate) async fn expired(&self) {
        loop {
            let remaining = self.report_remaining();
            if remaining.is_zero() {
                return;
            }
            within(remaining.min(LONGEST_WAIT), self.ended()).await;
        }
    }

    /// Waits until the lease is over for good, as opposed to being overdue for renewal.
    pub(crate) async fn ended(&self) {
        loop {
            let ended = self.ended.listen();
            if self.times().has_ended {
                return;
            }
            ended.await;
        }
    }

    /// Records that a renewal which was sent at this time has succeeded.
    fn confirm(&self, sent: Duration) {
        let mut times = self.times();
        times.safe_until = sent + self.ttl / 10 * 9;
        times.renew_at = sent + self.ttl / RENEWALS_PER_LIFE;
    }

    /// Records the end. Returns whether it was known already.
    pub(crate) fn end(&self) -> bool {
        let had_ended = mem::replace(&mut self.times().has_ended, true);
        self.ended.notify(usize::MAX);
        had_ended
    }
}

/// The leases of a client. A background task renews them while there are any.
#[derive(Debug)]
pub(crate) struct Keeper {
    shared: Arc<Shared>,
    leases: Mutex<Leases>,
    /// A lease may be due before the task would wake up.
    changed: Event,
}

#[derive(Debug, Default)]
struct Leases {
    states: Vec<Weak<State>>,
    is_running: bool,
}

impl Keeper {
    pub(crate) fn new(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self { shared, leases: Mutex::default(), changed: Event::new() })
    }

    pub(crate) fn add(self: &Arc<Self>, state: &Arc<State>) {
        let mut leases = locked(&self.leases);
        leases.states.push(Arc::downgrade(state));
        let was_running = mem::replace(&mut leases.is_running, true);
        drop(leases);
        if !was_running {
            background::spawn(Arc::clone(self).renew_all());
        } else if state.times().renew_at < since_boot() + LONGEST_WAIT {
            self.changed.notify(usize::MAX);
        }
    }

    /// Renews leases until there are none.
    async fn renew_all(self: Arc<Self>) {
        loop {
            let changed = self.changed.listen();
            let states = self.states();
            if states.is_empty() {
                return;
            }
            let now = since_boot();
            let waiting = || states.iter().filter(|state| !state.times().is_renewing);
            let next = waiting().map(|state| state.times().renew_at).min().unwrap_or(Duration::MAX);
            if next > now {
                within(next.saturating_sub(now).min(LONGEST_WAIT), changed).await;
                continue;
            }
            let mut groups = BTreeMap::<_, Vec<_>>::new();
            for state in waiting() {
                let mut times = state.times();
                // Leases that are due soon are renewed in the same request.
                let lead =
                    if times.is_suspect { Duration::ZERO } else { state.ttl / ATTEMPTS_PER_LIFE };
                if times.renew_at <= now + lead {
                    times.is_renewing = true;
                    // Timeouts within a factor of two share a request.
                    let class = state.timeout.as_millis().checked_ilog2();
                    let group = (class, times.is_suspect.then_some(state.id));
                    groups.entry(group).or_default().push(Arc::clone(state));
                }
            }
            for due in groups.into_values() {
                background::spawn(Arc::clone(&self).renew_group(due));
            }
        }
    }

    async fn renew_group(self: Arc<Self>, due: Vec<Arc<State>>) {
        for due in due.chunks(MAX_RENEWALS) {
            renew(&self.shared, due).await;
            for state in due {
                state.times().is_renewing = false;
            }
        }
        self.changed.notify(usize::MAX);
    }

    /// Returns the leases that have not ended. If there are none, the task must exit.
    fn states(&self) -> Vec<Arc<State>> {
        let mut leases = locked(&self.leases);
        leases.states.retain(|state| state.upgrade().is_some_and(|it| !it.times().has_ended));
        let states: Vec<_> = leases.states.iter().filter_map(Weak::upgrade).collect();
        leases.is_running = !states.is_empty();
        states
    }
}

/// Renews leases that have similar timeouts with one request.
pub(crate) async fn renew(shared: &Arc<Shared>, due: &[Arc<State>]) {
    let timeout = due.iter().map(|state| state.timeout).min().unwrap_or_default();
    let mut session = Session::new(Arc::clone(shared), Options { timeout });
    session.priority = Priority::Urgent;
    let ids: Vec<_> = due.iter().map(|state| state.id).collect();
    let sent = since_boot();
    let answer = session.change_leases(&LeaseCommand::Renew { ids }).await;
    let is_denied = answer.as_ref().is_err_and(|it| it.rpc_error() == Some(RpcError::NotPermitted));
    for state in due {
        state.times().is_suspect = is_denied;
    }
    match answer.map(|answer| answer.reply) {
        // They are still due.
        _ if is_denied && due.len() > 1 => {}
        Ok(LeaseReply::Renewed { ttl_millis }) if ttl_millis.len() == due.len() => {
            for (state, ttl_millis) in due.iter().zip(ttl_millis) {
                if ttl_millis > 0 {
                    state.confirm(sent);
                    if mem::take(&mut state.times().is_failing) {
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
                if times.remaining() < state.ttl / 2 && !mem::replace(&mut times.is_failing, true) {
                    drop(times);
                    let what =
                        if is_denied { "renewal denied" } else { "lost contact with the cluster" };
                    warn!("{what}, so lease {} may expire: {why}", state.id);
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
        let (ttl, sent) = (Duration::from_secs(30), Duration::from_secs(100));
        let state = State::new(LeaseId::new(7), ttl, sent, Duration::MAX);
        assert_eq!(state.times().safe_until, Duration::from_secs(127));
    }
}
