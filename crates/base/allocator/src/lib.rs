//! Counts the live heap of a binary, and returns its freed memory to the system.
//!
//! A binary declares [`Counting`] as its global allocator, and calls [`return_freed_memory`]. A
//! library must do neither, because both affect the whole process. Depending on this crate has no
//! effect.
//!
//! The memory still comes from the system's allocator: `docs/internals/design/alternatives.md`
//! compares it with others. This is the only crate with unsafe code, because Rust has no safe way
//! to wrap an allocator, or to call `mallopt` and `malloc_trim`.
//!
//! This crate is internal: its API may change in any release.

mod counting;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc;

pub use counting::{Counting, live_bytes};

/// From now on, returns freed memory to the system within seconds. Does nothing without glibc.
pub fn return_freed_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::start();
}

/// Makes [`return_freed_memory`] act within a tenth of a second, once. This call is cheap.
pub fn return_freed_memory_soon() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::hurry();
}

/// Lets all threads allocate from one arena. Call this before any thread starts. Does nothing
/// without glibc.
///
/// Each arena keeps a few megabytes despite [`return_freed_memory`], and short-lived threads leave
/// many arenas behind. The price is that threads wait for each other's larger allocations.
pub fn share_one_arena() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::share_one_arena();
}
