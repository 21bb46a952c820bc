//! Bad flags and directories: a clear error with the value, an exit code other than zero, no panic,
//! and no loss of data.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kv_client::{Client, Options};
use tempfile::TempDir;

use crate::node::{free_ports, ready, refused, server, single, terminate};

/// Returns the command of a server with these flags, and a data directory in `folder`.
fn with_flags(folder: &Path, flags: &[&str]) -> Command {
    let mut command = server();
    command.arg("--data-dir").arg(folder.join("data")).args(flags);
    command
}

#[test]
fn contradicting_flags_are_named_with_their_values_and_exit_2() {
    let folder = TempDir::new().unwrap();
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
        let (code, said) = refused(&mut with_flags(folder.path(), flags));
        assert_eq!(code, Some(2), "{flags:?}: {said}");
        for word in words {
            assert!(said.contains(word), "{flags:?} does not say {word}: {said}");
        }
    }
    assert!(!folder.path().join("data").exists(), "a refused server made a data directory");
}

#[test]
fn a_port_in_use_is_named() {
    let folder = TempDir::new().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let free = format!("127.0.0.1:{}", free_ports(1)[0]);
    for flags in
        [["--bind", &free, "--client-bind", &taken], ["--bind", &taken, "--client-bind", &free]]
    {
        let (code, said) = refused(&mut with_flags(folder.path(), &flags));
        assert_eq!(code, Some(1), "{said}");
        assert!(said.contains(&taken) && said.contains("use"), "{said}");
        assert!(!folder.path().join("data").exists(), "it opened its data before it could serve");
    }
}

/// A server that cannot write its error must not panic, which would change the exit code.
#[test]
fn a_refusal_has_its_exit_code_even_if_the_error_cannot_be_written() {
    let folder = TempDir::new().unwrap();
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let mut command = with_flags(folder.path(), &["--heartbeat-interval", "80ms"]);
    assert_eq!(command.stderr(full).status().unwrap().code(), Some(2));
}

#[test]
fn a_second_server_on_the_same_directory_is_refused_and_the_first_continues() {
    let folder = TempDir::new().unwrap();
    let (mut command, port) = single(folder.path());
    let (mut first, _) = ready(&mut command);
    let (code, said) = refused(single(folder.path()).0.arg("--verbose"));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("in use by another process"), "{said}");
    let mut client = Client::new([format!("127.0.0.1:{port}")], Options::default()).unwrap();
    client.put(b"still", b"here").unwrap();
    assert!(terminate(&mut first, "-TERM").success());
}

/// The data directory of a stopped server, with one key.
struct Used {
    folder: TempDir,
    raft_address: String,
}

impl Used {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let used = Self { folder, raft_address: format!("127.0.0.1:{}", free_ports(1)[0]) };
        used.serve(|client| _ = client.put(b"key", b"value").unwrap());
        used
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Starts a server on the directory, runs `ask` with a client, and stops the server.
    fn serve(&self, ask: impl FnOnce(&mut Client)) {
        let clients = format!("127.0.0.1:{}", free_ports(1)[0]);
        let flags = ["--bind", &self.raft_address, "--client-bind", &clients];
        let mut command = with_flags(self.folder.path(), &flags);
        let (mut child, _) = ready(command.stderr(Stdio::null()));
        ask(&mut Client::new([clients], Options::default()).unwrap());
        assert!(terminate(&mut child, "-TERM").success());
    }

    /// Returns the error of a server that refuses to start on the directory with these flags.
    fn refusal_with(&self, flags: &[&str]) -> String {
        let (code, said) = refused(&mut with_flags(self.folder.path(), flags));
        assert_eq!(code, Some(1), "{said}");
        said
    }

    /// Returns the error of a server that refuses to start on the directory.
    fn refusal(&self) -> String {
        self.refusal_with(&["--bind", &self.raft_address])
    }

    fn spoil(&self, file: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let file = self.data().join(file);
        let mut bytes = fs::read(&file).unwrap();
        change(&mut bytes);
        fs::write(&file, bytes).unwrap();
    }
}

