//! Locks: for one holder, for many readers or one writer, and for a number of holders.

use std::time::Duration;

use kv_proto::Watch;

use crate::error::Error;
use crate::kv::Kv;
use crate::recipes::{Held, Wait, queue};

impl Kv {
    /// Waits for the lock `name`, which one program holds at a time. Those that wait get it in the
    /// order in which they came.
    ///
    /// If this program stops or loses contact, others can get the lock after `ttl`.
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
    /// [`Error`]. The place in the line is given up then.
    pub fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        let line = queue::prefix(name.as_ref());
        queue::stand_in(self, name.as_ref(), &line, b"", ttl)
    }

    /// As [`lock`](Self::lock), but gives up when `wait` is over. Returns `None` then.
    ///
    /// # Errors
    ///
    /// As [`lock`](Self::lock).
    pub fn lock_with(
        &self,
        name: impl AsRef<[u8]>,
        ttl: Duration,
        wait: &Wait<'_>,
    ) -> Result<Option<Held>, Error> {
        let held = queue::join(self, name.as_ref(), b"", ttl)?;
        Ok(queue::wait_for_older(&held, &queue::prefix(name.as_ref()), wait)?.then_some(held))
    }

    /// Waits until no program holds `name` for writing, and holds it for reading. Many can do so at
    /// the same time.
    ///
    /// # Errors
    ///
    /// As [`lock`](Self::lock).
    pub fn read_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        let [readers, writers] = sides(name.as_ref());
        queue::stand_in(self, &readers, &queue::prefix(&writers), b"", ttl)
    }

    /// Waits until no program holds `name`, and holds it for writing. Readers that come later wait.
    ///
    /// # Errors
    ///
    /// As [`lock`](Self::lock).
    pub fn write_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Held, Error> {
        let [_, writers] = sides(name.as_ref());
        queue::stand_in(self, &writers, &queue::prefix(name.as_ref()), b"", ttl)
    }

    /// Waits for one of `permits` places of `name`. All programs have to give the same number.
    ///
    /// # Errors
    ///
    /// As [`lock`](Self::lock).
    pub fn semaphore(
        &self,
        name: impl AsRef<[u8]>,
        permits: usize,
        ttl: Duration,
    ) -> Result<Held, Error> {
        let name = name.as_ref();
        let held = queue::join(self, name, b"", ttl)?;
        let prefix = queue::prefix(name);
        let permits = u32::try_from(permits.max(1)).unwrap_or(u32::MAX);
        loop {
            let (older, revision) = queue::last_older(&held, &prefix, permits)?;
            if older.len() < permits as usize {
                return Ok(held);
            }
            let (line, lease) = (Watch::prefix(&prefix), Some(held.lease()));
            queue::wait_for_delete(self, line, revision, lease, &Wait::forever())?;
        }
    }
}

/// Returns the names of the lines of readers and writers.
fn sides(name: &[u8]) -> [Vec<u8>; 2] {
    [[name, b"/read"].concat(), [name, b"/write"].concat()]
}
