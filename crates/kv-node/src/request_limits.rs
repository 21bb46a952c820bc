//! [`RequestLimits`]: the limits that a node admits requests under.
//!
//! The settings ask for limits, and the feature level decides whether those apply. A node uses the
//! level that it has applied, and a level never falls. So a large request reaches neither the log
//! nor another node before every member can read it.

use kv_proto::levels::LARGE_REQUESTS_LEVEL;
use kv_proto::{LimitKind, Limits, Part, RpcError};

/// The limits of a node at one moment.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// What the settings ask for. Clients are told these limits, so that a request reaches the
    /// node, which can [explain](Self::explain) a rejection.
    pub configured: Limits,
    pub in_force: Limits,
}

impl RequestLimits {
    pub(crate) fn new(configured: Limits, feature_level: u32) -> Self {
        let is_supported = feature_level >= LARGE_REQUESTS_LEVEL;
        let in_force = if is_supported { configured } else { Limits::default() };
        Self { configured, in_force }
    }

    /// Checks the size of a whole request.
    #[inline]
    pub fn check_size(&self, size_bytes: usize) -> Result<(), RpcError> {
        let size_bytes = size_bytes as u64;
        let limit_bytes = u64::from(self.in_force.max_request_bytes);
        if size_bytes > limit_bytes {
            return Err(RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes });
        }
        Ok(())
    }

    /// Names the cause if a request was rejected only because the feature level is too low.
    #[cold]
    pub fn explain(&self, error: RpcError) -> RpcError {
        let Limits { max_request_bytes, max_value_bytes, .. } = self.configured;
        let (actual, limit, configured, unit) = match error {
            RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes } => {
                (size_bytes, limit_bytes, u64::from(max_request_bytes), "bytes")
            }
            RpcError::TooLarge { part: Part::Value, size_bytes, limit_bytes } => {
                (size_bytes, limit_bytes, u64::from(max_value_bytes), "bytes")
            }
            RpcError::LimitExceeded {
                limit: LimitKind::TxnSteps,
                actual: Some(steps),
                maximum,
            } => (steps, maximum, self.configured.max_txn_steps() as u64, "transaction steps"),
            _ => return error,
        };
        if actual > configured {
            return error;
        }

        // Not `LevelMissing`, which a client would retry until its timeout.
        RpcError::invalid(format!(
            "request is too large: {actual} {unit} exceed the limit of {limit}; the raised limits \
             need feature level {LARGE_REQUESTS_LEVEL}, but a member is down or runs an older \
             release: see 'kv-cli status'"
        ))
    }
}
