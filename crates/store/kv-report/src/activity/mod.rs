//! Finds the busiest clients, prefixes and keys.
//!
//! A node keeps a bounded sample of single events (`sampler`) instead of counters for clients or
//! prefixes. So neither many clients nor many keys cost memory, any prefix can be examined
//! afterwards, and the [`ActivityReport`] can be cut to what one user may see. The console and
//! `kv-cli top` add up the reports of all nodes (`ranking`).
//!
//! The module reads no clock, and never sees the value of a key.
//!
//! # What is counted
//!
//! - `requests` counts reads and writes. A transaction is one request, and counts for the prefix
//!   that its keys share.
//! - `bytes` is the size of writes, responses and watch events, and `watches` are those open now.
//! - `changes` counts puts and deletions, including those by an expired lease.
//! - A prefix ends at one of the first eight slashes of a key. Keys are truncated to 256 bytes.
//! - An estimate omits rows with too few events in the sample.
//! - A user without the role root does not see the names of other clients.

mod ranking;
mod report;
mod sampler;

pub use ranking::{ClientRank, KeysRank, Order, Ranking};
pub use report::{ActivityReport, Client, Counts, Growth, Keys, Row, Variances};
pub use sampler::Sampler;
