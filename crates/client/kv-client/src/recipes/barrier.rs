//! Barriers: clients wait until one of them opens the barrier.

use std::time::Duration;

use kv_proto::{Revision, Watch};

use crate::async_kv::AsyncKv;
use crate::background::{block_on, sleep};
use crate::deadline::Deadline;
use crate::error::Error;
use crate::kv::Kv;
use crate::recipes::queue;

/// A barrier, which is closed while its key exists.
#[derive(Clone, Debug)]
pub struct Barrier(AsyncBarrier);

/// The asynchronous form of [`Barrier`].
#[derive(Clone, Debug)]
pub struct AsyncBarrier {
    kv: AsyncKv,
    key: Vec<u8>,
}

impl Kv {
    /// Returns the barrier at `key`.
    pub fn barrier(&self, key: impl AsRef<[u8]>) -> Barrier {
        Barrier(self.0.barrier(key))
    }
}

impl AsyncKv {
    /// Returns the barrier at `key`.
    pub fn barrier(&self, key: impl AsRef<[u8]>) -> AsyncBarrier {
        AsyncBarrier { kv: self.clone(), key: key.as_ref().to_vec() }
    }
}

impl Barrier {
    /// Closes the barrier and returns the fencing token, or `None` if it was already closed.
    ///
    /// # Errors
    ///
    /// Same as [`Kv::put`].
    pub fn close(&self) -> Result<Option<Revision>, Error> {
        block_on(self.0.close())
    }

    /// Opens the barrier.
    ///
    /// # Errors
    ///
    /// Same as [`Kv::put`].
    pub fn open(&self) -> Result<(), Error> {
        block_on(self.0.open())
    }

    /// Waits up to `timeout` for the barrier to open. Returns whether it is open.
    ///
    /// # Errors
    ///
    /// Fails if the barrier cannot be read at first, or if an outage lasts until the timeout.
    pub fn wait(&self, timeout: Duration) -> Result<bool, Error> {
        block_on(self.0.wait(timeout))
    }
}

#[expect(clippy::missing_errors_doc, reason = "those of the blocking form")]
impl AsyncBarrier {
    /// Closes the barrier and returns the fencing token, or `None` if it was already closed.
    pub async fn close(&self) -> Result<Option<Revision>, Error> {
        let response = self.kv.txn().if_missing(&self.key).put(&self.key, b"").commit().await?;
        Ok(response.reply.succeeded.then_some(response.header.revision))
    }

    /// Opens the barrier.
    pub async fn open(&self) -> Result<(), Error> {
        self.kv.delete(&*self.key).await.map(drop)
    }

    /// Waits up to `timeout` for the barrier to open. Returns whether it is open.
    pub async fn wait(&self, timeout: Duration) -> Result<bool, Error> {
        let deadline = Deadline::after(timeout);
        let mut backoff = queue::backoff();
        // The revision that closed the barrier, as of the first read.
        let mut closed_at = None;

        loop {
            let response = match self.kv.session().get(&self.key).await {
                Ok(response) => response,
                Err(error) if error.is_temporary() && closed_at.is_some() => {
                    let Some(left) = deadline.remaining() else { return Err(error) };
                    sleep(left.min(backoff.next_wait())).await;
                    continue;
                }
                Err(error) => return Err(error),
            };

            let Some(closed) = response.reply else { return Ok(true) };
            // A barrier that was closed again has been open in between.
            if *closed_at.get_or_insert(closed.create_revision) != closed.create_revision {
                return Ok(true);
            }

            let watches = [Watch::key(&*self.key)];
            let revision = response.header.revision;
            let is_in_time =
                queue::wait_for_delete(&self.kv, &watches, |_| true, revision, None, &deadline)
                    .await?;
            if !is_in_time {
                return Ok(false);
            }
        }
    }
}
