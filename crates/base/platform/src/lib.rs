//! What several of the binaries ask of the operating system, on Linux and macOS.
//!
//! Nothing here is compiled conditionally, so the tests run the fallbacks for macOS on Linux too.
//!
//! This crate is internal: its API may change in any release.

mod core_dumps;
mod hangup;
mod open_files;

use std::path::PathBuf;

pub use core_dumps::{disable_core_dumps, with_original_core_dumps};
pub use hangup::ignores_hangup;
pub use open_files::{open_file_limit, raise_open_file_limit};

/// Returns the name that `hostname` prints.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns a path that starts this program again, even after an upgrade has replaced its binary.
pub fn own_program() -> PathBuf {
    // After a replacement, Linux appends " (deleted)" to the path, so only /proc/self/exe works.
    // That link is the last resort, because `ps` shows its process as "exe".
    let installed = std::env::current_exe().ok().filter(|path| path.exists());
    installed.unwrap_or_else(|| "/proc/self/exe".into())
}
