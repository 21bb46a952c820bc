//! `cargo xtask systemd`: installs the packages under a real systemd, and follows the manual.
//!
//! Each scenario gets a [`Site`] of its own, and boots as many machines there as it needs.
//!
//! - `debian` and `tarball` install a package, run a node and its backup, and reboot. Purging the
//!   Debian package must stop both services and keep the data.
//! - `production` follows the production guide, without Prometheus and the console. It reboots each
//!   machine, crashes all three, recovers from one node, and restores the archive.
//! - `upgrade` sets up that cluster with the latest release's own package, upgrades one node at a
//!   time, crashes all machines, and restores the archive.
//!
//! After each step of the last two, three voters must have every write, and accept the original
//! credentials. `switch` replaces Debian's etcd with a standby. The other scenarios each test one
//! property of the units. To add a scenario, write a function and list it in `SCENARIOS`.

mod container;
mod packages;
mod production;
mod switch;
mod units;

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use clap::builder::PossibleValuesParser;
use xtask::failure::{Context, Failure};
use xtask::releases;

use self::container::Site;
use super::guest::Guest;
use super::{PackageSource, copy_file, require, run_scenarios};
use crate::dist::{output_of, temporary_directory};

type Scenario = fn(&Site) -> Result<(), Failure>;

const SCENARIOS: &[(&str, Scenario)] = &[
    ("debian", packages::debian),
    ("tarball", packages::tarball),
    ("production", production::life_cycle),
    ("upgrade", production::upgrade),
    ("switch", switch::beside_applications),
    ("late-address", units::late_address),
    ("late-default-disk", units::late_default_disk),
    ("late-other-disk", units::late_other_disk),
    ("stays-stopped", units::stays_stopped),
    ("drop-ins", units::drop_ins),
    ("open-port", units::open_port),
    ("no-quorum", units::no_quorum),
    ("sandbox", units::sandbox),
    ("reload", units::reload),
    ("private-config", units::private_config),
    ("one-directory", units::one_directory),
];

/// The options of `cargo xtask systemd`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Run only these scenarios
    #[arg(value_name = "SCENARIO")]
    #[arg(value_parser = PossibleValuesParser::new(SCENARIOS.iter().map(|(name, _)| name)))]
    scenarios: Vec<String>,
    #[command(flatten)]
    source: PackageSource,
}

/// Runs the selected scenarios, or all of them.
pub(crate) fn run(Options { scenarios, source }: &Options) -> Result<(), Failure> {
    require("cargo xtask systemd", &["systemd-nspawn", "ip"])?;

    let work = temporary_directory()?;
    let packages = source.stage(work.path())?;
    copy_file(&previous_package(work.path())?, &packages.join("previous.deb"))?;
    let guest = Guest::prepare()?;

    let named = SCENARIOS.iter().map(|&(name, scenario)| (name.to_owned(), scenario));
    let selected = named.filter(|(name, _)| scenarios.is_empty() || scenarios.contains(name));
    run_scenarios(selected, |scenario| scenario(&Site::new(&guest, &packages)?))
}

/// Returns the Debian package of the latest release. That release's own `xtask dist` builds it
/// once, so the package has the released units and maintainer scripts.
fn previous_package(work: &Path) -> Result<PathBuf, Failure> {
    let cached = releases::directory(releases::LATEST, "quorate.deb")?;
    if cached.exists() {
        return Ok(cached);
    }

    // The upgrade tests may have compiled most of this copy.
    let copy = releases::directory(releases::LATEST, "sources")?;
    let binaries = copy.join("target/debug");
    if !binaries.exists() {
        releases::unpack(releases::LATEST, "sources")?;
    }
    releases::build(&copy, &["kv-server", "kv-cli", "kv-backup", "xtask-release"])?;

    let mut dist = Command::new(binaries.join("xtask-release"));
    dist.args(["dist", "--no-etcd-tools", "--binaries"]).arg(&binaries);
    let printed = output_of(dist.arg("--output").arg(work.join("previous")))?;

    let package = printed
        .lines()
        .map(Path::new)
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .ok_or_else(|| Failure::new(format!("the release built no Debian package: {printed}")))?;

    // With the rename, an interrupted run cannot leave half a package in the cache.
    let partial = cached.with_extension("partial");
    copy_file(package, &partial)?;
    std::fs::rename(partial, &cached).context(|| format!("cannot create {}", cached.display()))?;
    Ok(cached)
}
