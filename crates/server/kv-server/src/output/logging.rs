//! The log of a node: its format, and how much it contains.

use std::fmt::Display;
use std::io::{Write, stderr};
use std::sync::atomic::{AtomicBool, Ordering};

use anstream::{AutoStream, ColorChoice};
use clap::ValueEnum;
use env_logger::{Builder, Env, Target};
use jiff::Timestamp;
use log::{Level, LevelFilter};
use serde_json::json;

/// How lines of the log are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    #[default]
    Text,
    /// One JSON object per line, with time, level and message
    Json,
}

/// Whether the log is JSON. Lines that bypass the logger must have the same format.
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Starts the log, which is written to `target`. `RUST_LOG`, if set, overrides `is_verbose`.
pub fn start(format: LogFormat, is_verbose: bool, target: Target) {
    IS_JSON.store(format == LogFormat::Json, Ordering::Relaxed);

    // The logger detects a terminal only if it writes to standard error itself, not through a pipe.
    let style = match AutoStream::choice(&stderr()) {
        ColorChoice::Never => "never",
        _ => "always",
    };

    // The logger accepts debug lines, so that `set_verbose` can turn them on later.
    let environment = Env::default().default_filter_or("debug").default_write_style_or(style);
    let mut builder = Builder::from_env(environment);
    builder.format_target(false).format_timestamp_millis().target(target);
    if format == LogFormat::Json {
        builder.format(|out, record| out.write_all(&object(record.level(), record.args())));
    }

    builder.init();
    set_verbose(is_verbose);
}

/// Sets how much is logged from now on. Has no effect if `RUST_LOG` is set.
pub(crate) fn set_verbose(is_verbose: bool) {
    if std::env::var_os("RUST_LOG").is_none() {
        log::set_max_level(if is_verbose { LevelFilter::Debug } else { LevelFilter::Info });
    }
}

/// Logs only warnings and errors from now on, for commands whose output is for a person. Has no
/// effect if `RUST_LOG` is set.
pub fn set_quiet() {
    if std::env::var_os("RUST_LOG").is_none() {
        log::set_max_level(LevelFilter::Warn);
    }
}

/// Returns a line that is no part of the log, but stands between its lines.
pub(crate) fn line(level: Level, what: &dyn Display) -> Vec<u8> {
    if IS_JSON.load(Ordering::Relaxed) {
        object(level, what)
    } else {
        format!("kv-server: {what}\n").into_bytes()
    }
}

fn object(level: Level, what: &dyn Display) -> Vec<u8> {
    let time = format!("{:.3}", Timestamp::now());
    let level = level.as_str().to_ascii_lowercase();
    let object = json!({ "time": time, "level": level, "message": what.to_string() });
    format!("{object}\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_one_line_with_a_time_that_programs_read() {
        let bytes = object(Level::Warn, &"two\nlines");
        let text = std::str::from_utf8(&bytes).expect("it is text");
        assert_eq!(text.matches('\n').count(), 1);
        let read: serde_json::Value = serde_json::from_str(text).expect("it is JSON");
        assert_eq!((&read["level"], &read["message"]), (&json!("warn"), &json!("two\nlines")));
        let time = read["time"].as_str().expect("it is text");
        assert_eq!(time.len(), "2026-01-01T00:00:00.000Z".len());
        assert!(time.parse::<Timestamp>().is_ok(), "{time}");
    }
}
