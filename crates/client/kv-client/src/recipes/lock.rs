//! Mutexes, reader-writer locks and semaphores.

use std::time::Duration;

use crate::async_kv::AsyncKv;
use crate::background::block_on;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::kv::Kv;
use crate::recipes::queue::{Request, acquire, acquire_with};
use crate::recipes::{Held, Wait};

impl Kv {
    /// Acquires the exclusive lock `name`, blocking until it is free. Waiters are served in order.
    ///
    /// If this client exits or is cut off, others can acquire the lock after `ttl`.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// let lock = kv.lock("jobs/nightly", Duration::from_secs(10))?;
    /// println!("no other holder has the token {} or a higher one", lock.token());
    /// lock.release()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the queue cannot be joined. After that, outages are waited out.
    pub fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        block_on(self.0.lock(name.as_ref(), ttl))
    }

    /// Like [`lock`](Self::lock), but returns `None` if `wait` runs out first.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn lock_with(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        wait: &Wait<'_>,
    ) -> Result<Option<Held>, Error> {
        block_on(acquire_with(&self.0, &Request::permit(name.as_ref(), 1, ttl), wait))
    }

    /// Acquires `name` for shared reading, blocking while a writer holds it.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn read_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        block_on(self.0.read_lock(name, ttl))
    }

    /// Like [`read_lock`](Self::read_lock), but returns `None` if `wait` runs out first.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn read_lock_with(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        wait: &Wait<'_>,
    ) -> Result<Option<Held>, Error> {
        block_on(acquire_with(&self.0, &Request::read(name.as_ref(), ttl), wait))
    }

    /// Acquires `name` for writing, blocking while anyone holds it. Later readers wait.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn write_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        block_on(self.0.write_lock(name, ttl))
    }

    /// Like [`write_lock`](Self::write_lock), but returns `None` if `wait` runs out first.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn write_lock_with(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        wait: &Wait<'_>,
    ) -> Result<Option<Held>, Error> {
        block_on(acquire_with(&self.0, &Request::write(name.as_ref(), ttl), wait))
    }

    /// Acquires one of the `permits` permits of `name`. All clients must pass the same number.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn semaphore(
        &self,
        name: impl AsRef<[u8]>,
        permits: usize,
        ttl: Duration,
    ) -> Result<Held, Error> {
        block_on(self.0.semaphore(name, permits, ttl))
    }

    /// Like [`semaphore`](Self::semaphore), but returns `None` if `wait` runs out first.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn semaphore_with(
        &self,
        name: impl AsRef<[u8]>,
        permits: usize,
        ttl: Duration,
        wait: &Wait<'_>,
    ) -> Result<Option<Held>, Error> {
        block_on(acquire_with(&self.0, &Request::permit(name.as_ref(), permits, ttl), wait))
    }
}

/// The locks of [`Kv`], with the same errors. Dropping a future leaves the queue. The
/// `timeout` of a wait lets requests in flight complete, like a [`Wait`].
#[expect(clippy::missing_errors_doc, reason = "those of the blocking form")]
impl AsyncKv {
    /// Acquires the exclusive lock `name`. Waiters are served in order.
    pub async fn lock(&self, name: impl Into<Vec<u8>>, ttl: Duration) -> Result<Held, Error> {
        let request = Request::permit(&name.into(), 1, ttl);
        acquire(self, request).await
    }

    /// Like [`lock`](Self::lock), but returns `None` if it is not free within `timeout`.
    pub async fn lock_within(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Held>, Error> {
        acquire_with(self, &Request::permit(name.as_ref(), 1, ttl), &Deadline::after(timeout)).await
    }

    /// Acquires `name` for shared reading, once no writer holds it.
    pub async fn read_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        acquire(self, Request::read(name.as_ref(), ttl)).await
    }

    /// Like [`read_lock`](Self::read_lock), but returns `None` if it is not free within `timeout`.
    pub async fn read_lock_within(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Held>, Error> {
        acquire_with(self, &Request::read(name.as_ref(), ttl), &Deadline::after(timeout)).await
    }

    /// Acquires `name` for writing, once nobody holds it. Later readers wait.
    pub async fn write_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        acquire(self, Request::write(name.as_ref(), ttl)).await
    }

    /// Like [`Self::write_lock`], but returns `None` if it is not free within `timeout`.
    pub async fn write_lock_within(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Held>, Error> {
        acquire_with(self, &Request::write(name.as_ref(), ttl), &Deadline::after(timeout)).await
    }

    /// Acquires one of the `permits` permits of `name`. All clients must pass the same number.
    pub async fn semaphore(
        &self,
        name: impl AsRef<[u8]>,
        permits: usize,
        ttl: Duration,
    ) -> Result<Held, Error> {
        acquire(self, Request::permit(name.as_ref(), permits, ttl)).await
    }

    /// Like [`semaphore`](Self::semaphore), but returns `None` if it is not free within `timeout`.
    pub async fn semaphore_within(
        &self,
        name: impl AsRef<[u8]>,
        permits: usize,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Held>, Error> {
        acquire_with(self, &Request::permit(name.as_ref(), permits, ttl), &Deadline::after(timeout))
            .await
    }
}
