//! Durable file names. `strace` records the system calls of a node in order: a node must not rely
//! on a file whose name a power failure could remove.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_testkit::workload::put_all;
use kv_testkit::{Cluster, Need, programs, require, wait_until};

use crate::storage::snapshots::{SHORT_LOG, installs, leave_far_behind};

/// The system calls that create, rename, write and sync files.
const CALLS: &str = "trace=/^(mkdir|open|rename|fsync|fdatasync|write$|pwrite)";

/// A successful system call, at the position where it began.
#[derive(Debug)]
struct Call {
    name: String,
    /// Its file, or both names of a rename.
    paths: Vec<PathBuf>,
    line: String,
}

impl Call {
    fn is(&self, name: &str, path: &Path) -> bool {
        self.name == name && self.paths.last().is_some_and(|it| it == path)
    }
}

/// Returns a command that runs another one, and records its system calls in the file `trace`.
fn strace(trace: &Path) -> Command {
    let mut command = Command::new("strace");
    // The tracer runs in the background, so that the traced process is the child of the test.
    command.args(["--daemonize", "--follow-forks", "--decode-fds=path", "--string-limit=300"]);
    command.args(["-e", CALLS]).arg("-o").arg(trace);
    command
}

/// Returns the command of node `id`, with its system calls recorded in the file `trace`.
fn traced(cluster: &Cluster, id: usize, trace: &Path) -> Command {
    require(Need::Tracing);
    programs::wrap(strace(trace), &cluster.command(id))
}

fn calls(trace: &Path) -> Vec<Call> {
    let text = String::from_utf8_lossy(&fs::read(trace).unwrap()).into_owned();
    let lines = text.lines().filter(|line| !line.contains(" = -1 ") && !line.contains("resumed>"));
    let call = |line: &str| {
        let (_, call) = line.split_once(' ')?;
        let (name, arguments) = call.trim_start().split_once('(')?;
        // strace prints the path of each descriptor.
        let of_descriptor = arguments.starts_with(|first: char| first.is_ascii_digit());
        let paths: Vec<PathBuf> = if of_descriptor {
            vec![arguments.split_once('<')?.1.split_once('>')?.0.into()]
        } else {
            arguments.split('"').skip(1).step_by(2).map(PathBuf::from).collect()
        };
        Some(Call { name: name.to_owned(), paths, line: line.to_owned() })
    };
    lines.filter_map(call).collect()
}

/// Returns every name below `dir` that these calls created, and the names that a power failure
/// could remove at the end, because their directory was not synced since.
fn names(calls: &[Call], dir: &Path) -> (BTreeSet<PathBuf>, BTreeSet<PathBuf>) {
    let mut created = BTreeSet::new();
    let mut unsynced = BTreeSet::<PathBuf>::new();
    for Call { name, paths, line } in calls {
        let Some(last) = paths.last() else { continue };
        let adds_name = match name.as_str() {
            "openat" => line.contains("O_CREAT"),
            name => name.starts_with("mkdir") || name.starts_with("rename"),
        };

        if name == "fsync" {
            unsynced.retain(|name| name.parent() != Some(last));
        } else if adds_name && last.starts_with(dir) {
            // A rename removes the old name.
            paths[..paths.len() - 1].iter().for_each(|before| _ = unsynced.remove(before));
            created.insert(last.clone());
            unsynced.insert(last.clone());
        }
    }
    (created, unsynced)
}

fn find(calls: &[Call], what: &str, is_match: impl Fn(&Call) -> bool) -> usize {
    let found = calls.iter().position(is_match);
    found.unwrap_or_else(|| panic!("there is no {what} in {calls:#?}"))
}

#[test]
fn every_file_name_is_durable_before_a_new_node_is_ready() {
    let mut cluster = Cluster::unstarted(1);
    let data = cluster.data_dir(1);
    let trace = cluster.directory().join("calls");
    let command = traced(&cluster, 1, &trace);
    cluster.restart_as(1, command);
    put_all(&cluster, 0, 5);
    cluster.stop(1);

    let calls = calls(&trace);
    let ready = find(&calls, "line that says ready", |call| call.line.contains("ready: raft"));
    let (created, mut unsynced) = names(&calls[..ready], cluster.directory());
    for file in ["meta", "witness", "00000001.raft", "state.manifest"] {
        assert!(created.contains(&data.join(file)), "{file} was made before: {created:?}");
    }
    assert!(created.contains(&data), "{created:?}");

    // Nothing relies on these files. All but the first may just have been created by a thread.
    for file in ["lock", "reserve.tmp", "reserve", "change-times.tmp", "change-times"] {
        unsynced.remove(&data.join(file));
    }
    assert_eq!(unsynced, BTreeSet::new(), "{calls:#?}");
}

#[test]
fn a_snapshot_is_durable_before_its_rename_and_its_name_before_it_is_reported() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    let data = cluster.data_dir(3);
    let trace = cluster.directory().join("calls");
    let command = traced(&cluster, 3, &trace);
    leave_far_behind(&mut cluster, 3, 0);

    cluster.restart_as(3, command);
    wait_until("the snapshot", || installs(&cluster, 3) > 0);
    cluster.wait_until_equal();
    cluster.stop(3);

    let calls = calls(&trace);
    let draft = data.join("state.draft");
    let state = data.join("state.manifest");
    let renamed = find(&calls, "renaming of the draft", |call| {
        call.name.starts_with("rename") && call.paths == [draft.clone(), state.clone()]
    });

    let last = |what: &str, is_match: &dyn Fn(&Call) -> bool| {
        let found = calls[..renamed].iter().rposition(is_match);
        found.unwrap_or_else(|| panic!("there is no {what} before it in {calls:#?}"))
    };
    let written = last("write to the draft", &|call| call.is("pwrite64", &draft));
    let synced = last("sync of the draft", &|call| call.is("fdatasync", &draft));
    assert!(written < synced, "{:?}, then {:?}", calls[synced], calls[written]);

    let behind = &calls[renamed..];
    let named = find(behind, "sync of its directory", |call| call.is("fsync", &data));
    let said = find(behind, "line that says so", |call| call.line.contains("has installed"));
    assert!(named < said, "{:?}, then {:?}", behind[said], behind[named]);
}
