//! Arguments of `top`.

use std::ffi::OsString;

use clap::{Args, ValueEnum};
use kv_report::activity::Order;
use units::whole;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Include only keys that start with this prefix
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    pub(crate) prefix: OsString,
    /// What to rank by
    #[arg(long, value_name = "WHAT", value_enum, default_value = "requests")]
    pub(crate) by: Measure,
    /// Cover the last hour instead of the last minute
    #[arg(long)]
    pub(crate) hour: bool,
    /// The number of rows in each table
    #[arg(long, value_name = "N", default_value = "10", value_parser = whole(1..=1000_usize))]
    pub(crate) limit: usize,
    /// Refresh every second, until Ctrl-C
    #[arg(long)]
    pub(crate) watch: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Measure {
    Requests,
    Bytes,
    Watches,
    Changes,
    Growth,
}

impl From<Measure> for Order {
    fn from(measure: Measure) -> Self {
        match measure {
            Measure::Requests => Self::Requests,
            Measure::Bytes => Self::Bytes,
            Measure::Watches => Self::Watches,
            Measure::Changes => Self::Changes,
            Measure::Growth => Self::Growth,
        }
    }
}
