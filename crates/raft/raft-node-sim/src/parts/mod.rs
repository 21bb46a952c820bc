//! Building blocks for simulating other programs: a disk that loses unsynced data, a network that
//! loses, duplicates and delays messages, and a seeded random number generator.

pub mod disk;
pub mod silence;

#[doc(inline)]
pub use raft_core_sim::parts::{conditions, network, rng, schedule, tally, trace, violation};
