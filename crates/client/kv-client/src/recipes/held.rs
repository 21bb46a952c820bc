//! A lock that this client holds or is waiting for.

use std::time::Duration;

use kv_proto::{Compare, Revision};

use crate::async_kv::AsyncKv;
use crate::error::Error;
use crate::lease::Lease;
use crate::recipes::queue;

/// A lock that is held until this value is dropped or its lease expires.
///
/// The store cannot stop a holder that has lost its lease, so check [`Self::is_held`] or
/// [`Self::wait_for_loss`] while working, and guard writes with the [token](Self::token).
#[derive(Debug)]
#[must_use = "the lock is released when this value is dropped"]
pub struct Held {
    kv: AsyncKv,
    key: Vec<u8>,
    token: Revision,
    lease: Lease,
}

impl Held {
    pub(super) fn new(kv: AsyncKv, key: Vec<u8>, token: Revision, lease: Lease) -> Self {
        Self { kv, key, token, lease }
    }

    pub(super) fn kv(&self) -> &AsyncKv {
        &self.kv
    }

    /// Returns the key that represents this holder.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the fencing token: a later holder of the same lock always has a higher one.
    pub fn token(&self) -> Revision {
        self.token
    }

    /// Returns the lease that backs the lock.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns whether the lock is guaranteed to be held right now.
    pub fn is_held(&self) -> bool {
        self.lease.is_alive()
    }

    /// Waits up to `timeout` and returns `true` as soon as the lock may have been lost.
    pub fn wait_for_loss(&self, timeout: Duration) -> bool {
        self.lease.wait_for_end(timeout)
    }

    /// Completes as soon as the lock may have been lost, like [`Self::wait_for_loss`].
    pub async fn lost(&self) {
        self.lease.expired().await;
    }

    /// Returns a comparison that is true only while the lock is held. A transaction guarded by it
    /// does not succeed once another client holds the lock, however late it arrives. It must be
    /// made in the [namespace](crate::Kv::namespace) of the lock.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// let lock = kv.lock("jobs/nightly", Duration::from_secs(10))?;
    /// let answer = kv.txn().compare(lock.compare()).put("jobs/result", "42").commit()?;
    /// assert!(answer.reply.succeeded, "the lock was lost");
    /// # Ok(())
    /// # }
    /// ```
    pub fn compare(&self) -> Compare<'_> {
        queue::still_there(&self.key, self.token)
    }

    /// Releases the lock. Dropping the value does the same, but ignores errors.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. The lock is then released when its lease expires.
    pub fn release(self) -> Result<(), Error> {
        self.lease.revoke()
    }

    /// The asynchronous form of [`release`](Self::release).
    ///
    /// # Errors
    ///
    /// Same as [`release`](Self::release).
    pub async fn release_async(self) -> Result<(), Error> {
        self.lease.revoke_async().await
    }
}
