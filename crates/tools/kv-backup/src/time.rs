//! Times and durations on the command line. `kv-cli` has the same parser for times.

use kv_connect::time::TimeError;
pub(crate) use kv_connect::time::{Zone, now_millis, rfc_3339};

use crate::failure::Failure;

impl From<TimeError> for Failure {
    fn from(error: TimeError) -> Self {
        Self::usage(error.to_string())
    }
}

/// Parses a duration. Elsewhere a bare number means milliseconds, but `--keep 7` must not.
pub(crate) fn duration_with_unit(text: &str) -> Result<std::time::Duration, String> {
    if text.trim().parse::<f64>().is_ok() {
        return Err(format!("the unit is missing: write {text}m, {text}h or {text}d"));
    }
    kv_connect::duration(text.trim())
}
