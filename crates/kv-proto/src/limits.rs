//! Limits on sizes and counts, which a server announces in its handshake.

use serde::{Deserialize, Serialize};

use crate::error::{Error, Part};

/// The maximum frame body that either peer accepts, in bytes, regardless of the handshake.
pub const MAX_FRAME_BYTES: usize = 16 << 20;

/// Limits of one server. A request beyond a limit fails with an error that names the limit.
///
/// Replicas revalidate commands when applying them, so all nodes must have the same limits.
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
            max_request_bytes: 3 << 19,
            max_reply_bytes: 4 << 20,
            max_reply_pairs: 10_000,
            max_in_flight: 1_024,
        }
    }
}

impl Limits {
    /// Returns the largest frame body that a server with these limits sends, in bytes, capped at
    /// [`MAX_FRAME_BYTES`]. A client limits its frame reader to this size.
    pub fn max_response_frame_bytes(&self) -> usize {
        let largest_pair = self.max_key_bytes as usize + self.max_value_bytes as usize;
        let raw = (self.max_reply_bytes as usize).max(largest_pair);
        raw.saturating_add(wire::codec::MAX_METADATA_BYTES).min(MAX_FRAME_BYTES)
    }

    /// Returns the limits for imports and writes with a write ID: a value may fill the whole
    /// request, as in etcd. Other writes may reach a replica that would reject such a value.
    #[must_use]
    pub fn with_long_values(&self) -> Self {
        Self { max_value_bytes: self.max_request_bytes, ..*self }
    }

    /// Checks a key to store, or the first key of a range.
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        check_size(Part::Key, key.len(), self.max_key_bytes)
    }

    /// Checks the end of a range. It may be one byte longer than the longest key, to be the
    /// successor of that key.
    pub(crate) fn check_range_end(&self, range_end: &[u8]) -> Result<(), Error> {
        let limit = self.max_key_bytes.saturating_add(1);
        check_size(Part::RangeEnd, range_end.len(), limit)
    }

    pub(crate) fn check_value(&self, value: &[u8]) -> Result<(), Error> {
        check_size(Part::Value, value.len(), self.max_value_bytes)
    }
}

fn check_size(part: Part, size_bytes: usize, limit_bytes: u32) -> Result<(), Error> {
    if size_bytes <= limit_bytes as usize {
        return Ok(());
    }
    Err(Error::TooLarge {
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

    #[test]
    fn a_server_that_claims_huge_limits_is_not_believed() {
        let limits = Limits { max_reply_bytes: u32::MAX, ..Limits::default() };
        assert_eq!(limits.max_response_frame_bytes(), MAX_FRAME_BYTES);
    }
}
