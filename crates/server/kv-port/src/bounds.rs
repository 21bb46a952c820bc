//! [`Bounds`]: the limits for the memory and number of clients.

use std::os::fd::RawFd;
use std::time::Duration;

use kv_node::settings::SettingsInForce;
use kv_proto::ClusterSettings;

/// The number of clients that are accepted however few file descriptors are left.
pub const MIN_CLIENTS: usize = 16;

/// The limits for one client, and for all clients together.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The maximum number of concurrent clients. An idle client takes a few KiB.
    pub max_connections: usize,
    /// The number of further connections for operators and probes.
    pub reserved_connections: usize,
    /// A connection that gets this file descriptor or a higher one counts as beyond the limit.
    pub first_reserved_descriptor: RawFd,
    /// The memory of the responses to one client: those that it has not read, plus the largest
    /// possible ones to its requests in flight. At this limit its connection is not read, so the
    /// limit is exceeded by at most one response.
    pub max_owed_bytes: usize,
    /// A request that takes this long is logged.
    pub slow_after: Duration,
    /// Has the limits of a request, and `max-answer-memory`, for which a value counts in each
    /// response that shares it.
    pub settings: SettingsInForce,
}

impl Bounds {
    /// Returns the limit for connections if the heap is overrun with `count` of them.
    pub fn limit_without_memory(&self, count: usize) -> usize {
        count.max(self.min_connections()).min(self.max_connections)
    }

    /// Returns the number of connections that an overrun heap leaves. So few are not its cause.
    pub(crate) fn min_connections(&self) -> usize {
        (self.max_connections / 8).max(256)
    }
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            max_connections: 16 << 10,
            reserved_connections: 0,
            first_reserved_descriptor: RawFd::MAX,
            max_owed_bytes: 64 << 20,
            slow_after: Duration::MAX,
            settings: SettingsInForce::new(&ClusterSettings::default()),
        }
    }
}

/// The memory of an incomplete request, and of unread responses, that each connection may
/// always use. So clients with small requests are served while others use up the rest.
pub const FREE_HELD_BYTES: usize = 64 << 10;
