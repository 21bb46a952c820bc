//! [`Clock`]: the only source of time in this crate.

use std::fmt::Debug;
use std::sync::Arc;

use raft_core::Time;

pub trait Clock: Debug + Send + Sync {
    /// Returns the monotonic time of the replica, which measures the timeouts of requests.
    fn now(&self) -> Time;

    /// Returns the wall-clock time, for tokens and the audit log. It may jump.
    fn unix_millis(&self) -> u64;
}

pub type SharedClock = Arc<dyn Clock>;
