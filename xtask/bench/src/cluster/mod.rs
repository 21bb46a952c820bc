//! Benchmarks of whole clusters, which run as real processes with synced logs.
//!
//! Each public module is one command. [`throughput`] is the default command, and the place to
//! start reading.

pub(crate) mod bad_days;
pub(crate) mod control_plane;
pub(crate) mod growth;
pub(crate) mod leases;
pub(crate) mod memory;
pub(crate) mod quiet;
pub(crate) mod repair;
pub(crate) mod scale;
pub(crate) mod state;
pub(crate) mod tenants;
pub(crate) mod throughput;
pub(crate) mod watches;

// Starting processes.
mod background;
mod certificates;
mod nodes;
mod program;
mod run_dir;
mod server;

// Generating load.
mod client;
mod etcd_load;
mod generator;
mod shape;
mod site;
mod system;
mod values;

// Measuring and reporting.
mod disk;
mod numbers;
mod report;
mod usage;
mod volume;
