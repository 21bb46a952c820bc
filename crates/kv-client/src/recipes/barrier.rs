//! Barriers: clients wait until one of them opens the barrier.

use std::time::Duration;

use kv_proto::{Revision, Watch};

use crate::error::Error;
use crate::kv::Kv;
use crate::recipes::{Wait, queue};

/// A barrier, which is closed while its key exists.
#[derive(Clone, Debug)]
pub struct Barrier {
    kv: Kv,
    key: Vec<u8>,
}

impl Kv {
    /// Returns the barrier at `key`.
    pub fn barrier(&self, key: impl AsRef<[u8]>) -> Barrier {
        Barrier { kv: self.clone(), key: key.as_ref().to_vec() }
    }
}

impl Barrier {
    /// Closes the barrier and returns the fencing token, or `None` if it was already closed.
    ///
    /// # Errors
    ///
    /// Same as [`Kv::put`].
    pub fn close(&self) -> Result<Option<Revision>, Error> {
        let answer = self.kv.txn().if_missing(&self.key).put(&self.key, b"").commit()?;
        Ok(answer.reply.succeeded.then_some(answer.header.revision))
    }

    /// Opens the barrier.
    ///
    /// # Errors
    ///
    /// Same as [`Kv::put`].
    pub fn open(&self) -> Result<(), Error> {
        self.kv.delete(&self.key).map(drop)
    }

    /// Waits up to `timeout` for the barrier to open. Returns whether it is open.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn wait(&self, timeout: Duration) -> Result<bool, Error> {
        let wait = Wait::at_most(timeout);
        let mut closure = None;
        loop {
            let answer = self.kv.with(|client| client.get(&self.key))?;
            let Some(closed) = answer.reply else { return Ok(true) };
            // If it was closed again, it was open in between.
            if *closure.get_or_insert(closed.create_revision) != closed.create_revision {
                return Ok(true);
            }
            let watch = Watch::key(&*self.key);
            if !queue::wait_for_delete(&self.kv, watch, answer.header.revision, None, &wait)? {
                return Ok(false);
            }
        }
    }
}
