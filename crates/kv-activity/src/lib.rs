//! Finds the busiest clients, prefixes and keys. An internal crate.
//!
//! A node keeps a bounded sample of single events (`sampler`) instead of counters for clients or
//! prefixes. So neither many clients nor many keys cost memory, any prefix can be examined
//! afterwards, and the [`Report`] can be cut to what one user may see. The console and `kv-cli top`
//! add up the reports of all nodes (`ranking`).
//!
//! The crate reads no clock, and never sees the value of a key.

mod ranking;
mod report;
mod sampler;

pub use ranking::{ClientRank, KeysRank, Order, Ranking};
pub use report::{Client, Counts, Growth, Keys, Report, Row, Variances};
pub use sampler::Sampler;