#[test]
fn a_directory_of_another_node_or_cluster_is_refused_and_unchanged() {
    let used = Used::new();
    let before = contents(&used.data());
    let own = used.raft_address.as_str();
    let cases: [(&[&str], &str); 2] = [
        (&["--cluster", "127.0.0.1:7999,127.0.0.1:7998"], "127.0.0.1:7998"),
        (&["--node-id", "2", "--bind", own], "founded as"),
    ];
    for (flags, word) in cases {
        let said = used.refusal_with(flags);
        assert!(said.contains(word) && said.contains(own), "{said}");
        assert_eq!(contents(&used.data()), before, "the directory was changed");
    }
}

#[test]
fn a_directory_of_another_format_version_is_refused_and_unchanged() {
    let used = Used::new();
    // The changed byte is the version of the format.
    used.spoil("meta", |bytes| bytes[8] ^= 0xff);
    let before = contents(&used.data());
    let said = used.refusal();
    assert!(said.contains("meta"), "{said}");
    assert_eq!(contents(&used.data()), before, "the directory was changed");
}

#[test]
fn a_damaged_log_is_refused_with_the_command_to_examine_it_and_unchanged() {
    let used = Used::new();
    // Nothing tells which entries the last record had, so the state cannot replace it.
    used.spoil("00000001.log", |bytes| *bytes.iter_mut().rfind(|it| **it != 0).unwrap() ^= 1);
    let before = contents(&used.data());
    let said = used.refusal();
    assert!(said.contains("00000001.log is damaged at byte "), "{said}");
    assert!(said.contains("kv-server log inspect"), "{said}");
    assert_eq!(contents(&used.data()), before, "the directory was changed");

    let inspected = server().args(["log", "inspect"]).arg(used.data()).output().unwrap();
    let printed = String::from_utf8_lossy(&inspected.stdout);
    assert!(printed.contains("DAMAGE"), "{printed}");
}

#[test]
fn a_damaged_state_file_is_created_again_from_a_complete_log() {
    let used = Used::new();
    let segment = crate::damage::state_segments(&used.data()).remove(0);
    used.spoil(segment.file_name().unwrap().to_str().unwrap(), |bytes| {
        let copies: Vec<_> =
            (0..bytes.len()).filter(|place| bytes[*place..].starts_with(b"value")).collect();
        assert!(!copies.is_empty(), "the value is in the file");
        for place in copies {
            bytes[place] ^= 1;
        }
    });
    used.serve(|client| {
        let found = client.get(b"key").unwrap().reply.expect("the log had it");
        assert_eq!(*found.value, *b"value");
    });
}

/// Returns the command of a server that runs in `folder`, as a user to whom file permissions apply.
fn unprivileged_server(folder: &Path) -> Command {
    const NOBODY: u32 = 65534;
    // That user may have no access to the target directory. A copy that this process writes could
    // still be open in a child of another test, and could then not be executed.
    let copy = folder.join("kv-server");
    let installed = Command::new("install").arg(server().get_program()).arg(&copy).status();
    assert!(installed.unwrap().success());
    fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new(copy);
    command.current_dir(folder).stdin(Stdio::null());
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

#[test]
fn a_path_that_is_no_directory_or_not_writable_is_named() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("data");
    fs::write(&file, "not a directory").unwrap();
    let bind = format!("127.0.0.1:{}", free_ports(1)[0]);
    let (code, said) = refused(&mut with_flags(folder.path(), &["--bind", &bind]));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("data"), "{said}");

    let sealed = folder.path().join("sealed");
    fs::create_dir(&sealed).unwrap();
    fs::set_permissions(&sealed, fs::Permissions::from_mode(0o500)).unwrap();
    let mut command = unprivileged_server(folder.path());
    let (code, said) = refused(command.args(["--bind", &bind, "--data-dir", "sealed/data"]));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("sealed") && said.contains("ermission denied"), "{said}");
}

#[test]
fn both_signals_stop_a_server_with_exit_0() {
    for signal in ["-TERM", "-INT"] {
        let folder = TempDir::new().unwrap();
        let (mut child, line) = ready(&mut single(folder.path()).0);
        assert!(line.starts_with("kv-server: node 1 ready: raft 127.0.0.1:"), "{line}");
        assert_eq!(terminate(&mut child, signal).code(), Some(0), "{signal}");
    }
}

fn contents(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap())
        .map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap()))
        .collect();
    files.sort();
    files
}
