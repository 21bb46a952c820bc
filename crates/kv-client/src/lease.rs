//! Leases that are kept alive in the background.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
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

impl Kv {
    /// Creates a lease that lives for `ttl` after this program has stopped or lost contact. Until
    /// then it is renewed in the background.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        Lease::grant(self, ttl)
    }

    /// As [`put`](Self::put). The key is deleted when the lease ends.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put), and [`LeaseNotFound`](kv_proto::Error::LeaseNotFound).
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
            return Err(unexpected(&answer.reply));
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

pub(crate) fn unexpected(reply: &LeaseReply) -> Error {
    Error::Server(kv_proto::Error::malformed(format!("an unexpected answer: {reply:?}")))
}
