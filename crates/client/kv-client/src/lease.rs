//! Leases that are kept alive in the background.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kv_proto::{LeaseChange, LeaseCommand, LeaseId, LeaseReply, Put, Revision, RpcError};
use log::debug;

use crate::async_kv::{AsyncKv, IS_IN_RUN};
use crate::background::{self, block_on, within};
use crate::clock::since_boot;
use crate::config::Options;
use crate::error::Error;
use crate::keeper::{LeaseState, renew};
use crate::kv::Kv;
use crate::session::Session;

/// The timeout of the first request that revokes a dropped lease.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the revocation of a dropped lease is retried in the background, at most.
const BACKGROUND_REVOKE_TIMEOUT: Duration = Duration::from_mins(1);

/// A lease. Its keys exist only while this process is alive and in contact with the cluster.
///
/// The lease is renewed in the background and is cheap to clone. Calling [`revoke`](Self::revoke)
/// or dropping the last clone revokes it and deletes its keys. Dropping a lease of a [`Kv`] waits
/// up to a second for that. One of an [`AsyncKv`] never blocks.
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

/// Shared by the clones of a [`Lease`]. Dropping it revokes the lease.
#[derive(Debug)]
struct Holder {
    kv: AsyncKv,
    state: Arc<LeaseState>,
}

impl Kv {
    /// Grants a lease that is renewed until this client exits or is cut off, then lasts for `ttl`.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        block_on(self.0.lease(ttl))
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
        block_on(self.0.put_leased(key, value, lease))
    }
}

#[expect(clippy::missing_errors_doc, reason = "those of the blocking form")]
impl AsyncKv {
    /// Like [`put`](Self::put), but the key is deleted when the lease expires or is revoked.
    pub async fn put_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &Lease,
    ) -> Result<Revision, Error> {
        let lease = LeaseChange::Attach(lease.id());
        let put = Put { lease, ..Put::new(key.as_ref(), value.as_ref()) };
        self.put_with(put).await.map(|response| response.header.revision)
    }

    /// Grants a lease that is renewed until this client exits or is cut off, then lasts for `ttl`.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let ttl_millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let sent = since_boot();
        let response = self.change_leases(&LeaseCommand::Grant { id: None, ttl_millis }).await?;
        let LeaseReply::Granted { id, ttl_millis } = response.reply else {
            return Err(Error::Server(RpcError::malformed("unexpected response to a grant")));
        };

        let ttl = Duration::from_millis(ttl_millis);
        // Renewals run in the background, so a short timeout of this call must not limit them.
        let timeout = self.options().timeout.max(self.parts.shared.connector.config.timeout);
        let state = Arc::new(LeaseState::new(id, ttl, sent, timeout));

        // The guard precedes the next await, so that dropping this future revokes the lease.
        let lease =
            Lease { holder: Arc::new(Holder { kv: self.clone(), state: Arc::clone(&state) }) };

        // A grant that had to wait for an election has used up much of the time that is certain.
        if state.liveness().renew_at <= since_boot() {
            renew(&self.parts.shared, std::slice::from_ref(&state)).await;
        }

        self.parts.keeper.add(&state);
        Ok(lease)
    }
}

impl Lease {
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
        self.holder.state.report_remaining()
    }

    /// Waits up to `timeout` and returns `true` as soon as the lease may have expired. All work
    /// that depends on the lease must then stop.
    pub fn wait_for_end(&self, timeout: Duration) -> bool {
        block_on(within(timeout, self.expired())).is_some()
    }

    /// Completes as soon as the lease may have expired, like [`wait_for_end`](Self::wait_for_end).
    pub async fn expired(&self) {
        self.holder.state.expired().await;
    }

    /// Revokes the lease and deletes its keys.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. Renewal stops regardless, so the lease expires after its TTL
    /// unless a later call revokes it.
    pub fn revoke(&self) -> Result<(), Error> {
        block_on(self.revoke_async())
    }

    /// The asynchronous form of [`revoke`](Self::revoke).
    ///
    /// # Errors
    ///
    /// Same as [`revoke`](Self::revoke).
    pub async fn revoke_async(&self) -> Result<(), Error> {
        revoke(self.holder.kv.session(), &self.holder.state).await
    }

    /// Waits until the lease is over for good, as opposed to being overdue for renewal.
    pub(crate) async fn ended(&self) {
        self.holder.state.ended().await;
    }

    /// From now on, a late renewal does not revive a lease that was reported as possibly expired.
    /// The holder of a lock has stopped its work by then, and would block all others.
    pub(crate) fn make_expiry_final(&self) {
        self.holder.state.liveness().is_expiry_final = true;
    }

    pub(crate) fn downgrade(&self) -> WeakLease {
        WeakLease { state: Arc::clone(&self.holder.state), holder: Arc::downgrade(&self.holder) }
    }
}

/// A reference to a lease that does not keep it alive.
#[derive(Debug)]
pub(crate) struct WeakLease {
    state: Arc<LeaseState>,
    /// Never upgraded: the last strong reference revokes the lease, which may block.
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

    /// Waits until the lease is over for good.
    pub(crate) async fn ended(&self) {
        self.state.ended().await;
    }

    /// Returns whether the holder still has the lease, and the server may have it too.
    pub(crate) fn needs_revoking(&self) -> bool {
        self.holder.strong_count() > 0 && !self.state.liveness().is_gone
    }
}

async fn revoke(mut session: Session, state: &LeaseState) -> Result<(), Error> {
    // The holder must stop relying on the lease before the server deletes its keys.
    state.end();
    if state.liveness().is_gone {
        return Ok(());
    }

    match session.change_leases(&LeaseCommand::Revoke { id: state.id }).await {
        Ok(_) | Err(Error::Server(RpcError::LeaseNotFound { .. })) => {
            state.liveness().is_gone = true;
            Ok(())
        }
        Err(error) => Err(error),
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let session = |timeout| self.kv.and_options(Options { timeout }).session();
        let mut first = session(REVOKE_TIMEOUT.min(self.kv.options().timeout));
        let state = Arc::clone(&self.state);

        if self.kv.is_blocking || IS_IN_RUN.get() {
            return report_failure(&state, block_on(revoke(first, &state)));
        }

        // Started on this thread and without a write ID, the request usually leaves immediately:
        // ahead of the caller's next one, and even if the process is about to exit.
        first.uses_write_ids = false;
        let second = session(BACKGROUND_REVOKE_TIMEOUT.min(state.ttl));
        background::start(async move {
            if revoke(first, &state).await.is_err() {
                report_failure(&state, revoke(second, &state).await);
            }
        });
    }
}

fn report_failure(state: &LeaseState, revocation: Result<(), Error>) {
    if let Err(error) = revocation {
        debug!("lease {} will expire after its TTL: {error}", state.id);
    }
}
