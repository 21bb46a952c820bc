//! The integration tests of `kv-cli`, linked as one binary.
//!
//! The helpers differ in how they run the command: `runs` runs it once, `desk` in a shell script,
//! `live` in the background, and `prompt` on a pseudo-terminal. `fake` is a scripted server.

mod apply;
mod bench;
mod cli;
mod commands;
mod copies;
mod desk;
mod exports;
#[allow(dead_code, unreachable_pub, reason = "each test file uses a part of it")]
#[path = "../../../client/kv-client/tests/fake/mod.rs"]
mod fake;
mod formats;
mod habits;
mod imports;
mod keys;
mod live;
mod locks;
mod moves;
mod progress;
mod prompt;
mod recipes;
mod reloads;
mod runs;
mod secrets;
mod sessions;
mod snapshots;
mod takeover;
mod undo;
mod ways_back;
