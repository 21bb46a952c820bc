//! Leases that are kept alive in the background.

use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::Duration;

use kv_proto::{LeaseChange, LeaseCommand, LeaseId, LeaseReply, Put, Revision};
use log::debug;

use crate::clock::since_boot;
use crate::config::Options;
use crate::error::Error;
use crate::keeper::{LONGEST_WAIT, State, renew};
use crate::kv::Kv;

/// Time limit of the request that revokes a dropped lease.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// A lease. Its keys exist only while this process is alive and in contact with the cluster.
///
/// The lease is renewed in the background and is cheap to clone. Calling [`revoke`](Self::revoke)
/// or dropping the last clone revokes it and deletes its keys.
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
///     // Serve requests.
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

impl Kv {
    /// Grants a lease that is renewed until this client exits or is cut off, then lasts for `ttl`.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        Lease::grant(self, ttl)
    }

    /// Like [`put`](Self::put), but the key is deleted when the lease expires or is revoked.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put), plus [`LeaseNotFound`](kv_proto::RpcError::LeaseNotFound).
    pub fn put_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &Lease,
    ) -> Result<Revision, Error> {
        let lease = LeaseChange::Attach(lease.id());
        let put = Put { lease, ..Put::new(key.as_ref(), value.as_ref()) };
        self.put_with(put).map(|answer| answer.header.revision)
    }
}

impl Lease {
    fn grant(kv: &Kv, ttl: Duration) -> Result<Self, Error> {
        let ttl_millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let sent = since_boot();
        let answer = kv.change_leases(&LeaseCommand::Grant { id: None, ttl_millis })?;
        let LeaseReply::Granted { id, ttl_millis } = answer.reply else {
            return Err(Error::Server(kv_proto::Error::malformed(
                "unexpected response to a grant",
            )));
        };
        let ttl = Duration::from_millis(ttl_millis);
        let state = State { id, ttl, times: Mutex::default(), changed: Condvar::new() };
        state.confirm(sent);
        let state = Arc::new(state);
        // A grant that had to wait for an election has used up much of the time that is certain.
        if state.times().renew_at <= since_boot() {
            renew(&kv.pool, *kv.options(), std::slice::from_ref(&state), ttl);
        }
        kv.keeper.add(&kv.pool, *kv.options(), &state);
        Ok(Self { holder: Arc::new(Holder { kv: kv.clone(), state }) })
    }

    /// Returns the lease ID, which is used to attach keys.
    pub fn id(&self) -> LeaseId {
        self.holder.state.id
    }

    /// Returns the TTL that the server granted, which may be longer than requested.
    pub fn ttl(&self) -> Duration {
        self.holder.state.ttl
    }

    /// Returns whether the lease is guaranteed to be alive right now.
    pub fn is_alive(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns how long the lease is guaranteed to stay alive without further renewals.
    pub fn remaining(&self) -> Duration {
        self.holder.state.times().report_remaining()
    }

    /// Waits up to `timeout` and returns `true` as soon as the lease may have expired. All work
    /// that depends on the lease must then stop.
    pub fn wait_for_end(&self, timeout: Duration) -> bool {
        let state = &self.holder.state;
        let until = since_boot().saturating_add(timeout);
        let mut times = state.times();
        loop {
            let (remaining, left) = (times.report_remaining(), until.saturating_sub(since_boot()));
            if remaining.is_zero() || left.is_zero() {
                return remaining.is_zero();
            }
            let wait = remaining.min(left).min(LONGEST_WAIT);
            let waited = state.changed.wait_timeout(times, wait);
            times = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Revokes the lease and deletes its keys.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. Renewal stops regardless, so the lease expires after its TTL
    /// unless a later call revokes it.
    pub fn revoke(&self) -> Result<(), Error> {
        self.holder.revoke(self.holder.kv.options())
    }

    /// Returns whether the lease is over for good, as opposed to being overdue for renewal.
    pub(crate) fn has_ended(&self) -> bool {
        self.holder.state.times().has_ended
    }

    /// From now on, a late renewal does not revive a lease that was reported as possibly expired.
    /// The holder of a lock has stopped its work by then, and would block all others.
    pub(crate) fn make_expiry_final(&self) {
        self.holder.state.times().is_expiry_final = true;
    }

    pub(crate) fn downgrade(&self) -> WeakLease {
        WeakLease { state: Arc::clone(&self.holder.state), holder: Arc::downgrade(&self.holder) }
    }
}

/// A reference to a lease that does not keep it alive.
#[derive(Debug)]
pub(crate) struct WeakLease {
    state: Arc<State>,
    /// Never upgraded: the last strong reference revokes the lease, which the caller waits for.
    holder: Weak<Holder>,
}

impl WeakLease {
    pub(crate) fn id(&self) -> LeaseId {
        self.state.id
    }

    /// Tells the holder that the lease is over, and stops its renewals.
    pub(crate) fn end(&self) {
        self.state.end();
    }

    /// Waits at most `timeout` until the lease is over for good. Returns whether it is.
    pub(crate) fn wait_for_end(&self, timeout: Duration) -> bool {
        let State { changed, .. } = &*self.state;
        let waited = changed.wait_timeout_while(self.state.times(), timeout, |it| !it.has_ended);
        waited.unwrap_or_else(PoisonError::into_inner).0.has_ended
    }

    /// Returns whether the holder still has the lease, and the server may have it too.
    pub(crate) fn needs_revoking(&self) -> bool {
        self.holder.strong_count() > 0 && !self.state.times().is_gone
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
            debug!("lease {} will expire after its TTL: {error}", self.state.id);
        }
    }
}
