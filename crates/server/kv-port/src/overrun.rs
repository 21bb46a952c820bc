//! [`Overrun`]: the number of connections yields to the node's heap.
//!
//! Each connection may hold a little whatever the budgets say, and thousands of them can overrun
//! the heap's limit with that. The connection limit then counts as reached.
//!
//! The keys can still grow afterwards, because a follower must apply every write. So if the heap
//! grows further, the newest connections are closed: they would have been refused if the keys had
//! come first. The heap is measured, so this holds for every protocol, with or without TLS.

use std::time::{Duration, Instant};

use kv_node::heap_limit::HeapLimit;

use crate::bounds::Bounds;
use crate::permits::Permits;

/// The keys grow by at most a few megabytes in this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The overrun that closes no connection. Refusing new ones often suffices.
const TOLERATED_BYTES: u64 = 4 << 20;

/// What closing a connection frees, at the high end. If it frees less, the next check closes more.
const CONNECTION_BYTES: u64 = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct Overrun {
    /// The lowest number of connections since the heap was overrun, for as long as it is.
    limit: Option<usize>,
    /// When to call [`shed`](Self::shed). `None` while the node has few connections.
    pub(crate) check_at: Option<Instant>,
}

impl Overrun {
    /// Returns the limit for a new connection beside `count` others, if the heap is overrun.
    pub(crate) fn limit(
        &mut self,
        count: usize,
        heap: &HeapLimit,
        bounds: &Bounds,
    ) -> Option<usize> {
        if count >= bounds.min_connections() {
            self.check_at.get_or_insert_with(|| Instant::now() + CHECK_INTERVAL);
        }

        let lowest = bounds.limit_without_memory(count).min(self.limit.unwrap_or(usize::MAX));
        self.limit = heap.is_overrun().then_some(lowest);
        self.limit
    }

    /// Closes as many connections as the heap requires, and returns their number.
    pub(crate) fn shed(&mut self, permits: &Permits, heap: &HeapLimit, bounds: &Bounds) -> usize {
        let closable = permits.taken().saturating_sub(bounds.min_connections());
        self.check_at = (closable > 0).then(|| Instant::now() + CHECK_INTERVAL);

        let overrun_bytes = heap.overrun_bytes();
        if overrun_bytes == 0 {
            self.limit = None;
        }

        let needed = overrun_bytes.saturating_sub(TOLERATED_BYTES).div_ceil(CONNECTION_BYTES);
        permits.close_newest(usize::try_from(needed).map_or(closable, |it| it.min(closable)))
    }
}
