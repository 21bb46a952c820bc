//! The settings of a cluster as people type them.

use std::time::Duration;

use kv_proto::Setting;
use kv_proto::settings::Unit;
use units::{Size, bare, duration, duration_text, whole};

/// Stands for the highest value of a setting.
const UNLIMITED: &str = "unlimited";

/// Below this, a size without a unit may be meant as megabytes or gigabytes.
const MIN_BARE_BYTES: u64 = 1 << 20;

/// Returns the value of a setting as an operator would type it.
pub fn setting_text(setting: Setting, value: u64) -> String {
    match setting.unit() {
        _ if value == u64::MAX => UNLIMITED.into(),
        Unit::Millis => duration_text(Duration::from_millis(value)),
        Unit::Bytes => {
            let text = Size(value).to_string();
            if lacks_size_unit(&text) { text + "B" } else { text }
        }
        _ => value.to_string(),
    }
}

/// Returns where the value in force comes from: the `cluster`, a `flag` of the node, or the
/// `default`. `stored` is the value that is set for the cluster, if there is one.
pub fn setting_origin(setting: Setting, stored: Option<u64>) -> &'static str {
    match setting.default_value() {
        _ if stored.is_some() => "cluster",
        Some(_) => "default",
        None => "flag",
    }
}

/// Parses the value of a setting, but does not check its range.
pub fn setting_value(setting: Setting, text: &str) -> Result<u64, String> {
    match setting.unit() {
        _ if text == UNLIMITED => Ok(u64::MAX),
        Unit::Millis => Ok(setting_duration(text)?.as_millis().try_into().unwrap_or(u64::MAX)),
        Unit::Bytes => setting_size(text),
        _ => whole(0..=u64::MAX)(text),
    }
}

/// Parses the duration of a setting, which needs a unit. etcd reads a retention of `72` as hours,
/// and 72 milliseconds would discard the history for good.
pub fn setting_duration(text: &str) -> Result<Duration, String> {
    match bare(text) {
        Some(number) => {
            Err(format!("the unit is missing: write {number}h, {number}m or {number}s"))
        }
        None => duration(text),
    }
}

/// Parses the size of a setting. A small one needs a unit, because a quota of 8 bytes would discard
/// the history too.
pub fn setting_size(text: &str) -> Result<u64, String> {
    if lacks_size_unit(text) {
        return Err(format!("the unit is missing: write {text}GiB, {text}MiB or {text}B"));
    }
    text.parse().map(|Size(bytes)| bytes)
}

fn lacks_size_unit(text: &str) -> bool {
    bare(text).is_some_and(|bytes| bytes < MIN_BARE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_they_are_shown() {
        for (setting, text) in [
            (Setting::KeepTime, "90s"),
            (Setting::SnapshotRate, "32MiB"),
            (Setting::Quota, "100000B"),
            (Setting::Quota, "8000000001"),
            (Setting::KeepRevisions, "10000"),
            (Setting::MaxLeases, "unlimited"),
        ] {
            let value = setting_value(setting, text).expect("it is valid");
            assert_eq!(setting_text(setting, value), text);
            assert!(setting_value(setting, "much").is_err_and(|why| why.contains("expected")));
        }
    }

    #[test]
    fn zero_needs_no_unit() {
        for setting in Setting::ALL {
            assert_eq!(setting_value(*setting, "0"), Ok(0));
        }
    }
}
