//! [`ClientCounters`]: counts the requests of clients for the metrics, and logs slow ones.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kv_node::replica::Request;
use kv_node::reply::reply_bytes;
use kv_proto::{RpcError, RpcReply};
use log::warn;
use pacing::LogThrottle;
use raft_driver::Histogram;

use crate::Reply;
use crate::permits::Permits;
use crate::slow_requests::SlowRequests;

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::clients::counters";

/// The shortest time between two warnings about slow requests.
const SLOW_PAUSE: Duration = Duration::from_secs(10);

/// Counters of the clients. Connections and bytes are those of the native protocol; the requests
/// include those of the gateway.
#[derive(Debug)]
pub struct ClientCounters {
    /// The origin of the arrival times that requests carry.
    started_at: Instant,
    /// A request that takes this long is logged.
    slow_after: Duration,
    slow_warnings: Mutex<LogThrottle>,
    pub slow: SlowRequests,
    pub(crate) permits: Arc<Permits>,
    pub connections: AtomicU64,
    pub refused_connections: AtomicU64,
    pub rejected_handshakes: AtomicU64,
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// The writes that an alarm has rejected.
    pub alarm_rejections: AtomicU64,
    /// Successful requests, in the order of [`OPERATIONS`].
    requests: [Histogram; OPERATIONS.len()],
    /// Failed requests, in the order of [`REASONS`].
    failures: [AtomicU64; REASONS.len()],
}

/// The kinds of requests. The last one stands for those of tools.
const OPERATIONS: [&str; 5] = ["put", "delete", "range", "transaction", "other"];

/// The name of each error in the order of [`RpcError::code`], and of later ones.
const REASONS: [&str; 21] = [
    "internal",
    "not_leader",
    "no_leader",
    "busy",
    "too_large",
    "empty_key",
    "future_revision",
    "compacted",
    "key_not_found",
    "lease_not_found",
    "invalid_options",
    "malformed",
    "unsupported_version",
    "too_many_in_flight",
    "shutting_down",
    "overwritten",
    "leadership_lost",
    "timeout",
    "diverged",
    "no_space",
    "other",
];

impl ClientCounters {
    pub(crate) fn new(slow_after: Duration) -> Self {
        Self {
            started_at: Instant::now(),
            slow_after,
            slow_warnings: Mutex::new(LogThrottle::new(SLOW_PAUSE)),
            // The console's list has a lower threshold than the log.
            slow: SlowRequests::new(slow_after / 3),
            permits: Arc::default(),
            connections: AtomicU64::new(0),
            refused_connections: AtomicU64::new(0),
            rejected_handshakes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            alarm_rejections: AtomicU64::new(0),
            requests: Default::default(),
            failures: Default::default(),
        }
    }

    /// Returns the number of accepted connections of all protocols, including the reserve.
    pub fn permits_taken(&self) -> usize {
        self.permits.taken()
    }

    /// Notes in requests when they have arrived.
    pub fn arrived(&self, requests: &mut [Request], now: Instant) {
        let arrived_nanos = self.nanos_at(now);
        for request in requests {
            request.waiter.arrived_nanos = arrived_nanos;
        }
    }

    /// Returns `now` as an arrival time.
    pub(crate) fn nanos_at(&self, now: Instant) -> u64 {
        let since_start = now.saturating_duration_since(self.started_at).as_nanos();
        u64::try_from(since_start).unwrap_or(u64::MAX)
    }

    /// Records the outcome and the latency of a request.
    pub(crate) fn responded(&self, reply: &Reply, now: Instant) {
        let arrived_at = self.started_at + Duration::from_nanos(reply.request_id.arrived_nanos);
        let took = now.saturating_duration_since(arrived_at);

        // The index in `OPERATIONS`.
        let operation = match &reply.result {
            Ok((_, RpcReply::Put(_))) => 0,
            Ok((_, RpcReply::Delete(_))) => 1,
            Ok((_, RpcReply::Range(_))) => 2,
            Ok((_, RpcReply::Transaction(_))) => 3,
            Ok(_) => 4,
            Err(error) => {
                if matches!(error, RpcError::Timeout { .. }) {
                    self.slow.add("failed", reply, took);
                }
                return self.failed(error);
            }
        };
        self.requests[operation].add(took);

        // Requests of tools, such as backups, are expected to take long.
        if took >= self.slow.threshold && operation < OPERATIONS.len() - 1 {
            self.slow.add(OPERATIONS[operation], reply, took);
            if took >= self.slow_after {
                self.warn_of_slow(OPERATIONS[operation], reply, took);
            }
        }
    }

    /// If consensus has taken the time, the event loop logs the stages.
    #[cold]
    fn warn_of_slow(&self, operation: &str, reply: &Reply, took: Duration) {
        let mut warnings = self.slow_warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.is_due((), Instant::now()) {
            let millis = took.as_millis();
            let bytes = reply_bytes(&reply.result);
            warn!(
                target: LOG_TARGET,
                "a slow {operation} took {millis} ms, for a response of about {bytes} bytes"
            );
        }
    }

    pub(crate) fn failed(&self, error: &RpcError) {
        if matches!(error, RpcError::Alarm(_)) {
            self.alarm_rejections.fetch_add(1, Ordering::Relaxed);
        }
        let reason = (error.code() as usize).min(REASONS.len() - 1);
        self.failures[reason].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the successful requests of each kind.
    pub fn requests(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        OPERATIONS.into_iter().zip(&self.requests)
    }

    /// Returns the number of failed requests for each reason.
    pub fn failures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASONS.into_iter().zip(self.failures.iter().map(|count| count.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_have_the_names_of_their_errors() {
        let counters = ClientCounters::new(Duration::MAX);
        counters.failed(&RpcError::NoSpace { node: 1 });
        counters.failed(&RpcError::Busy);
        counters.failed(&RpcError::Busy);
        let counted: Vec<_> = counters.failures().filter(|(_, count)| *count > 0).collect();
        assert_eq!(counted, [("busy", 2), ("no_space", 1)]);
    }
}
