//! The arguments of `export`.

use std::ffi::OsString;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use units::whole;

use crate::args::commands::AlwaysPrefix;

/// Arguments of `export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Include only keys that start with this prefix
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    pub(crate) prefix: OsString,
    #[command(flatten)]
    _always: AlwaysPrefix,
    /// Export the keys as of revision N
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) revision: Option<u64>,
    /// Resume an interrupted export after this key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true, conflicts_with = "format")]
    pub(crate) after: Option<OsString>,
    /// Write a configuration file for 'apply', with names relative to the prefix [default: JSON
    /// Lines with whole keys]
    #[arg(long, ignore_case = true)]
    pub(crate) format: Option<ExportFormat>,
    /// With --format, split keys into nested fields at this text
    #[arg(long, value_name = "TEXT", default_value = "/", requires = "format")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) separator: String,
    /// With --format, write leased keys like any others instead of failing
    #[arg(long, requires = "format")]
    pub(crate) ignore_leases: bool,
}

/// The formats of configuration files. Doc comments on the variants would lengthen the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExportFormat {
    #[value(alias = "yml")]
    Yaml,
    Json,
    #[value(alias = "dotenv")]
    Env,
}
