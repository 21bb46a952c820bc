//! Child processes that never outlive their test, and whose output is never discarded.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::{NamedTempFile, TempPath};

use crate::{wait_for, wait_until};

/// The number of lines that a failed test prints from the end of each log.
const SHOWN_LINES: usize = 60;

/// A child process. Dropping it kills the process, and prints its output if the test has failed.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Standard output and standard error, unless the caller has redirected them.
    log: Option<TempPath>,
}

impl Process {
    /// Starts a process, and records both of its output streams.
    pub fn spawn(command: &mut Command) -> Self {
        let log = NamedTempFile::new().unwrap().into_temp_path();
        Self { child: spawn_with_log(command, &log), log: Some(log) }
    }

    /// Starts a `kv-server`, and waits until it serves clients.
    #[track_caller]
    pub fn start_server(command: &mut Command) -> Self {
        let mut server = Self::spawn(command);
        wait_for("the server to be ready", || {
            let status = server.exit_status();
            let node_id = ready_node_id(&server.log());
            assert!(node_id.is_some() || status.is_none(), "the server has exited: {status:?}");
            node_id
        });
        server
    }

    /// Takes over a child whose output the caller handles.
    pub fn adopt(child: Child) -> Self {
        Self { child, log: None }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns everything that the process has printed.
    pub fn log(&self) -> String {
        read_log(self.log.as_ref().expect("an adopted process has no log"), 0)
    }

    /// Waits until the process has printed `text`, and returns its whole output.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) -> String {
        wait_for(&format!("{text:?}"), || Some(self.log()).filter(|log| log.contains(text)))
    }

    /// Returns `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    #[track_caller]
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        wait_for("the process to exit", || self.exit_status())
    }

    /// Sends a signal, unless the process has exited. Its ID may then belong to another process.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            send_signal(self.pid(), signal);
        }
    }

    /// Sends a signal, and waits until the process has exited.
    #[track_caller]
    pub fn terminate(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait_for_exit()
    }

    /// Sends SIGTERM, and checks that the process shuts down gracefully.
    #[track_caller]
    pub fn stop(&mut self) {
        let status = self.terminate(Signal::TERM);
        assert!(status.success(), "the process did not shut down gracefully: {status}");
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();

        if thread::panicking() && self.log.is_some() {
            eprintln!("\n--- process {}\n{}", self.pid(), tail(&self.log()));
        }
    }
}

/// Runs a program until it exits. Returns the exit code, standard output and standard error.
#[track_caller]
pub fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();

    assert!(!stderr.contains("panicked"), "{stderr}");
    (output.status.code(), stdout, stderr)
}

/// Runs a server that should fail to start. Returns its exit code and its standard error.
#[track_caller]
pub fn rejected(command: &mut Command) -> (Option<i32>, String) {
    let (stderr, log) = NamedTempFile::new().unwrap().into_parts();
    command.stdout(tempfile::tempfile().unwrap()).stderr(stderr);
    let mut server = Process { child: command.spawn().unwrap(), log: Some(log) };

    let status = server.wait_for_exit();
    let stderr = server.log();
    assert!(!stderr.contains("panicked"), "the server has panicked");
    (status.code(), stderr)
}

/// Sends a signal. After SIGSTOP, waits until the process is paused.
pub fn send_signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();

    // The kernel hands the signal to one thread. The others keep serving until that one is
    // scheduled, which on a busy machine is long enough to acknowledge a write.
    if signal == Signal::STOP {
        wait_until("the process to pause", || !has_active_thread(pid));
    }
}

/// Returns whether any thread is running (R), sleeping (S) or waiting for a disk (D).
fn has_active_thread(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };

    threads.flatten().any(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let state = status.lines().find_map(|line| line.strip_prefix("State:"));
        state.is_some_and(|state| state.trim().starts_with(['R', 'S', 'D']))
    })
}

/// Returns the maximum resident memory that a process has had.
pub fn peak_memory_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmHWM:")
}

/// Reads a field of `/proc/PID/status`, such as `VmRSS:`.
pub fn memory_bytes(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    let kibibytes: u64 = value.trim().trim_end_matches(" kB").parse().unwrap();
    kibibytes * 1024
}

/// Starts a process that appends both of its output streams to the file `log`.
pub(crate) fn spawn_with_log(command: &mut Command, log: &Path) -> Child {
    let file = File::options().create(true).append(true).open(log).unwrap();
    command.stdout(file.try_clone().unwrap()).stderr(file);
    command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"))
}

/// Reads a log file from a byte offset on. A node that never ran has an empty log.
pub(crate) fn read_log(path: &Path, offset: usize) -> String {
    match fs::read(path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes[offset..]).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(error) => panic!("cannot read {}: {error}", path.display()),
    }
}

/// Returns the ID in the line that a node prints when it starts to serve clients.
pub(crate) fn ready_node_id(log: &str) -> Option<u64> {
    log.lines().find_map(|line| {
        let (_, rest) = line.split_once("kv-server: node ")?;
        let (id, _) = rest.split_once(" ready")?;
        id.parse().ok()
    })
}

pub(crate) fn tail(log: &str) -> String {
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n")
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    fn shell(script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        shell
    }

    #[test]
    fn the_log_has_both_streams_when_the_exit_is_known() {
        let mut process = Process::spawn(&mut shell("echo out; echo err >&2; exit 3"));

        assert_eq!(process.wait_for_exit().code(), Some(3));
        assert_eq!(process.log(), "out\nerr\n");
    }

    #[test]
    fn a_process_stops_gracefully_or_is_killed() {
        let script = "trap 'exit 0' TERM; echo up; while :; do sleep 0.01; done";
        let mut stopped = Process::spawn(&mut shell(script));
        stopped.wait_for_log("up");
        stopped.stop();

        let mut killed = Process::spawn(&mut shell(script));
        killed.kill();
        assert_eq!(killed.terminate(Signal::TERM).signal(), Some(9));
    }

    #[test]
    #[should_panic(expected = "cannot run \"no-such-program\"")]
    fn a_missing_program_is_named() {
        Process::spawn(&mut Command::new("no-such-program"));
    }
}
