//! The options with which `kv-cli` and `kv-backup` find a cluster and log in, so that both connect
//! in the same way.
//!
//! [`ConnectArgs`] has the flags. It completes them from a saved [`context`], the variables of
//! `etcdctl` or a directory of credentials. [`password`] reads passwords, and [`logins`] keeps the
//! tokens of `kv-cli login`. [`time`] parses the times that both tools accept. Every error is a
//! message that includes its remedy.
//!
//! [`Environment`] hands the options down to a child process, where [`load`] decides which apply.
//!
//! This crate is internal: its API may change in any release.

mod args;
pub mod context;
mod endpoints;
mod environment;
mod etcdctl;
mod inherited;
pub mod logins;
mod option;
pub mod password;
mod state_file;
pub mod time;
pub mod tls;

use std::env;
use std::path::PathBuf;

pub use args::{ConnectArgs, Fallbacks, duration};
pub use environment::Environment;
pub use inherited::load;
pub use state_file::create_state_directory;

/// The heading of these options in a help text.
pub const COMMON: &str = "Global options";

/// Returns the directory for what is kept between runs: in `$XDG_STATE_HOME` or `~/.local/state`.
pub fn state_directory() -> Option<PathBuf> {
    let state = match env::var_os("XDG_STATE_HOME") {
        Some(state) if !state.is_empty() => PathBuf::from(state),
        _ => env::home_dir()?.join(".local/state"),
    };
    Some(state.join("kv-cli"))
}
