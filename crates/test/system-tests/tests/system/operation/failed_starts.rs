//! Bad flags and directories: a clear error with the value, an exit code other than zero, no panic,
//! and no loss of data.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use kv_client::{Client, Options};
use kv_testkit::programs::{server, single_node};
use kv_testkit::{Cluster, Process, Signal, TIMEOUT, free_address, programs, rejected};
use tempfile::TempDir;

use super::start_with_separate_stdout;

/// Returns the command of a server with these flags, and a data directory in `directory`.
fn with_flags(directory: &Path, flags: &[&str]) -> Command {
    // Some of the flags only contradict the default timing, which `server` would replace.
    let mut command = programs::command(programs::path("kv-server"));
    command.arg("--data-dir").arg(directory.join("data")).args(flags);
    command
}

#[test]
fn contradicting_flags_are_named_with_their_values_and_exit_2() {
    let directory = TempDir::new().unwrap();
    let cases: [(&[&str], &[&str]); 10] = [
        (&["--frobnicate"], &["--frobnicate"]),
        (&["--node-id", "x"], &["--node-id", "'x'"]),
        (&["--bind", "nowhere"], &["nowhere", "HOST:PORT"]),
        (&["--heartbeat-interval", "soon"], &["soon", "50ms"]),
        (&["--heartbeat-interval", "80ms"], &["80ms", "150ms", "--heartbeat-interval"]),
        (&["--election-timeout-min", "300ms"], &["300ms", "--election-timeout-max"]),
        (&["--node-id", "3", "--cluster", "a:1,b:2"], &["--node-id 3", "1, 2"]),
        (&["--cluster", "1=a:1,1=b:2"], &["1", "twice"]),
        (&["--cluster", "a:1,a:1"], &["a:1", "same address"]),
        (
            &["--client-port-offset", "1", "--cluster", "127.0.0.1:8080,127.0.0.1:8081"],
            &["127.0.0.1:8081", "overlaps"],
        ),
    ];

    for (flags, words) in cases {
        let (code, said) = rejected(&mut with_flags(directory.path(), flags));
        assert_eq!(code, Some(2), "{flags:?}: {said}");
        for word in words {
            assert!(said.contains(word), "{flags:?} does not say {word}: {said}");
        }
    }
    assert!(!directory.path().join("data").exists(), "a refused server made a data directory");
}

#[test]
fn a_port_in_use_is_named() {
    let directory = TempDir::new().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let free = free_address();

    for flags in
        [["--bind", &free, "--client-bind", &taken], ["--bind", &taken, "--client-bind", &free]]
    {
        let (code, said) = rejected(&mut with_flags(directory.path(), &flags));
        assert_eq!(code, Some(1), "{said}");
        assert!(said.contains(&taken) && said.contains("use"), "{said}");
        assert!(
            !directory.path().join("data").exists(),
            "it opened its data before it could serve"
        );
    }
}

/// A server that cannot write its error must not panic, which would change the exit code.
#[test]
fn a_failed_start_has_its_exit_code_even_if_the_error_cannot_be_written() {
    let directory = TempDir::new().unwrap();
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let mut command = with_flags(directory.path(), &["--heartbeat-interval", "80ms"]);
    assert_eq!(command.stderr(full).status().unwrap().code(), Some(2));
}

#[test]
fn a_second_server_on_the_same_directory_is_rejected_and_the_first_continues() {
    let directory = TempDir::new().unwrap();
    let (mut command, port) = single_node(directory.path());
    let mut first = Process::start_server(&mut command);

    let (code, said) = rejected(single_node(directory.path()).0.arg("--verbose"));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("in use by another process"), "{said}");

    let mut client =
        Client::new([format!("127.0.0.1:{port}")], Options { timeout: TIMEOUT }).unwrap();
    client.put(b"still", b"here").unwrap();
    first.stop();
}

/// Returns a stopped node whose data directory has one key.
fn stopped_node() -> Cluster {
    let mut cluster = Cluster::unstarted(1);
    cluster.set_member_flags(1, &[]);
    cluster.restart(1);

    cluster.client().put(b"key", b"value").unwrap();
    cluster.stop(1);
    cluster
}

/// Returns the error with which the node fails to start.
fn start_error(cluster: &Cluster) -> String {
    let (code, said) = rejected(&mut cluster.command(1));
    assert_eq!(code, Some(1), "{said}");
    said
}

