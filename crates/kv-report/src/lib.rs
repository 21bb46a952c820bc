//! What a Quorate node reports about itself. An internal crate.
//!
//! - A [`Limit`] is something that can run out or expire.
//! - [`activity`] samples and ranks the busiest clients and keys.
//! - [`setting_text`] and [`setting_value`] write and read the value of a setting.

pub mod activity;
mod limits;
mod setting;

pub use limits::{Limit, Measure, Resource};
pub use setting::{UNLIMITED, setting_duration, setting_size, setting_text, setting_value};
