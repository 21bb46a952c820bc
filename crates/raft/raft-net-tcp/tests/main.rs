//! The tests of the crate, all through its public API, as one program.

mod changes;
mod common;
mod compression;
mod delivery;
mod directories;
mod discovery;
mod distance;
mod format;
mod fuzz;
mod handshake;
mod hostile;
mod introductions;
mod liveness;
mod snapshots;
