//! The system tests that are commands of `cargo xtask`, because they take options, run for long, or
//! need other toolchains or released binaries. The others are in `tests/system`.

mod cli;
mod console;
mod drill;
mod etcd;
mod parity;
mod released;
mod soak;
mod torture;
mod typed_cluster;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use xtask::failure::{self, Failure};
use xtask::workspace::{Profile, build_programs, succeed};

use crate::released::TYPED_NODE;

#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Kill nodes during writes, and check that no acknowledged write is lost
    Torture {
        /// Test this kv-server instead of building one
        #[arg(long, value_name = "BINARY")]
        server: Option<PathBuf>,
        #[command(flatten)]
        options: torture::Options,
    },
    /// Test a rolling upgrade from the latest release and back, under write load (needs root)
    Upgrade,
    /// The child process of `upgrade`
    #[command(hide = true)]
    UpgradeInNamespaces {
        old: PathBuf,
        new: PathBuf,
    },
    /// Upgrade a released cluster, secure it and rotate its CA, under write load
    Secure,
    /// Run a secure cluster under Kubernetes' traffic and random faults (needs root and Go)
    Soak(soak::Options),
    /// Check that real applications notice no reboot, replacement or upgrade (needs root, Go,
    /// Python, kube-apiserver and postgres)
    Drill(drill::Options),
    /// Run software for etcd against real nodes (needs the tools in docs/internals/testing.md)
    Etcd {
        /// Arguments for `go test`, such as `-short` or `-run Etcdctl`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Check that Quorate serves on poor hardware wherever etcd does (needs root, strace and Go)
    Parity(parity::Options),
    /// The child process of `parity`
    #[command(hide = true)]
    ParityTrial {
        trial: String,
    },

    // The rest are steps of `cargo xtask ci`.
    BuildRelease,
    Programs,
    TortureBriefly,
    Console,
    LintConsole,
    LintEtcdClients,
    CheckGo,
}

fn main() -> ExitCode {
    failure::exit_code(run(Task::parse()))
}

fn run(task: Task) -> Result<(), Failure> {
    match task {
        Task::Torture { server: Some(server), options } => torture::run(&server, options),
        Task::Torture { server: None, options } => {
            torture::run(&build_programs(Profile::Release)?.server, options)
        }
        Task::Upgrade => upgrade(),
        Task::UpgradeInNamespaces { old, new } => torture::upgrade::run_in_namespaces(&old, &new),
        Task::Secure => torture::secure::run(&build_programs(Profile::Test)?),
        Task::Soak(options) => soak::run(&options),
        Task::Drill(options) => drill::run(&options),
        Task::Etcd { arguments } => etcd::run(&arguments),
        Task::Parity(options) => parity::run(&options),
        Task::ParityTrial { trial } => parity::trial::run_in_namespaces(&trial),
        Task::BuildRelease => released::programs().map(drop),
        Task::Programs => released::library_users::check(),
        Task::TortureBriefly => {
            let options = torture::Options { rounds: 1, nodes: 3 };
            torture::run(&build_programs(Profile::Test)?.server, options)
        }
        Task::Console => console::test(),
        Task::LintConsole => console::lint(),
        Task::LintEtcdClients => etcd::lint_clients(),
        Task::CheckGo => etcd::check_go(),
    }
}

/// Upgrades plaintext clusters of the latest release, a secure one, one beside its tools, and one
/// of `raft-node`.
fn upgrade() -> Result<(), Failure> {
    let current = build_programs(Profile::Test)?;
    let released = released::programs()?;

    torture::upgrade::run(&released, &current)?;
    torture::secure_upgrade::run(&released, &current)?;
    torture::released_tools::run(&released, &current)?;

    succeed(Profile::Test.build_command(&[]).args(["--example", TYPED_NODE]))?;
    let current = Profile::Test.directory()?.join("examples").join(TYPED_NODE);
    typed_cluster::run(&released.server.with_file_name(TYPED_NODE), &current);
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn a_cluster_too_small_to_lose_its_leader_is_rejected() {
        assert!(Task::try_parse_from(["xtask", "torture", "--nodes", "3"]).is_ok());
        assert!(Task::try_parse_from(["xtask", "torture", "--nodes", "2"]).is_err());
    }

    #[test]
    fn every_flag_says_what_to_write_instead_of_a_wrong_number() {
        assert_eq!(flags::unhelpful(&Task::command()), Vec::<String>::new());
    }
}
