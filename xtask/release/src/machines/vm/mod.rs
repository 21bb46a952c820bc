//! `cargo xtask vm`: the tests that need a kernel and disks of their own.
//!
//! `power_cuts` cuts the power during writes. `services` checks that a node detects `MemoryMax`,
//! `MemoryHigh` and the limit of its slice, and stores more data than it has memory. It also starts
//! the Compose file on Docker Engine, replaces a volume, and cuts the power.
//!
//! While the guest computes, its clock counts instructions, so a busy host does not make the nodes
//! time out.

mod disk;
mod power_cuts;
mod qemu;
mod services;

use std::num::NonZeroU32;

use clap::{Args, ValueEnum};
use xtask::failure::Failure;

use self::qemu::Hardware;
use super::guest::Guest;
use super::{PackageSource, require, run_scenarios};
use crate::dist::temporary_directory;

/// The options of `cargo xtask vm`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Run only these scenarios
    #[arg(value_name = "SCENARIO")]
    scenarios: Vec<Scenario>,
    /// The number of power cuts
    #[arg(long, value_name = "N", default_value = "20")]
    cuts: NonZeroU32,
    #[command(flatten)]
    source: PackageSource,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// Cut the power during writes to ext4, XFS and btrfs
    PowerCuts,
    /// Run the packaged service under the memory limits of cgroup v2
    Cgroup,
    /// Run the Compose file on Docker Engine
    Compose,
}

/// Runs the selected scenarios, each on a new machine.
pub(crate) fn run(Options { scenarios, cuts, source }: &Options) -> Result<(), Failure> {
    require("cargo xtask vm", &["qemu-system-x86_64", "qemu-img", "mke2fs"])?;
    let guest = Guest::prepare()?;
    let work = temporary_directory()?;
    let packages = source.stage(work.path())?;
    let packages = qemu::package_disk(&packages)?;

    let selected = if scenarios.is_empty() { Scenario::value_variants() } else { scenarios };
    let named = selected.iter().filter_map(|scenario| {
        Some((scenario.to_possible_value()?.get_name().to_owned(), scenario))
    });
    run_scenarios(named, |scenario| {
        let hardware = Hardware::new(&guest, &packages)?;
        match scenario {
            Scenario::PowerCuts => power_cuts::run(&hardware, cuts.get()),
            Scenario::Cgroup => services::cgroup(&hardware),
            Scenario::Compose => services::compose(&hardware),
        }
    })
}
