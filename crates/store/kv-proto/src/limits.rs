//! Limits on sizes and counts, which a server announces in its handshake.

use serde::{Deserialize, Serialize};

use crate::error::{Part, RpcError};
use crate::settings::{ClusterSettings, Setting};
use crate::transaction::MAX_STEPS;

/// An upper bound on the frame body of a request, in bytes, regardless of the handshake.
pub const MAX_FRAME_BYTES: usize = 16 << 20;

/// An upper bound on the frame body of a response, in bytes. The largest one is an event with two
/// values of 10 MiB, behind a batch of other events.
pub const MAX_RESPONSE_FRAME_BYTES: usize = 24 << 20;

/// The default and the minimum of [`Setting::MaxRequestBytes`]. etcd has the same default.
pub const DEFAULT_REQUEST_BYTES: u32 = 3 << 19;

/// The maximum of [`Setting::MaxRequestBytes`], which is the maximum that etcd recommends.
pub const HIGHEST_REQUEST_BYTES: u32 = 10 << 20;

/// The maximum of [`Setting::MaxTxnOps`].
pub const HIGHEST_TXN_OPS: u32 = 16_384;

/// [`Setting::MaxTxnOps`] applies separately to the comparisons and to both branches.
const LISTS_PER_TXN: u32 = 3;

/// The maximum number of steps in a transaction under raised limits.
pub(crate) const HIGHEST_STEPS: usize = (LISTS_PER_TXN * HIGHEST_TXN_OPS) as usize;

/// etcd measures a request in protobuf, which is more compact than this protocol. These allowances,
/// for each step and for the whole request, let a request fit that etcd would accept.
const STEP_ALLOWANCE_BYTES: u32 = 32;
const REQUEST_ALLOWANCE_BYTES: u32 = 8 << 10;

/// Limits of one server. A request beyond a limit fails with an error that names the limit.
///
/// A node admits requests up to the limits [of the cluster's settings](Self::of). Replicas validate
/// each command again, against limits that depend only on the feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Maximum key size, in bytes.
    pub max_key_bytes: u32,
    /// Maximum value size, in bytes.
    pub max_value_bytes: u32,
    /// Maximum body size of a request frame, in bytes.
    pub max_request_bytes: u32,
    /// Maximum total size of the keys and values in one reply, in bytes. A longer range is
    /// truncated and can be continued. At least one key-value pair is always sent.
    pub max_reply_bytes: u32,
    /// Maximum number of key-value pairs in one reply.
    pub max_reply_pairs: u32,
    /// Maximum number of requests in flight on one connection.
    pub max_in_flight: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_key_bytes: 4 << 10,
            max_value_bytes: 1 << 20,
            max_request_bytes: DEFAULT_REQUEST_BYTES,
            max_reply_bytes: 4 << 20,
            max_reply_pairs: 10_000,
            max_in_flight: 1_024,
        }
    }
}

impl Limits {
    /// Returns the limits that these settings ask for.
    pub fn of(settings: &ClusterSettings) -> Self {
        Self::of_values(
            settings.limit(Setting::MaxRequestBytes),
            settings.limit(Setting::MaxTxnOps),
        )
    }

    /// As [`of`](Self::of), for the values of `max-request-bytes` and `max-txn-ops`.
    #[inline]
    pub fn of_values(request_bytes: u64, txn_ops: u64) -> Self {
        // Releases up to 0.2.0 stored any value for `max-request-bytes`.
        let narrow = |value| u32::try_from(value).unwrap_or(u32::MAX);
        let bytes = narrow(request_bytes).clamp(DEFAULT_REQUEST_BYTES, HIGHEST_REQUEST_BYTES);
        let steps = LISTS_PER_TXN * narrow(txn_ops).min(HIGHEST_TXN_OPS);
        if bytes == DEFAULT_REQUEST_BYTES && steps as usize <= MAX_STEPS {
            return Self::default();
        }

        let allowance = REQUEST_ALLOWANCE_BYTES + steps * STEP_ALLOWANCE_BYTES;
        Self { max_value_bytes: bytes, max_request_bytes: bytes + allowance, ..Self::default() }
    }

    /// Returns the limits of the highest settings. They decide the results of log entries at
    /// feature level 7, so other values would need a new level.
    #[inline]
    pub fn highest() -> Self {
        Self::of_values(HIGHEST_REQUEST_BYTES.into(), HIGHEST_TXN_OPS.into())
    }

    /// Returns the maximum number of comparisons and operations in all branches of a transaction.
    pub fn max_txn_steps(&self) -> usize {
        if self.are_raised() { HIGHEST_STEPS } else { MAX_STEPS }
    }

    /// Raising either setting raises the size of a request, because of the allowances.
    fn are_raised(&self) -> bool {
        self.max_request_bytes > DEFAULT_REQUEST_BYTES
    }

    /// Returns the limits for imports and writes with a write ID: a value may fill the whole
    /// request, as in etcd. Other writes may reach a replica that would reject such a value.
    #[must_use]
    pub fn with_long_values(&self) -> Self {
        Self { max_value_bytes: self.max_request_bytes, ..*self }
    }

    /// As [`with_long_values`](Self::with_long_values), for the limits [of a cluster](Self::of).
    /// Raised limits stay unchanged: they allow long values in every write, and a value must not
    /// fill the allowance for the encoding.
    #[must_use]
    pub fn for_long_writes(&self) -> Self {
        if self.are_raised() { *self } else { self.with_long_values() }
    }

    /// Checks a key to store, or the first key of a range.
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), RpcError> {
        if key.is_empty() {
            return Err(RpcError::EmptyKey);
        }
        check_size(Part::Key, key.len(), self.max_key_bytes)
    }

    /// Checks the end of a range. It may be one byte longer than the longest key, to be the
    /// successor of that key.
    pub(crate) fn check_range_end(&self, range_end: &[u8]) -> Result<(), RpcError> {
        let limit = self.max_key_bytes.saturating_add(1);
        check_size(Part::RangeEnd, range_end.len(), limit)
    }

    pub(crate) fn check_value(&self, value: &[u8]) -> Result<(), RpcError> {
        check_size(Part::Value, value.len(), self.max_value_bytes)
    }
}

fn check_size(part: Part, size_bytes: usize, limit_bytes: u32) -> Result<(), RpcError> {
    if size_bytes <= limit_bytes as usize {
        return Ok(());
    }
    Err(RpcError::TooLarge {
        part,
        size_bytes: size_bytes as u64,
        limit_bytes: u64::from(limit_bytes),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_pair_fits_a_request_and_a_reply() {
        let limits = Limits::default();
        let pair = limits.max_key_bytes + limits.max_value_bytes;
        assert!(pair + 64 <= limits.max_request_bytes);
        assert!(pair <= limits.max_reply_bytes);
    }
}
