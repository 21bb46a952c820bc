//! Sizes and settings as people read them.

use std::time::Duration;

use flags::{Size, duration_text};
use kv_client::kv_proto::Setting;
use kv_client::kv_proto::settings::Unit;

/// Stands for the highest value of a setting.
pub const UNLIMITED: &str = "unlimited";

/// Formats a size with a suitable unit and one decimal place.
pub fn size_text(bytes: u64) -> String {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => {
            let tenths = (u128::from(bytes) * 10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} bytes"),
    }
}

/// Returns the value of a setting as an operator would type it.
pub fn setting_text(setting: Setting, value: u64) -> String {
    match setting.unit() {
        _ if value == u64::MAX => UNLIMITED.into(),
        Unit::Millis => duration_text(Duration::from_millis(value)),
        Unit::Bytes => Size(value).to_string(),
        _ => value.to_string(),
    }
}
