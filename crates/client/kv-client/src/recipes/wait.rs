//! Timeouts and cancellation for lock acquisition.

use std::fmt;
use std::time::Duration;

use kv_proto::KeyValue;

use crate::deadline::Deadline;

/// A blocking caller is asked this often whether it has given up.
const CANCEL_INTERVAL: Duration = Duration::from_millis(200);

/// What ends a wait. A [`Wait`] has callbacks that cannot be sent to another thread, so futures
/// have only a [`Deadline`].
pub(super) trait Limit {
    /// Returns how long to wait before asking again, or `None` if the wait is over.
    fn remaining(&self) -> Option<Duration>;

    /// Returns the function that is told who holds the lock.
    fn reporter(&self) -> Option<&dyn Fn(&KeyValue)> {
        None
    }
}

impl Limit for Deadline {
    fn remaining(&self) -> Option<Duration> {
        Self::remaining(self)
    }
}

/// How long to wait for a lock that another client holds. Requests in flight are completed first,
/// so during an outage the wait can last longer by the client's timeout.
#[derive(Clone, Copy)]
pub struct Wait<'a> {
    /// `None` waits forever.
    deadline: Option<Deadline>,
    is_cancelled: &'a dyn Fn() -> bool,
    on_blocked: Option<&'a dyn Fn(&KeyValue)>,
}

impl Wait<'static> {
    /// Waits up to `timeout`, measured from now.
    pub fn at_most(timeout: Duration) -> Self {
        Self { deadline: Some(Deadline::after(timeout)), ..Self::forever() }
    }

    /// Waits indefinitely.
    pub fn forever() -> Self {
        Self { deadline: None, is_cancelled: &|| false, on_blocked: None }
    }
}

impl<'a> Wait<'a> {
    /// Also stops waiting shortly after `is_cancelled` returns `true`.
    #[must_use]
    pub fn unless(self, is_cancelled: &'a dyn Fn() -> bool) -> Self {
        Self { is_cancelled, ..self }
    }

    /// Calls `report` with the key and value of the current holder when the caller has to wait, and
    /// again whenever it moves up in the queue.
    #[must_use]
    pub fn on_blocked(self, report: &'a dyn Fn(&KeyValue)) -> Self {
        Self { on_blocked: Some(report), ..self }
    }
}

impl Limit for Wait<'_> {
    fn remaining(&self) -> Option<Duration> {
        let left = match self.deadline {
            Some(deadline) => deadline.remaining()?,
            None => Duration::MAX,
        };
        if (self.is_cancelled)() {
            return None;
        }

        Some(left.min(CANCEL_INTERVAL))
    }

    fn reporter(&self) -> Option<&dyn Fn(&KeyValue)> {
        self.on_blocked
    }
}

impl fmt::Debug for Wait<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wait").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}
