//! Has no code: its manifest lets `kv-server`, `kv-cli` and `kv-backup` share compiled crates.
//!
//! `cargo install` resolves features for one program at a time. If one feature of `syn` or `libc`
//! differs, cargo compiles everything that depends on it again, including the store and TLS. So all
//! three programs depend on this crate, which enables the features that differ below those.
//! The technique is known as a *workspace hack*.
//!
//! After an update of dependencies, a test in `xtask/release/src/install.rs` names any new
//! difference.
//!
//! This crate is internal: its API may change in any release.
