//! What the commands of `cargo xtask` share: errors, builds, and the sources of releases.
//! An internal crate.
//!
//! This package has no dependencies, so that `cargo xtask demo` starts to build the server within
//! seconds. Code that needs a dependency belongs in one of the packages below this one.

pub mod failure;
pub mod releases;
pub mod toolchain;
pub mod workspace;
