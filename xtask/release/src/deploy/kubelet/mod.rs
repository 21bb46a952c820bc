//! `cargo xtask deploy kubelet`: follows the manual on a Kubernetes cluster of one real node.
//!
//! [`node`] lets kubeadm create that cluster on etcd, with containerd, a kubelet, kube-proxy and
//! CoreDNS. It has no route to other machines, and its [`images`] are built from local programs.
//!
//! The first three scenarios run the commands of the manual, each beside an [`application`]:
//!
//! 1. [`takeover`] replaces the etcd of the control plane.
//! 2. [`bundled_etcd`] switches an application from the etcd in its chart to ours.
//! 3. [`chart`] installs, updates, scales, disrupts and restores our chart.
//! 4. [`bootstrap`] checks that only an installation of the chart bootstraps a cluster.
//!
//! What this does not do: it has one node, local volumes, IPv4, and no NetworkPolicies.

mod application;
mod bootstrap;
mod bundled_etcd;
mod chart;
mod images;
mod node;
mod takeover;

use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::failure::Failure;
use xtask::workspace::{self, source_path, succeed};

use self::node::Node;
use crate::dist::output_of;

/// The programs that must be installed, by their source.
const PROGRAMS: [(&str, &str); 3] = [
    (
        "from Debian's containerd, containernetworking-plugins, runc, nftables, busybox-static, \
         iproute2, procps and curl",
        "containerd ctr /usr/lib/cni/bridge runc nft busybox ip pgrep curl",
    ),
    (
        "from conda-forge's kubernetes-client, kubernetes-node, kubernetes-server, \
         kubernetes-helm and coredns",
        "kubectl kubeadm kubelet kube-proxy kube-apiserver kube-controller-manager kube-scheduler \
         helm coredns",
    ),
    ("in the version of xtask/etcd/go.mod", "go"),
];

/// Runs `unshare` with its arguments, in a new temporary directory and new control groups. Removes
/// both afterwards, also after an interruption.
const IN_NEW_GROUPS: &str = r#"
    TMPDIR=$(mktemp -d -t quorate-XXXXXX)
    groups=$(awk -v name="${TMPDIR##*/}" '$3 ~ /^cgroup2?$/ { print $2 "/" name }' /proc/mounts)
    trap 'find $groups -depth -type d -exec rmdir {} +; rm -rf "$TMPDIR"' EXIT
    trap exit INT TERM HUP
    (
        for group in $groups; do
            mkdir "$group"
            # Version 1 admits no process to a cpuset without processors and memory.
            for file in cpuset.cpus cpuset.mems; do
                [[ ! -e $group/../$file ]] || cat "$group/../$file" >"$group/$file"
            done
            echo "$BASHPID" >"$group/cgroup.procs"
        done
        TMPDIR=$TMPDIR exec unshare --cgroup --uts --ipc "$@"
    )"#;

/// Names what is missing, and builds the Go programs, which may need the network.
pub(super) fn prepare() -> Result<(), Failure> {
    let is_missing = |program: &&str| {
        output_of(Command::new("sh").args(["-c", "command -v \"$0\"", program])).is_err()
    };

    let mut needs = Vec::new();
    if !rustix::process::geteuid().is_root() {
        needs.push("root".to_owned());
    }
    for (source, programs) in PROGRAMS {
        let missing: Vec<_> = programs.split(' ').filter(is_missing).collect();
        if !missing.is_empty() {
            needs.push(format!("{} ({source})", missing.join(", ")));
        }
    }
    if !needs.is_empty() {
        return Err(Failure::not_run("the part kubelet", &needs.join("; ")));
    }

    for (name, package) in [
        ("etcd", "go.etcd.io/etcd/server/v3"),
        ("etcdctl", "go.etcd.io/etcd/etcdctl/v3"),
        ("application", "./application"),
    ] {
        let mut go = Command::new("go");
        go.current_dir(source_path("xtask/etcd")).args(["build", "-ldflags=-s -w", "-o"]);
        succeed(go.arg(go_programs()?.join(name)).arg(package))?;
    }
    Ok(())
}

/// Returns a command that takes the arguments of `unshare`.
pub(super) fn unshare() -> Command {
    let mut bash = Command::new("bash");
    bash.args(["-ec", IN_NEW_GROUPS, "unshare"]);
    bash
}

/// Runs the scenarios. This process must have been started by [`unshare`].
pub(super) fn run(image: &Path, work: &Path) -> Result<(), Failure> {
    let node = Node::start(image, work)?;

    // The application of the second scenario is the workload of the first.
    bundled_etcd::install_application(&node)?;
    takeover::run(&node, &bundled_etcd::CLIENTS)?;
    bundled_etcd::run(&node)?;
    chart::run(&node)?;
    bootstrap::run(&node)
}

fn go_programs() -> Result<PathBuf, Failure> {
    Ok(workspace::target_directory()?.join("kubelet"))
}
