//! `cargo xtask deploy`: uses the image and the files that deploy it as an operator would.
//!
//! `monitoring` gives the rules and the dashboard to `promtool`, and `values` the chart to Helm.
//! `kubelet` follows the manual on a real Kubernetes node.
//!
//! `render` turns the Compose file into `Pod`s, `site` runs them under `runc` with the names of
//! `dns`, and `scenario` disrupts them. After every step, each pod must be ready and have all
//! expected writes. The image must also store more data than fits into its 256 MiB of memory.
//!
//! The parts that run the image do so in new namespaces for processes, mounts and the network. So
//! they need root, change nothing on this machine, and leave no process behind.

mod architectures;
mod dns;
mod kubelet;
mod monitoring;
mod render;
mod scenario;
mod site;
mod values;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{Args, ValueEnum};
use xtask::failure::{Context, Failure};
use xtask::workspace::succeed;

use crate::dist::{self, Packages, output_of, temporary_directory};

/// The environment variable that marks the process which runs one part in its namespaces.
const ISOLATED: &str = "XTASK_ISOLATED";

const NAMESPACES: [&str; 5] = ["--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// The options of `cargo xtask deploy`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Run only these parts
    #[arg(value_name = "PART")]
    parts: Vec<Part>,
    /// Test the packages in this directory, from `cargo xtask dist`, instead of debug builds
    #[arg(long, value_name = "DIR")]
    dist: Option<PathBuf>,
    /// Package kv-server, kv-cli and kv-backup from this directory instead of building them
    #[arg(long, value_name = "DIR", conflicts_with = "dist")]
    binaries: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The alerting rules and the dashboard (needs promtool)
    Monitoring,
    /// The image, started as etcd's is (needs runc)
    Image,
    /// The Compose file (needs runc and Docker Compose, but no engine)
    Compose,
    /// What the chart renders and rejects (needs helm)
    Chart,
    /// The chart, a switch from a chart's etcd and kubeadm's takeover (names what it needs)
    Kubelet,
    /// An arm64 and two x86-64 nodes on glibc 2.28 (only if named; needs what `dist --target` does)
    Architectures,
}

/// Runs the wanted parts, or the default ones.
pub(crate) fn run(Options { parts, dist, binaries }: &Options) -> Result<(), Failure> {
    // The variable alone must not be enough to change this machine's mounts and network, so the
    // process must also be the first one of a PID namespace.
    let is_isolated = std::env::var_os(ISOLATED).is_some() && std::process::id() == 1;
    if is_isolated
        && let [part] = &parts[..]
        && let Some(dist) = dist
    {
        return run_isolated(*part, dist);
    }

    // The builds for both architectures take much longer than all other parts.
    let mut default_parts = Part::value_variants().to_vec();
    default_parts.retain(|part| *part != Part::Architectures);
    let parts = if parts.is_empty() { &default_parts } else { parts };

    if parts.contains(&Part::Kubelet) {
        kubelet::prepare()?;
    }

    let runs_image = |part: &Part| !matches!(part, Part::Monitoring | Part::Chart);
    let built = temporary_directory()?;
    if dist.is_none() && parts.contains(&Part::Architectures) {
        if binaries.is_some() {
            return Err(Failure::new("--binaries has only one architecture: use --dist instead"));
        }
        dist::package_all_targets(built.path())?;
    } else if dist.is_none() && parts.iter().any(runs_image) {
        dist::package_for_test(binaries.as_deref(), built.path())?;
    }

    for part in parts {
        let name = part.to_possible_value().map_or_default(|it| it.get_name().to_owned());
        println!("\n--- {name}");
        if !runs_image(part) {
            if *part == Part::Chart { values::check() } else { monitoring::check() }?;
            continue;
        }

        // This binary runs again in new namespaces, where it calls `run_isolated`.
        let program = std::env::current_exe().context(|| "cannot find xtask".into())?;
        let mut isolated = match part {
            Part::Kubelet => kubelet::unshare(),
            _ => Command::new("unshare"),
        };
        isolated.args(NAMESPACES).arg(program).env(ISOLATED, "1").args(["deploy", &name, "--dist"]);
        isolated.arg(dist.as_deref().unwrap_or(built.path()));

        // The part has printed its own failure.
        if !isolated.status().context(|| "cannot run unshare".into())?.success() {
            return Err(Failure::new(format!("the part {name} has failed")));
        }
    }
    Ok(())
}

/// Runs the parts that take seconds. A part that lacks a tool fails after the others have run.
pub(crate) fn run_briefly() -> Result<(), Failure> {
    let exists = |tool| {
        !Command::new(tool).arg("--help").output().is_err_and(|it| it.kind() == ErrorKind::NotFound)
    };
    let allows = |script: &str| {
        output_of(Command::new("unshare").args(NAMESPACES).args(["sh", "-ec", script])).is_ok()
    };
    let bridge = "mount -t tmpfs run /run; ip netns add pod; ip link add name site type bridge; ip \
                  link add name one type veth peer name two; ip netns exec pod true";

    let mut parts = Vec::new();
    let mut missing = Vec::new();
    for (part, is_possible, needs) in [
        (Part::Monitoring, exists("promtool"), "promtool"),
        (Part::Image, exists("runc") && allows(bridge), "runc, ip and root's network namespaces"),
    ] {
        if is_possible {
            parts.push(part);
        } else {
            missing.push(format!("{needs} for {part:?}"));
        }
    }

    if !parts.is_empty() {
        run(&Options { parts, dist: None, binaries: None })?;
    }
    if !missing.is_empty() {
        return Err(Failure::not_run("the step packages", &missing.join("; ")));
    }
    Ok(())
}

fn run_isolated(part: Part, dist: &Path) -> Result<(), Failure> {
    // Hides the sockets of this machine's services, and holds the names of network namespaces.
    succeed(Command::new("mount").args(["-t", "tmpfs", "run", "/run"]))?;
    succeed(Command::new("ip").args(["link", "set", "lo", "up"]))?;

    let work = temporary_directory()?;
    let packages = Packages::in_directory(dist)?;
    let site = |work: &Path| site::Site::new(&packages.image, work);

    match part {
        Part::Monitoring => monitoring::check(),
        Part::Image => scenario::as_etcd(&mut site(work.path())?),
        Part::Architectures => architectures::run(dist, work.path()),
        Part::Compose => scenario::compose(&mut site(work.path())?, &render::compose()?),
        Part::Chart => values::check(),
        Part::Kubelet => kubelet::run(&packages.image, work.path()),
    }
}
