//! Has no code: its manifest lets different builds share compiled crates.
//!
//! Cargo resolves features for the packages that a command selects. If one feature of `syn` or
//! `libc` differs between two commands, cargo compiles everything that depends on it again,
//! including the store and TLS. This crate enables the features that would differ. The technique is
//! known as a *workspace hack*.
//!
//! * Its dependencies serve `cargo install`, which builds one program at a time. `kv-server`,
//!   `kv-cli` and `kv-backup` all depend on this crate. After an update of dependencies, a test in
//!   `xtask/release/src/install.rs` names any new difference.
//! * Its dev-dependencies enable every feature that anything in the workspace uses. So
//!   `cargo test -p CRATE -p shared-features` reuses the build of `cargo test`, and compiles only
//!   what `CRATE` needs. `cargo xtask tidy` names anything that the list lacks.
//!
//! This crate is internal: its API may change in any release.
