//! Building blocks for simulating other programs: a network that loses, duplicates and delays
//! messages, a queue of events, and a seeded random number generator.

pub mod conditions;
pub mod network;
pub mod rng;
pub mod schedule;
pub mod tally;
pub mod trace;
pub mod violation;
