//! The commands of `cargo xtask` that build packages, and test every way to install Quorate.
//!
//! This package does not depend on `kv-testkit`, with which `cargo xtask dist` would have to
//! compile the server twice.

mod deploy;
mod dist;
mod install;
mod kubeadm;
mod machines;
mod manual;
mod namespace;
mod package;

use std::process::ExitCode;

use clap::Parser;
use xtask::failure::{self, Failure};
use xtask::workspace::{self, succeed};

#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Build an archive, a Debian package and a container image
    Dist(dist::Options),
    /// Package the libraries as quorate-* in target/libraries, and test them (publishes nothing)
    Package,
    /// Upload the packages in target/libraries, except those that the registry has
    Publish(package::publish::Options),
    /// Test the image, the Compose file, the alerts, and the chart under a kubelet (needs root)
    Deploy(deploy::Options),
    /// Install the packages under a real systemd, and follow the manual (needs root)
    Systemd(machines::systemd::Options),
    /// Test power cuts, cgroup v2 and Docker Compose in a virtual machine (needs root)
    Vm(machines::vm::Options),
    /// Let a real kubeadm build a control plane (needs kubeadm, kubectl, kube-apiserver, etcdutl)
    Kubeadm(kubeadm::Options),
    /// Recover a deleted namespace (needs kube-apiserver, kube-controller-manager, kubectl, jq)
    Namespace(namespace::Options),

    // The rest are steps of `cargo xtask ci --release`.
    Deny {
        checks: Vec<String>,
    },
    Packages,
    Install,
}

fn main() -> ExitCode {
    failure::exit_code(match Task::parse() {
        Task::Dist(options) => dist::run(&options),
        Task::Package => package::run(),
        Task::Publish(options) => package::publish::run(&options),
        Task::Deploy(options) => deploy::run(&options),
        Task::Systemd(options) => machines::systemd::run(&options),
        Task::Vm(options) => machines::vm::run(&options),
        Task::Kubeadm(options) => kubeadm::run(&options),
        Task::Namespace(options) => namespace::run(&options),
        Task::Deny { checks } => deny(&checks),
        Task::Packages => deploy::run_briefly(),
        Task::Install => install::run(),
    })
}

fn deny(checks: &[String]) -> Result<(), Failure> {
    if dist::output_of(&mut workspace::cargo(&["deny", "--version"])).is_err() {
        return Err(Failure::not_run(&format!("the check of {}", checks.join(", ")), "cargo-deny"));
    }

    let mut deny = workspace::cargo(&["deny", "--locked", "check", "--hide-inclusion-graph"]);
    succeed(deny.args(checks))
}
