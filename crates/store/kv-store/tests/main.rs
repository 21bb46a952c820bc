//! The tests of the crate, all through its public API, as one program.
//!
//! `crash`, `full` and `damage` enumerate the faults of a simulated disk, which also reorders
//! unsynced changes. They cover appends, garbage collection and snapshots. `histories`, `sweeps`
//! and `rights` compare the store with simpler models, and each has a variable for more cases.

mod behind;
mod cluster;
mod cold_reads;
mod commits;
mod crash;
mod current;
mod damage;
mod feed;
mod full;
mod fuzz;
mod histories;
mod identities;
mod imports;
mod leases;
mod log;
mod model;
mod no_room;
mod old_data;
mod pages;
mod pending_ranges;
mod pins;
mod prefix_quotas;
mod quota;
mod rejections;
mod restart;
mod retention;
mod rights;
mod rights_and_retries;
mod rules;
mod salvage;
mod snapshot;
mod space;
mod standby;
mod standby_format;
mod steps;
mod support;
mod sweeps;
mod transactions;
