//! Building blocks for simulating other programs: a disk that loses unsynced data, a network that
//! loses, duplicates and delays messages, and a seeded random number generator.

pub mod conditions;
pub mod disk;
pub mod network;
pub mod rng;
pub mod schedule;
pub mod silence;
pub mod tally;
pub mod trace;
pub mod violation;
