//! Tests of the packages on a complete operating system.
//!
//! [`guest`] builds a small Debian. [`systemd`] boots that system in containers, which run at
//! native speed but share this machine's kernel. [`vm`] boots it in an emulator, for the tests that
//! need their own kernel or disks. Scenarios control both kinds of machine through [`shell`].
//!
//! No guest can reach this machine's network.
//!
//! The tests need root on x86-64, but neither KVM nor a running systemd. Use a full clone that
//! belongs to root, and install Rust for root: `sudo` does not find another user's rustup.
//!
//! ```text
//! apt install mmdebstrap debian-archive-keyring e2fsprogs iproute2 systemd-container \
//!     qemu-system-x86 qemu-utils
//! ```
//!
//! The first run downloads the guest into `target/guest`, which takes 1.4 GB. Delete that directory
//! to get Debian's updates. An interrupted run leaves no process behind, but leaves temporary
//! directories and empty cgroups named `quorate-*`.

mod guest;
pub(crate) mod shell;
pub(crate) mod systemd;
pub(crate) mod vm;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use xtask::failure::{Context, Failure};

use crate::dist::{self, Packages, make_directory};

/// The options that select the packages to test.
#[derive(Args, Clone, Debug)]
struct PackageSource {
    /// Test the packages in this directory, from `cargo xtask dist`, instead of debug builds
    #[arg(long, value_name = "DIR")]
    dist: Option<PathBuf>,
    /// Package kv-server, kv-cli and kv-backup from this directory instead of building them
    #[arg(long, value_name = "DIR", conflicts_with = "dist")]
    binaries: Option<PathBuf>,
}

impl PackageSource {
    /// Returns the directory, below `work`, that guests see as `/packages`.
    fn stage(&self, work: &Path) -> Result<PathBuf, Failure> {
        let built = work.join("dist");
        if self.dist.is_none() {
            dist::package_for_test(self.binaries.as_deref(), &built)?;
        }
        let packages = Packages::in_directory(self.dist.as_ref().unwrap_or(&built))?;

        let staged = work.join("packages");
        make_directory(&staged)?;
        copy_file(&packages.debian, &staged.join("quorate.deb"))?;
        copy_file(&packages.archive, &staged.join("quorate.tar.gz"))?;
        copy_file(&packages.image, &staged.join("image.tar"))?;
        Ok(staged)
    }
}

/// Continues after a failure, so that one run reports every scenario that fails.
fn run_scenarios<S>(
    scenarios: impl Iterator<Item = (String, S)>,
    run: impl Fn(S) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut failed = Vec::new();
    for (name, scenario) in scenarios {
        println!("\n--- {name}");
        match run(scenario) {
            Ok(()) => println!("ok: {name}"),
            Err(failure) => {
                eprintln!("{failure}");
                failed.push(name);
            }
        }
    }

    if !failed.is_empty() {
        return Err(Failure::new(format!("these scenarios failed: {}", failed.join(", "))));
    }
    Ok(())
}

/// Fails unless this process runs as root on x86-64, and finds all `tools`.
fn require(task: &str, tools: &[&str]) -> Result<(), Failure> {
    let mut missing = tools.to_vec();
    missing.retain(|tool| Command::new(tool).arg("--version").output().is_err());
    if !rustix::process::geteuid().is_root() {
        missing.push("root");
    }
    if !cfg!(target_arch = "x86_64") {
        missing.push("an x86-64 machine");
    }

    if missing.is_empty() { Ok(()) } else { Err(Failure::not_run(task, &missing.join(", "))) }
}

/// Returns a command whose process the kernel kills when the calling thread exits, so that an
/// interrupted run leaves no guest running.
fn tethered(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig=KILL", program]);
    command
}

fn copy_file(from: &Path, to: &Path) -> Result<(), Failure> {
    fs::copy(from, to).map(drop).context(|| format!("cannot copy {}", from.display()))
}

fn read_text(file: &Path) -> Result<String, Failure> {
    let bytes = fs::read(file).context(|| format!("cannot read {}", file.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
