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
use crate::shared::SharedCluster;

/// A lease is renewed after a third of its TTL, which leaves time for retries.
const RENEWALS_PER_TTL: u32 = 3;

/// After a failed renewal, the next attempt comes after this fraction of the TTL.
const ATTEMPTS_PER_TTL: u32 = 20;

/// Whoever waits looks at the clock at least this often, because timers do not count the time in
/// which the machine slept.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// The state of a lease, shared by its holder and the keeper.
#[derive(Debug)]
pub(crate) struct LeaseState {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    /// The timeout of a renewal.
    timeout: Duration,
    liveness: Mutex<Liveness>,
    ended: Event,
}

/// The mutable part of a [`LeaseState`]. All times are those of [`since_boot`].
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct Liveness {
    /// The lease is certain to live until this time.
    safe_until: Duration,
    pub(crate) renew_at: Duration,
    /// The holder must not rely on the lease, and does not renew it.
    pub(crate) has_ended: bool,
    /// The lease ends as soon as its holder is told that it may have expired.
    pub(crate) is_expiry_final: bool,
    /// Renewals are failing, and a warning about that was logged.
    is_failing: bool,
    /// A renewal is in flight.
    is_renewing: bool,
    /// The latest renewal was denied, which may be due to any lease in its request.
    is_suspect: bool,
    /// The server has confirmed the end.
    pub(crate) is_gone: bool,
}

impl Liveness {
    fn remaining(&self) -> Duration {
        if self.has_ended { Duration::ZERO } else { self.safe_until.saturating_sub(since_boot()) }
    }
}

impl LeaseState {
    /// Creates the state of a lease whose grant was sent at this time. A renewal may take up to
    /// `timeout`.
    pub(crate) fn new(id: LeaseId, ttl: Duration, sent: Duration, timeout: Duration) -> Self {
        // A slower renewal is useless: the next one could not be confirmed before the lease ends.
        // A node that hangs is left after a part of this time.
        let timeout = timeout.min(ttl / 2);
        let state = Self { id, ttl, timeout, liveness: Mutex::default(), ended: Event::new() };
        state.confirm(sent);
        state
    }

    pub(crate) fn liveness(&self) -> MutexGuard<'_, Liveness> {
        locked(&self.liveness)
    }

    /// Returns how long the lease certainly lives, for the holder, who may act on the result.
    pub(crate) fn report_remaining(&self) -> Duration {
        let mut liveness = self.liveness();
        let remaining = liveness.remaining();
        if liveness.is_expiry_final && remaining.is_zero() {
            liveness.has_ended = true;
            drop(liveness);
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
            if self.liveness().has_ended {
                return;
            }
            ended.await;
        }
    }

    /// Extends the lease by a grant or renewal that was sent at this time, and has succeeded.
    fn confirm(&self, sent: Duration) {
        let mut liveness = self.liveness();
        liveness.safe_until = sent + self.ttl / 10 * 9;
        liveness.renew_at = sent + self.ttl / RENEWALS_PER_TTL;
    }

    fn note_renewed(&self, sent: Duration) {
        self.confirm(sent);
        if mem::take(&mut self.liveness().is_failing) {
            warn!("regained contact with the cluster and renewed lease {}", self.id);
        }
    }

    fn note_gone(&self) {
        self.liveness().is_gone = true;
        if !self.end() {
            warn!("lease {} has expired or was revoked; its keys are deleted", self.id);
        }
    }

    /// Schedules the next attempt after a failed renewal. Returns true if a warning is due: once
    /// per outage, when less than half of the TTL remains.
    fn schedule_retry(&self, now: Duration) -> bool {
        let mut liveness = self.liveness();
        liveness.renew_at = now + self.ttl / ATTEMPTS_PER_TTL;

        let needs_warning = liveness.remaining() < self.ttl / 2 && !liveness.is_failing;
        liveness.is_failing |= needs_warning;
        needs_warning
    }

    /// Marks the lease as ended. Returns true if it had ended before.
    pub(crate) fn end(&self) -> bool {
        let had_ended = mem::replace(&mut self.liveness().has_ended, true);
        self.ended.notify(usize::MAX);
        had_ended
    }
}

/// The leases of a client. A background task renews them while there are any.
#[derive(Debug)]
pub(crate) struct Keeper {
    shared: Arc<SharedCluster>,
    leases: Mutex<Leases>,
    /// A lease may be due before the task would wake up.
    changed: Event,
}

#[derive(Debug, Default)]
struct Leases {
    states: Vec<Weak<LeaseState>>,
    is_running: bool,
}

impl Keeper {
    pub(crate) fn new(shared: Arc<SharedCluster>) -> Arc<Self> {
        Arc::new(Self { shared, leases: Mutex::default(), changed: Event::new() })
    }

