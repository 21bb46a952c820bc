//! `cargo xtask bench`: compares figures that are measured in one run on one machine.
//!
//! [`cluster`] compares the whole store with other systems, and [`core`] compares raft-core with
//! raft-rs. [`storage`] compares the log with the bare disk, and measures the store.
//! [`instructions`] counts the instructions of a put and a get, and fails if they have increased.

mod cluster;
mod core;
mod instructions;
mod storage;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use xtask::failure;

#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Benchmark a three-node cluster, or a single component
    #[command(args_conflicts_with_subcommands = true)]
    Bench {
        #[command(subcommand)]
        part: Option<Bench>,
        #[command(flatten)]
        options: cluster::throughput::Options,
    },
}

#[derive(Subcommand, Debug)]
enum Bench {
    /// Measure Kubernetes' traffic at a fixed rate, and find the highest rate (needs Go)
    ControlPlane(cluster::control_plane::Options),
    /// Measure backups, replacements and restores of a large store (needs Go, etcdctl and etcdutl)
    Repair(cluster::repair::Options),
    /// Benchmark raft-core against the `raft` crate, without disk, network or clock
    Core(core::Options),
    /// Count the instructions of a put and a get, and compare with the baseline (needs valgrind)
    Instructions(instructions::Options),
    /// Benchmark the write-ahead log against raw disk writes, and the store
    Storage(storage::Options),
    /// Measure how a node's CPU time grows with the size of a request, as root and a limited user
    Growth(cluster::growth::Options),
    /// Benchmark three nodes with a million leases
    Leases,
    /// Measure the memory of a member with a million keys (needs Go)
    Memory(cluster::memory::Options),
    /// Measure the daily disk writes and the memory of a small, quiet cluster (needs Go and root)
    Quiet(cluster::quiet::Options),
    /// Benchmark a small put beside a slow disk, a dead leader and a flood (needs strace)
    BadDays(cluster::bad_days::Options),
    /// Benchmark long reads, watches and large deletions at 100 000 and at a million keys
    Scale(cluster::scale::Options),
    /// Benchmark three nodes with a large state: starts, reads, backups, and the use of the disk
    State(cluster::state::Options),
    /// Measure what 99 tenants notice of one that floods, grows or churns (needs Go)
    Tenants(cluster::tenants::Options),
    /// Benchmark three nodes with ten thousand watchers, half of which never read
    Watches,
}

fn main() -> ExitCode {
    let Task::Bench { part, options } = Task::parse();
    failure::exit_code(match part {
        None => cluster::throughput::run(&options),
        Some(Bench::ControlPlane(options)) => cluster::control_plane::run(&options),
        Some(Bench::Repair(options)) => cluster::repair::run(&options),
        Some(Bench::Core(options)) => core::run(&options),
        Some(Bench::Instructions(options)) => instructions::run(options),
        Some(Bench::Storage(options)) => storage::run(&options),
        Some(Bench::Growth(options)) => cluster::growth::run(&options),
        Some(Bench::Leases) => cluster::leases::run(),
        Some(Bench::Memory(options)) => cluster::memory::run(&options),
        Some(Bench::Quiet(options)) => cluster::quiet::run(&options),
        Some(Bench::BadDays(options)) => cluster::bad_days::run(&options),
        Some(Bench::Scale(options)) => cluster::scale::run(&options),
        Some(Bench::State(options)) => cluster::state::run(&options),
        Some(Bench::Tenants(options)) => cluster::tenants::run(&options),
        Some(Bench::Watches) => cluster::watches::run(),
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_flag_says_what_to_write_instead_of_a_wrong_number() {
        assert_eq!(flags::unhelpful(&Task::command()), Vec::<String>::new());
    }
}
