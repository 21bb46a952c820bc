//! The settings of a cluster as people type them.

use std::time::Duration;

use kv_proto::Setting;
use kv_proto::settings::Unit;

use crate::{Size, duration_text};

/// Stands for the highest value of a setting.
pub const UNLIMITED: &str = "unlimited";

/// Returns the value of a setting as an operator would type it.
pub fn setting_text(setting: Setting, value: u64) -> String {
    match setting.unit() {
        _ if value == u64::MAX => UNLIMITED.into(),
        Unit::Millis => duration_text(Duration::from_millis(value)),
        Unit::Bytes => Size(value).to_string(),
        _ => value.to_string(),
    }
}
