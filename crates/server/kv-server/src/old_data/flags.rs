//! The defaults that earlier releases have written into the file `flags`.
//!
//! A value that differs from that file counts as a changed flag, and replaces the cluster's
//! setting. An upgrade must not do that.

use kv_proto::{ClusterSettings, Setting};

/// The default of `--keep-time` in version 0.1.1, which recorded it without a unit.
const FIRST_KEEP_TIME_MILLIS: u64 = 5 * 60 * 1000;

pub(crate) const KEEP_TIME_MILLIS: u64 = 24 * 60 * 60 * 1000;
const LOG_KEEP_ENTRIES: u64 = 10_000;
pub(crate) const SNAPSHOT_RATE: u64 = 32 << 20;

/// Returns the values to record for these flags.
pub(crate) fn with_former_defaults(
    flags: &ClusterSettings,
    is_keep_time_implied: bool,
) -> ClusterSettings {
    let missing =
        [(Setting::LogKeepEntries, LOG_KEEP_ENTRIES), (Setting::SnapshotRate, SNAPSHOT_RATE)];
    let implied = is_keep_time_implied.then_some((Setting::KeepTime, KEEP_TIME_MILLIS));
    let implied: ClusterSettings = implied.into_iter().collect();
    implied.or(flags).or(&missing.into_iter().collect())
}

/// Returns true if a recorded value differs from `flags` only because the default has changed.
pub(crate) fn is_former_keep_time(setting: Setting, value: &str, flags: &ClusterSettings) -> bool {
    setting == Setting::KeepTime
        && value.parse() == Ok(FIRST_KEEP_TIME_MILLIS)
        && flags.get(setting) == Some(KEEP_TIME_MILLIS)
}
