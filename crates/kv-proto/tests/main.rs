//! The tests of the crate, all through its public API, as one program.

// The released types are encoded through the current ones, so a test of them covers both.
#![allow(deprecated)]

mod errors;
mod fuzz;
mod golden;
mod imports;
mod leases_and_watches;
mod quotas;
mod retries;
mod round_trips;
mod rules;
mod transactions;