    /// Renews this lease from now on, until it ends or is dropped.
    pub(crate) fn add(self: &Arc<Self>, state: &Arc<LeaseState>) {
        let mut leases = locked(&self.leases);
        leases.states.push(Arc::downgrade(state));
        let was_running = mem::replace(&mut leases.is_running, true);
        drop(leases);

        if !was_running {
            background::spawn(Arc::clone(self).renew_all());
        } else if state.liveness().renew_at < since_boot() + LONGEST_WAIT {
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
            let idle = states.iter().filter(|state| !state.liveness().is_renewing);
            let next = idle.map(|state| state.liveness().renew_at).min().unwrap_or(Duration::MAX);
            if next > now {
                within(next.saturating_sub(now).min(LONGEST_WAIT), changed).await;
                continue;
            }

            for due in claim_due(&states, now) {
                background::spawn(Arc::clone(&self).renew_group(due));
            }
        }
    }

    async fn renew_group(self: Arc<Self>, due: Vec<Arc<LeaseState>>) {
        for batch in due.chunks(MAX_RENEWALS) {
            renew(&self.shared, batch).await;
            for state in batch {
                state.liveness().is_renewing = false;
            }
        }
        self.changed.notify(usize::MAX);
    }

    /// Returns the leases that have not ended. If there are none, the task must exit.
    fn states(&self) -> Vec<Arc<LeaseState>> {
        let mut leases = locked(&self.leases);
        leases
            .states
            .retain(|state| state.upgrade().is_some_and(|state| !state.liveness().has_ended));
        let states: Vec<_> = leases.states.iter().filter_map(Weak::upgrade).collect();
        leases.is_running = !states.is_empty();
        states
    }
}

/// Marks the leases that are due as being renewed. Returns them in groups that can share a request.
fn claim_due(states: &[Arc<LeaseState>], now: Duration) -> Vec<Vec<Arc<LeaseState>>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for state in states.iter().filter(|state| !state.liveness().is_renewing) {
        let mut liveness = state.liveness();

        // Leases that are due soon are renewed in the same request.
        let lead = if liveness.is_suspect { Duration::ZERO } else { state.ttl / ATTEMPTS_PER_TTL };
        if liveness.renew_at > now + lead {
            continue;
        }
        liveness.is_renewing = true;

        // Timeouts within a factor of two share a group. A suspect lease gets its own.
        let timeout_class = state.timeout.as_millis().checked_ilog2();
        let group = (timeout_class, liveness.is_suspect.then_some(state.id));
        groups.entry(group).or_default().push(Arc::clone(state));
    }
    groups.into_values().collect()
}

/// Renews leases that have similar timeouts with one request.
pub(crate) async fn renew(shared: &Arc<SharedCluster>, due: &[Arc<LeaseState>]) {
    let timeout = due.iter().map(|state| state.timeout).min().unwrap_or_default();
    let mut session = Session::new(Arc::clone(shared), Options { timeout });
    session.priority = Priority::Urgent;

    let ids: Vec<_> = due.iter().map(|state| state.id).collect();
    let sent = since_boot();
    let response = session.change_leases(&LeaseCommand::Renew { ids }).await;

    let is_denied =
        response.as_ref().is_err_and(|error| error.rpc_error() == Some(RpcError::NotPermitted));
    for state in due {
        state.liveness().is_suspect = is_denied;
    }

    match response.map(|response| response.reply) {
        // Any of the leases may have caused the denial. All are still due, and are retried singly.
        _ if is_denied && due.len() > 1 => {}
        Ok(LeaseReply::Renewed { ttl_millis }) if ttl_millis.len() == due.len() => {
            for (state, ttl_millis) in due.iter().zip(ttl_millis) {
                // The server reports a TTL of zero for a lease that it does not know.
                if ttl_millis > 0 {
                    state.note_renewed(sent);
                } else {
                    state.note_gone();
                }
            }
        }
        failed => {
            let now = since_boot();
            let why = match failed {
                // This error's advice on retrying a write does not apply to a renewal.
                Err(Error::NoAnswer { address, .. }) => format!("no response from {address}"),
                Err(error) => error.to_string(),
                Ok(_) => "unexpected response".to_owned(),
            };
            let what = if is_denied { "renewal denied" } else { "lost contact with the cluster" };

            for state in due {
                if state.schedule_retry(now) {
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
        let ttl = Duration::from_secs(30);
        let sent = Duration::from_secs(100);

        let state = LeaseState::new(LeaseId::new(7), ttl, sent, Duration::MAX);
        assert_eq!(state.liveness().safe_until, Duration::from_secs(127));
    }
}
