//! `cargo xtask`: the project's own commands. The library of this package implements them.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use xtask::failure::Failure;
use xtask::workspace::{self, Profile};
use xtask::{
    bench, ci, cluster, demo, deploy, dist, etcd, kubeadm, model, sim, soak, tidy, torture,
};

/// Development tasks for Quorate
#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Check formatting, lints, tidy, and the tests that start no processes
    Check {
        /// Check only this crate
        #[arg(value_name = "CRATE")]
        package: Option<String>,
    },
    /// Run everything that a change has to pass
    Ci(ci::Options),
    /// Run one step of `ci` in this process
    #[command(hide = true)]
    Step { name: String },
    /// Check project conventions: crate dependencies, pure code, leftovers and links
    Tidy,
    /// Build the server and run a temporary cluster with a web console and a prompt
    #[command(disable_help_flag = true)]
    Demo {
        /// See `cargo xtask demo --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Build the server and start a local cluster
    Cluster(cluster::Options),
    /// Run deterministic simulations, one per seed, until an invariant is violated
    #[command(disable_help_flag = true)]
    Sim {
        /// See `cargo xtask sim --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Model-check every reachable state of a small cluster
    #[command(disable_help_flag = true)]
    Model {
        /// See `cargo xtask model --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Kill nodes during writes, and check that no acknowledged write is lost
    Torture {
        /// Test this kv-server instead of building one
        #[arg(long, value_name = "BINARY")]
        server: Option<PathBuf>,
        #[command(flatten)]
        options: torture::Options,
    },
    /// Test a rolling upgrade from each released version, under write load
    Upgrade(torture::upgrade::Options),
    /// Upgrade a released cluster, secure it and rotate its authority, under write load
    Secure,
    /// Run a secure cluster under Kubernetes' traffic and random faults (needs root and Go)
    Soak(soak::Options),
    /// Run etcd's own clients and tools against real nodes (needs Go and protoc)
    Etcd {
        /// Arguments for `go test`, such as `-short` or `-run Etcdctl`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Build an archive, a Debian package and a container image
    Dist(dist::Options),
    /// Test the packages, the Compose file, the chart and the alerts (needs root)
    Deploy(deploy::Options),
    /// Let a real kubeadm build a control plane (needs kubeadm, kubectl, kube-apiserver, etcdutl)
    Kubeadm(kubeadm::Options),
    /// Benchmark a three-node cluster, or a single component
    #[command(args_conflicts_with_subcommands = true)]
    Bench {
        #[command(subcommand)]
        part: Option<Bench>,
        #[command(flatten)]
        options: bench::cluster::Options,
    },
}

#[derive(Subcommand, Debug)]
enum Bench {
    /// Benchmark raft-core against the `raft` crate, without disk, network or clock
    Core(bench::core::Options),
    /// Count the instructions of a put and a get, and compare with the baseline (needs valgrind)
    Instructions(bench::instructions::Options),
    /// Benchmark the write-ahead log against raw disk writes, and the store
    Storage(bench::storage::Options),
    /// Benchmark three nodes with a million leases
    Leases,
    /// Benchmark a small put beside a slow disk, a dead leader and a flood (needs strace)
    BadDays(bench::cluster::bad_days::Options),
    /// Benchmark long reads, watches and large deletions at 100 000 and at a million keys
    Scale(bench::cluster::scale::Options),
    /// Benchmark three nodes with a large state: starts, reads, backups, and the use of the disk
    State(bench::cluster::state::Options),
    /// Benchmark three nodes with ten thousand watchers, half of which never read
    Watches,
}

fn main() -> ExitCode {
    match run(Task::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("xtask: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<(), Failure> {
    match task {
        Task::Check { package } => ci::check(package.as_deref()),
        Task::Ci(options) => ci::run(&options),
        Task::Step { name } => ci::run_step(&name),
        Task::Tidy => tidy::run(),
        Task::Demo { arguments } => demo::run(&arguments),
        Task::Cluster(options) => cluster::run(&options),
        Task::Sim { arguments } => sim::run(&arguments),
        Task::Model { arguments } => model::run(&arguments),
        Task::Upgrade(options) => {
            let new = workspace::build_programs(Profile::Test)?.server;
            options.releases().try_for_each(|release| torture::upgrade::run(release, &new))
        }
        Task::Secure => torture::secure::run(&workspace::build_programs(Profile::Test)?),
        Task::Soak(options) => soak::run(&options),
        Task::Etcd { arguments } => etcd::run(&arguments),
        Task::Dist(options) => dist::run(&options),
        Task::Deploy(options) => deploy::run(&options),
        Task::Kubeadm(options) => kubeadm::run(&options),
        Task::Bench { part: None, options } => bench::cluster::run(&options),
        Task::Bench { part: Some(Bench::Core(options)), .. } => bench::core::run(&options),
        Task::Bench { part: Some(Bench::Instructions(options)), .. } => {
            bench::instructions::run(options)
        }
        Task::Bench { part: Some(Bench::Storage(options)), .. } => bench::storage::run(&options),
        Task::Bench { part: Some(Bench::BadDays(options)), .. } => {
            bench::cluster::bad_days::run(&options)
        }
        Task::Bench { part: Some(Bench::Leases), .. } => bench::cluster::run_leases(),
        Task::Bench { part: Some(Bench::Scale(options)), .. } => {
            bench::cluster::scale::run(&options)
        }
        Task::Bench { part: Some(Bench::State(options)), .. } => {
            bench::cluster::state::run(&options)
        }
        Task::Bench { part: Some(Bench::Watches), .. } => bench::cluster::run_watches(),
        Task::Torture { server: Some(server), options } => torture::run(&server, options),
        Task::Torture { server: None, options } => {
            torture::run(&workspace::build_programs(Profile::Release)?.server, options)
        }
    }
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
