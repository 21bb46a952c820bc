//! [`RequestLimits`]: the limits that a node admits requests under.
//!
//! The settings ask for limits, and the feature level decides whether those apply. A node uses the
//! level that it has applied, and a level never falls. So a large request reaches neither the log
//! nor a node that cannot read it. A request that lacks only the level asks the leader to raise it.
//!
//! Limits are settings in the log, so commands need not carry them, and all replicas reject the
//! same commands.

use kv_proto::levels::{LARGE_REQUESTS_LEVEL, wanted_level};
use kv_proto::{ClusterSettings, LimitKind, Limits, RpcError, SettingsChange};

/// Returns the feature level at which the values of a change are in force.
pub(crate) fn level_for(change: &SettingsChange) -> u32 {
    let mut changed = ClusterSettings::default();
    changed.apply(change);
    wanted_level(&changed)
}

/// The limits of a node at one moment.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// What the settings ask for. Clients are told these limits, so that a request reaches the
    /// node, which can raise the level or explain a rejection.
    pub configured: Limits,
    pub in_force: Limits,
}

impl RequestLimits {
    pub(crate) fn new(configured: Limits, feature_level: u32) -> Self {
        let is_supported = feature_level >= LARGE_REQUESTS_LEVEL;
        let in_force = if is_supported { configured } else { Limits::default() };
        Self { configured, in_force }
    }

    /// Names the cause in the error of a request that lacks only the feature level.
    #[cold]
    pub(crate) fn explain(error: RpcError) -> RpcError {
        let (actual, limit, unit) = match error {
            RpcError::TooLarge { size_bytes, limit_bytes, .. } => {
                (size_bytes, limit_bytes, "bytes")
            }
            RpcError::LimitExceeded {
                limit: LimitKind::TxnSteps,
                actual: Some(steps),
                maximum,
            } => (steps, maximum, "transaction steps"),
            _ => return error,
        };

        // Not `LevelMissing`, which a client would retry until its timeout.
        RpcError::invalid(format!(
            "request is too large: {actual} {unit} exceed the limit of {limit}; the raised limits \
             need feature level {LARGE_REQUESTS_LEVEL}, but a member is down or runs an older \
             release: see 'kv-cli status'"
        ))
    }
}
