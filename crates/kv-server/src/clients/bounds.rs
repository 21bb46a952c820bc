//! [`Bounds`]: the limits for the memory and number of clients.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kv_node::settings::SettingsInForce;
use kv_proto::{ClusterSettings, LimitKind, RpcError, Setting};

/// The number of clients that are accepted however few file descriptors are left.
pub(crate) const MIN_CLIENTS: usize = 16;

/// The limits for one client, and for all clients together.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The maximum number of concurrent clients. An idle client takes a few KiB.
    pub max_connections: usize,
    /// A client is refused if its connection gets this file descriptor or a higher one.
    pub first_reserved_descriptor: RawFd,
    /// The memory of the responses to one client: those that it has not read, plus the largest
    /// possible ones to its requests in flight. At this limit its connection is not read, so the
    /// limit is exceeded by at most one response.
    pub max_owed_bytes: usize,
    /// A request that takes this long is logged.
    pub slow_after: Duration,
    /// Has the limits for all connections together: [`Setting::MaxRequestMemory`], and
    /// [`Setting::MaxAnswerMemory`], for which a value counts in each response that shares it.
    pub settings: SettingsInForce,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            max_connections: 16 << 10,
            first_reserved_descriptor: RawFd::MAX,
            max_owed_bytes: 64 << 20,
            slow_after: Duration::MAX,
            settings: SettingsInForce::new(&ClusterSettings::default()),
        }
    }
}

/// The memory of incomplete requests, and of unread responses, that each connection may
/// always use. So clients with small requests are served while others use up the rest.
pub const FREE_HELD_BYTES: usize = 64 << 10;

/// The memory that all connections use together, and its limit. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct RequestMemory {
    total_bytes: Arc<AtomicUsize>,
    limit: Setting,
    settings: SettingsInForce,
}

impl RequestMemory {
    pub(super) fn up_to(limit: Setting, settings: &SettingsInForce) -> Self {
        Self { total_bytes: Arc::default(), limit, settings: settings.clone() }
    }

    /// Notes that the memory of a connection has changed. Returns false if it has grown beyond the
    /// common limit: then the connection must be closed.
    pub(super) fn change(&self, before: usize, after: usize) -> bool {
        if before == after {
            return true;
        }

        // The addition wraps, so it also subtracts.
        let change = after.wrapping_sub(before);
        let total_bytes =
            self.total_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        after < before || after <= FREE_HELD_BYTES || self.fits(total_bytes)
    }

    /// Returns whether this many bytes alone are within the limit.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        bytes as u64 <= self.settings.get(self.limit)
    }

    /// Describes the excess after [`change`](Self::change) has returned false.
    #[cold]
    pub(super) fn exceeded(&self, kind: LimitKind) -> RpcError {
        kind.exceeded(
            self.total_bytes.load(Ordering::Relaxed) as u64,
            self.settings.get(self.limit),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without a common limit, many requests whose last byte is missing would use up the memory.
    #[test]
    fn only_large_connections_are_closed_at_the_common_limit() {
        let limit = Setting::MaxRequestMemory;
        let settings = SettingsInForce::new(&[(limit, 3 << 20)].into_iter().collect());
        let held = RequestMemory::up_to(limit, &settings);
        assert!(held.change(0, 1 << 20));
        assert!(held.clone().change(0, 2 << 20), "on another thread");
        assert!(!held.change(0, FREE_HELD_BYTES + 1), "there is no space");
        assert!(held.change(FREE_HELD_BYTES + 1, 0));
        assert!(held.change(0, FREE_HELD_BYTES), "it asks for little");
        assert!(held.change(2 << 20, 1 << 20), "it gives some back");
        assert!(held.change(0, 512 << 10), "there is space again");
    }
}