fn corrupt(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_directory_of_another_node_or_cluster_is_rejected_and_unchanged() {
    let mut cluster = stopped_node();
    let before = contents(&cluster.data_dir(1));
    let own = &cluster.raft_address(1);
    let others = [free_address(), free_address()];
    let cases: [(&[&str], &str); 2] = [
        (&["--cluster", &others.join(","), "--bind", &others[0]], &others[1]),
        (&["--node-id", "2"], "founded as"),
    ];

    for (flags, word) in cases {
        cluster.set_member_flags(1, flags);
        let said = start_error(&cluster);
        assert!(said.contains(word) && said.contains(own), "{said}");
        assert_eq!(contents(&cluster.data_dir(1)), before, "the directory was changed");
    }
}

#[test]
fn a_directory_of_another_format_version_is_rejected_and_unchanged() {
    let cluster = stopped_node();
    // The changed byte is the version of the format.
    corrupt(&cluster.data_dir(1).join("meta"), |bytes| bytes[8] ^= 0xff);
    let before = contents(&cluster.data_dir(1));

    let said = start_error(&cluster);
    assert!(said.contains("meta"), "{said}");
    assert_eq!(contents(&cluster.data_dir(1)), before, "the directory was changed");
}

#[test]
fn a_damaged_log_is_rejected_with_the_command_to_examine_it_and_unchanged() {
    let cluster = stopped_node();
    // Nothing tells which entries the last record had, so the state cannot replace it.
    corrupt(&cluster.data_dir(1).join("00000001.raft"), |bytes| {
        *bytes.iter_mut().rfind(|it| **it != 0).unwrap() ^= 1;
    });
    let before = contents(&cluster.data_dir(1));

    let said = start_error(&cluster);
    assert!(said.contains("00000001.raft is damaged at byte "), "{said}");
    assert!(said.contains("kv-server log inspect"), "{said}");
    assert_eq!(contents(&cluster.data_dir(1)), before, "the directory was changed");

    let inspected = server().args(["log", "inspect"]).arg(cluster.data_dir(1)).output().unwrap();
    let printed = String::from_utf8_lossy(&inspected.stdout);
    assert!(printed.contains("DAMAGE"), "{printed}");
}

#[test]
fn a_damaged_state_file_is_created_again_from_a_complete_log() {
    let mut cluster = stopped_node();
    let segment = crate::storage::damage::state_segments(&cluster.data_dir(1)).remove(0);
    corrupt(&segment, |bytes| {
        let copies: Vec<_> =
            (0..bytes.len()).filter(|place| bytes[*place..].starts_with(b"value")).collect();
        assert!(!copies.is_empty(), "the value is in the file");
        for place in copies {
            bytes[place] ^= 1;
        }
    });

    cluster.restart(1);
    let found = cluster.client().get(b"key").unwrap().reply.expect("the log had it");
    assert_eq!(*found.value, *b"value");
    cluster.stop(1);
}

/// Returns a server command that runs in `directory`, as a user to whom file permissions apply.
fn unprivileged_server(directory: &Path) -> Command {
    const NOBODY: u32 = 65534;

    // That user may have no access to the target directory. A copy that this process writes could
    // still be open in a child of another test, and could then not be executed.
    let copy = directory.join("kv-server");
    let installed = Command::new("install").arg(server().get_program()).arg(&copy).status();
    assert!(installed.unwrap().success());
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).unwrap();

    let mut command = programs::command(copy);
    command.current_dir(directory);
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

#[test]
fn a_path_that_is_no_directory_or_not_writable_is_named() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("data");
    fs::write(&file, "not a directory").unwrap();
    let binds = ["--bind", &free_address(), "--client-bind", &free_address()];
    let (code, said) = rejected(&mut with_flags(directory.path(), &binds));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("data"), "{said}");

    let sealed = directory.path().join("sealed");
    fs::create_dir(&sealed).unwrap();
    fs::set_permissions(&sealed, fs::Permissions::from_mode(0o500)).unwrap();
    let mut command = unprivileged_server(directory.path());
    let (code, said) = rejected(command.args(binds).args(["--data-dir", "sealed/data"]));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("sealed") && said.contains("ermission denied"), "{said}");
}

#[test]
fn both_signals_stop_a_server_with_exit_0() {
    for signal in [Signal::TERM, Signal::INT] {
        let (mut cluster, stdout) = start_with_separate_stdout(&[]);
        assert!(stdout.starts_with("kv-server: node 1 ready: raft 127.0.0.1:"), "{stdout}");

        cluster.signal(1, signal);
        assert_eq!(cluster.wait_for_exit(1).code(), Some(0), "{signal:?}");
    }
}

fn contents(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap())
        .map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap()))
        .collect();
    files.sort();
    files
}
