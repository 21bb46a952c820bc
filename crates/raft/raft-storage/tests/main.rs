//! The tests of the crate, all through its public API, as one program.
//!
//! The log, the store and the simulators share the disk in `raft-node-sim/src/parts/disk`. It tears
//! writes at sector boundaries, forgets unsynced data, and flips, zeroes, swaps and loses sectors.
//! Simulators draw those faults from a seed, whereas `crash`, `damage` and `faults` enumerate them,
//! down to every bit of a small log.

mod common;
mod contract;
mod copy_on_write;
mod crash;
mod damage;
mod faults;
mod files;
mod full;
mod fuzz;
mod golden;
mod inspect;
mod log;
mod model;
mod names;
mod portable;
mod recent;
mod repair;
mod reuse;
mod stored;
mod thread;
