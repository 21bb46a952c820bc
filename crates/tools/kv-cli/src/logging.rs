//! Prints log records on standard error, in the same form as errors.
//!
//! `RUST_LOG` replaces both the choice of records and their form with those for developers.

use std::env;
use std::io::Write;

use env_logger::Builder;
use log::LevelFilter;

use crate::escape;

/// Starts with warnings only. The options are not known yet, because parsing them can warn.
pub(crate) fn start() {
    if env::var_os("RUST_LOG").is_some() {
        Builder::from_default_env().format_timestamp(None).init();
        return;
    }

    Builder::new()
        .filter_level(LevelFilter::Warn)
        .filter_module("kv_client", LevelFilter::Debug)
        .format(|out, record| {
            writeln!(out, "kv-cli: {}", escape::visible(record.args().to_string().as_bytes()))
        })
        .init();
    log::set_max_level(LevelFilter::Warn);
}

/// Also prints the client's connections, redirects and retries.
pub(crate) fn be_verbose() {
    log::set_max_level(log::max_level().max(LevelFilter::Debug));
}
