//! The tests of the crate, all through its public API, as one program.

mod common;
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
mod portable;
mod recent;
mod repair;
mod reuse;
mod thread;
