//! The tests of the crate, all through its public API, as one program.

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
