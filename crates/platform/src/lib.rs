//! What both `kv-server` and `kv-cli` ask of the operating system, on Linux and on macOS.
//!
//! Nothing here is compiled conditionally, so the tests run the fallbacks for macOS on Linux too.
//!
//! This crate is internal: its API may change in any release.

mod hangup;
mod open_files;

pub use hangup::ignores_hangup;
pub use open_files::{open_file_limit, raise_open_file_limit};

/// Returns the name that `hostname` prints.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
