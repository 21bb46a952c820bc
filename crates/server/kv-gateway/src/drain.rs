//! [`Drain`]: moves clients to other nodes while this one still serves their requests.
//!
//! | what | when the drain begins |
//! | --- | --- |
//! | an HTTP/2 connection | gets `GOAWAY`, and is closed after its last response |
//! | an HTTP/1 connection | is closed after its next response, or soon if it is idle |
//! | a request that ends by itself | is completed |
//! | a watch, a stream of renewals, an observer | ends with `Unavailable`; its client resumes |
//! | a call that waits for a lock or an election | leaves its queue, and ends with `Unavailable` |

use std::fmt;
use std::time::Duration;

use tokio::sync::watch;

/// How long a drain waits for requests in flight.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells tasks that the drain has begun, and waits for them. Each thread has its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct Drain(watch::Sender<bool>);

/// Keeps the drain from finishing until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Hold(#[expect(dead_code, reason = "it is counted")] watch::Receiver<bool>);

impl Drain {
    pub(crate) fn begin(&self) {
        self.0.send_replace(true);
    }

    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) async fn begun(&self) {
        // The channel cannot close, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(|has_begun| *has_begun).await;
    }

    pub(crate) fn hold(&self) -> Hold {
        Hold(self.0.subscribe())
    }

    /// Waits until every [`Hold`] is dropped.
    pub(crate) async fn finished(&self) {
        self.0.closed().await;
    }
}

/// What happens after a drain. It runs when this is dropped, so also if a thread has failed.
pub struct AfterDrain(Option<Box<dyn FnOnce() + Send + Sync>>);

impl AfterDrain {
    /// Wraps a function that must not block.
    pub fn new(action: impl FnOnce() + Send + Sync + 'static) -> Self {
        Self(Some(Box::new(action)))
    }
}

impl Drop for AfterDrain {
    fn drop(&mut self) {
        if let Some(action) = self.0.take() {
            action();
        }
    }
}

impl fmt::Debug for AfterDrain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AfterDrain")
    }
}
