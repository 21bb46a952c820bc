//! Arguments of `quota`.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use units::{Size, whole};

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaAction {
    /// List the limited prefixes that you may read, with their usage
    #[command(alias = "ls")]
    List,
    /// Limit the keys under a prefix, or replace its limits
    Set(SetArgs),
    /// Remove the quota of a prefix
    #[command(alias = "rm")]
    Remove {
        /// The prefix, as it was set
        prefix: OsString,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// The prefix. A key counts only for the quota with the longest prefix
    pub(crate) prefix: OsString,
    /// The limit of the current keys and values, such as 100MiB
    #[arg(long, value_name = "SIZE", required_unless_present = "keys")]
    pub(crate) size: Option<Size>,
    /// The limit of the number of keys
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) keys: Option<u64>,
    /// Apply the limits to each child of the prefix, which ends with the next /
    #[arg(long)]
    pub(crate) each_child: bool,
    /// Do not ask before the first quota, which may shorten the history
    #[arg(short, long)]
    pub(crate) yes: bool,
}
