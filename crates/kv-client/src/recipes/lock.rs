//! Mutexes, reader-writer locks and semaphores.

use std::time::Duration;

use crate::error::Error;
use crate::kv::Kv;
use crate::recipes::queue::{self, Request};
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
        self.semaphore(name, 1, ttl)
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
        let (name, others) = (name.as_ref(), &queue::prefix(name.as_ref()));
        queue::acquire_with(self, &Request { name, others, permits: 1, value: b"", ttl }, wait)
    }

    /// Acquires `name` for shared reading, blocking while a writer holds it.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn read_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        let [readers, writers] = sides(name.as_ref());
        let others = &queue::prefix(&writers);
        queue::acquire(self, &Request { name: &readers, others, permits: 1, value: b"", ttl })
    }

    /// Acquires `name` for writing, blocking while anyone holds it. Later readers wait.
    ///
    /// # Errors
    ///
    /// Same as [`lock`](Self::lock).
    pub fn write_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        let [_, writers] = sides(name.as_ref());
        let others = &queue::prefix(name.as_ref());
        queue::acquire(self, &Request { name: &writers, others, permits: 1, value: b"", ttl })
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
        let (name, others) = (name.as_ref(), &queue::prefix(name.as_ref()));
        let permits = u32::try_from(permits.max(1)).unwrap_or(u32::MAX);
        queue::acquire(self, &Request { name, others, permits, value: b"", ttl })
    }
}

/// Returns the names of the lines of readers and writers.
fn sides(name: &[u8]) -> [Vec<u8>; 2] {
    [[name, b"/read"].concat(), [name, b"/write"].concat()]
}
