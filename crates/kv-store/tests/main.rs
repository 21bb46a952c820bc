//! The tests of the crate, all through its public API, as one program.

mod behind;
mod cluster;
mod crash;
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
mod pages;
mod pending_ranges;
mod rejections;
mod restart;
mod retention;
mod rights;
mod rights_and_retries;
mod rules;
mod snapshot;
mod steps;
mod support;
mod transactions;
