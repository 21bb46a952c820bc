//! Turns the test binaries into jobs. `cargo test` would run them one after the other.

use std::env;
use std::process::{Command, Stdio};

use cargo_metadata::{Artifact, Message};

use super::jobs::{Job, Queue};
use crate::failure::{Context, Failure};
use crate::workspace;

/// The test binaries that start processes, slowest first.
const WITH_PROCESSES: [&str; 4] = ["processes", "cli", "map", "durable_counter"];

/// The number of threads that a test binary gets beyond one per core. Tests of whole clusters often
/// wait for an election, the disk or a timeout. More threads would only starve the nodes.
const EXTRA_THREADS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    All,
    WithoutProcesses,
}

/// Returns the command that builds the tests of these packages, given as cargo's flags.
pub(super) fn build(packages: &[&str]) -> Command {
    // Not the examples, which no test runs and clippy checks.
    let mut build = workspace::test_cargo(&["test", "--locked", "--no-run", "--tests"]);
    build.args(packages);
    build
}

/// Returns a job for each selected binary that [`build`] has built.
pub(super) fn queue(packages: &[&str], selection: Selection) -> Result<Queue, Failure> {
    let mut list = build(packages);
    list.args(["--quiet", "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
    let listed = list.output().context(|| "cannot run cargo".into())?;
    let mut binaries = Vec::new();
    for message in Message::parse_stream(listed.stdout.as_slice()) {
        match message.context(|| "cannot read cargo's list of tests".into())? {
            Message::CompilerArtifact(it) if it.profile.test => binaries.push(it),
            _ => {}
        }
    }
    let rank = |it: &Artifact| {
        WITH_PROCESSES.iter().position(|name| it.target.is_test() && *name == it.target.name)
    };
    binaries.retain(|it| selection == Selection::All || rank(it).is_none());
    if !listed.status.success() || binaries.is_empty() {
        return Err(Failure::new("cargo lists no tests"));
    }
    // The slowest ones start first, so that none of them runs alone at the end.
    binaries.sort_by_key(|it| (rank(it).unwrap_or(usize::MAX), it.executable.clone()));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = binaries.iter().map(|it| job(it, cores)).collect::<Result<_, _>>()?;
    Ok(Queue { jobs, width: cores.max(2) })
}

/// Returns the job that runs a test binary as cargo would.
fn job(binary: &Artifact, cores: usize) -> Result<Job, Failure> {
    let target = &binary.target;
    let (Some(executable), Some(folder)) = (&binary.executable, binary.manifest_path.parent())
    else {
        return Err(Failure::new(format!(
            "cargo names no binary for the tests of {}",
            target.name
        )));
    };
    let mut command = Command::new(executable);
    command.current_dir(folder).env("CARGO_MANIFEST_DIR", folder);
    if env::var_os("RUST_TEST_THREADS").is_none() {
        command.env("RUST_TEST_THREADS", (cores + EXTRA_THREADS).to_string());
    }
    let package = folder.file_name().unwrap_or_default();
    // Cargo's own flags, so that the name tells how to run it again.
    let name = match target.kind.first() {
        Some(kind) if !target.is_lib() => format!("{package} --{kind} {}", target.name),
        _ => format!("{package} --lib"),
    };
    Ok(Job { name, command })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_binaries_that_start_processes_exist() {
        let metadata = workspace::metadata().expect("cargo describes the workspace");
        let targets: Vec<_> =
            metadata.packages.iter().flat_map(|it| &it.targets).filter(|it| it.is_test()).collect();
        for name in WITH_PROCESSES {
            assert_eq!(targets.iter().filter(|it| it.name == name).count(), 1, "{name}");
        }
    }
}
