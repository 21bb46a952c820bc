//! Lets long-running commands outlast an outage, and reports its start and end on standard error.

use std::time::{Duration, Instant};

use kv_client::{Error, Kv};
use log::warn;

/// How long a command that only listens goes without checking that the cluster is still there.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The pause after a failed request, so that an error that is returned immediately causes no spin.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether the cluster is currently reachable.
pub(crate) struct Contact {
    is_lost: bool,
    checked_at: Instant,
}

impl Contact {
    pub(crate) fn new() -> Self {
        Self { is_lost: false, checked_at: Instant::now() }
    }

    /// Records the result of a request. Returns `None` if it failed and is worth retrying.
    pub(crate) fn check<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        self.checked_at = Instant::now();

        match result {
            Ok(value) => {
                if self.is_lost {
                    self.is_lost = false;
                    warn!("regained contact with the cluster");
                }
                Ok(Some(value))
            }
            Err(error) if error.is_temporary() => {
                if !self.is_lost {
                    self.is_lost = true;
                    warn!("lost contact with the cluster, retrying: {}", cause(&error));
                }
                std::thread::sleep(RETRY_PAUSE);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Records a failed request. Returns the error unless the request is worth retrying.
    pub(crate) fn tolerate(&mut self, error: Error) -> Result<(), Error> {
        self.check::<()>(Err(error))?;
        Ok(())
    }

    /// Sends a read if one is due. A watch reconnects silently, so an outage looks the same to it
    /// as keys that do not change.
    pub(crate) fn probe(&mut self, kv: &Kv) -> Result<(), Error> {
        if self.is_lost || self.checked_at.elapsed() >= PROBE_INTERVAL {
            self.check(kv.revision())?;
        }
        Ok(())
    }
}

/// Describes an error without its advice on retrying, which the command follows by itself.
fn cause(error: &Error) -> String {
    match error {
        Error::NoAnswer { address, reason } => format!("no response from {address}: {reason}"),
        error => error.to_string(),
    }
}
