//! Runs `kv-server`: first to create a data directory, and then as the throwaway [`Node`].
//!
//! With the hidden flag `--throwaway`, the node exits when its standard input closes, and counts no
//! time for leases. Renewing the leases from outside would race with their expiry.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{env, io};

use crate::failure::Failure;
use crate::progress::Progress;
use crate::signals;

const SERVER: &str = "kv-server";

/// Names in the private directory.
const DATA_DIR: &str = "data";
const STDOUT_FILE: &str = "stdout";
const STDERR_FILE: &str = "stderr";

/// How many of the last log lines an error quotes.
const QUOTED_LINES: usize = 10;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a node needs besides its data.
pub(super) struct Launcher {
    dir: PathBuf,
    client_port: ReservedPort,
    raft_port: ReservedPort,
}

impl Launcher {
    /// Fails if the binary or the port is unusable, so that the user does not wait for a replay.
    pub(super) fn prepare(dir: &Path, port: Option<u16>) -> Result<Self, Failure> {
        let check = Process::spawn(server().args(["--throwaway", "--version"]), dir);
        check.and_then(Process::finish).map_err(|failure| {
            Failure::usage(format!(
                "serve needs the {SERVER} of this release, beside kv-backup or in PATH: {failure}"
            ))
        })?;

        let client_port = ReservedPort::bind(port.unwrap_or(0))?;
        Ok(Self { dir: dir.into(), client_port, raft_port: ReservedPort::bind(0)? })
    }

    /// Loads and deletes the snapshot. Returns when the node listens.
    pub(super) fn start(self, snapshot: &Path) -> Result<Node, Failure> {
        let _progress = Progress::new("starting the node");
        let data_dir = self.dir.join(DATA_DIR);
        let raft_address = self.raft_port.address.to_string();
        let address = self.client_port.address;

        // No client of the cluster comes here, so the revision need not exceed the cluster's.
        let mut restore = server();
        restore.args(["restore", "--bump-revision", "1", "--snapshot"]).arg(snapshot);
        restore.args(["--bind", &raft_address, "--data-dir"]).arg(&data_dir);
        Process::spawn(&mut restore, &self.dir)?.finish()?;
        // This only frees disk space early.
        let _ = fs::remove_file(snapshot);

        let mut serve = server();
        serve.args(["--throwaway", "--secure", "--client-bind", &address.to_string()]);
        serve.args(["--bind", &raft_address, "--data-dir"]).arg(&data_dir);
        // With the cluster's settings, the copy would report that it has no backup, and the copy
        // of a full store would reject the writes of a Kubernetes API server.
        serve.args(["--set", "backup-max-age=0", "--set", "quota=unlimited"]);
        drop(self.client_port);
        drop(self.raft_port);

        let process = Process::spawn(&mut serve, &self.dir)?;
        let mut node = Node { address, credentials: data_dir.join("credentials"), process };
        node.await_start()?;
        Ok(node)
    }
}

/// A running node, which is killed when this is dropped.
pub(super) struct Node {
    pub(super) address: SocketAddr,
    /// The directory to which the node writes root's certificate.
    pub(super) credentials: PathBuf,
    process: Process,
}

impl Node {
    /// Waits until the node has started. A large state takes long to open, so there is no timeout.
    fn await_start(&mut self) -> Result<(), Failure> {
        // A node's first output is the list of its addresses.
        while !self.process.has_printed() {
            self.check()?;
            signals::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Fails if a signal has arrived, or the node has exited.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        signals::check()?;
        self.process.exit_status()?.map_or(Ok(()), |status| Err(self.process.failure(status)))
    }

    pub(super) fn serve_until_signal(mut self) -> Result<(), Failure> {
        loop {
            match self.check() {
                Ok(()) => signals::sleep(POLL_INTERVAL),
                Err(_) if signals::is_stopping() => return Ok(()),
                Err(failure) => return Err(failure),
            }
        }
    }
}

/// Returns a command without the caller's variables, which may configure a real node.
fn server() -> Command {
    let sibling = env::current_exe().ok().map(|own| own.with_file_name(SERVER));
    let mut command = Command::new(sibling.filter(|it| it.is_file()).unwrap_or(SERVER.into()));

    command.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

/// Keeps other programs from a port during the replay.
struct ReservedPort {
    address: SocketAddr,
    _listener: TcpListener,
}

impl ReservedPort {
    fn bind(port: u16) -> Result<Self, Failure> {
        let reserved = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .and_then(|listener| Ok(Self { address: listener.local_addr()?, _listener: listener }));
        reserved.map_err(|why| {
            Failure::usage(format!("cannot listen on 127.0.0.1:{port}: {why}; see --port"))
        })
    }
}

/// A `kv-server` whose output goes to files in `dir`.
struct Process {
    child: Child,
    dir: PathBuf,
}

impl Process {
    fn spawn(command: &mut Command, dir: &Path) -> Result<Self, Failure> {
        let mut spawn = || -> io::Result<Child> {
            command.stdout(File::create(dir.join(STDOUT_FILE))?);
            command.stderr(File::create(dir.join(STDERR_FILE))?);
            // The node exits when this pipe closes. Ctrl-C does not reach its own process group.
            command.stdin(Stdio::piped()).process_group(0).spawn()
        };

        let child =
            spawn().map_err(|why| Failure::unavailable(format!("cannot run {SERVER}: {why}")))?;
        Ok(Self { child, dir: dir.into() })
    }

    /// Waits for a successful exit.
    fn finish(mut self) -> Result<(), Failure> {
        loop {
            signals::check()?;
            match self.exit_status()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(self.failure(status)),
                None => signals::sleep(POLL_INTERVAL),
            }
        }
    }

    fn has_printed(&self) -> bool {
        fs::metadata(self.dir.join(STDOUT_FILE)).is_ok_and(|file| file.len() > 0)
    }

    fn exit_status(&mut self) -> Result<Option<ExitStatus>, Failure> {
        let status = self.child.try_wait();
        status.map_err(|why| Failure::unavailable(format!("cannot wait for {SERVER}: {why}")))
    }

    /// Quotes the log, which is about to be deleted.
    fn failure(&self, status: ExitStatus) -> Failure {
        let log = fs::read_to_string(self.dir.join(STDERR_FILE)).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n");

        Failure::unavailable(format!("{SERVER} has exited ({status})\n{last}").trim_end())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The data is thrown away, so there is nothing to shut down gracefully.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
