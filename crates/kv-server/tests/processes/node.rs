//! Clusters of server processes, on free ports, in a temporary folder.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kv_client::{Client, Connection, Deadline, Kv, Options};
use kv_proto::{Consistency, Header, Range, RangeReply, Role, Rpc, RpcReply};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

/// The timeout of operations that should take a moment.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// With these flags, a busy machine holds no elections.
pub(crate) const ETCD_TIMING: [&str; 3] =
    ["--heartbeat-interval=100ms", "--election-timeout-min=1s", "--election-timeout-max=2s"];

/// With the default sizes, every node begins by writing and syncing 48 MiB of zeros. For the
/// hundreds of nodes of these tests, that stalls the disk for longer than an election timeout.
/// Flags override these variables.
const SMALL_LOG_FILES: [(&str, &str); 2] =
    [("KV_LOG_SEGMENT_SIZE", "1MiB"), ("KV_LOG_RESERVE", "1MiB")];

/// The number of lines from each node that a failed test prints.
const SHOWN_LINES: usize = 40;

/// A cluster of processes. They are killed when it is dropped.
pub(crate) struct Cluster {
    folder: TempDir,
    raft_ports: Vec<u16>,
    client_ports: Vec<u16>,
    nodes: Vec<Option<Child>>,
    flags: Vec<String>,
}

impl Cluster {
    pub(crate) fn start(size: usize) -> Self {
        Self::start_with(size, &[])
    }

    /// Starts a cluster with additional flags. It keeps the output of its nodes: see
    /// [`Cluster::said`].
    pub(crate) fn start_with(size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted(size).with_flags(flags);
        cluster.start_all();
        cluster
    }

    /// Creates a cluster whose nodes are not started and have no data directories.
    pub(crate) fn unstarted(size: usize) -> Self {
        let ports = free_ports(2 * size);
        Self {
            folder: TempDir::new().unwrap(),
            raft_ports: ports[..size].to_vec(),
            client_ports: ports[size..].to_vec(),
            nodes: (0..size).map(|_| None).collect(),
            flags: Vec::new(),
        }
    }

    /// Adds flags for later starts of the nodes.
    #[must_use]
    pub(crate) fn with_flags(mut self, flags: &[&str]) -> Self {
        self.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        self
    }

    /// Starts every node with its existing data.
    pub(crate) fn start_all(&mut self) {
        for id in 1..=self.nodes.len() {
            self.restart(id);
        }
    }

    /// Sets the Raft port of node `id` for later starts of all nodes.
    pub(crate) fn set_raft_port(&mut self, id: usize, port: u16) {
        self.raft_ports[id - 1] = port;
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn flag(&self) -> String {
        let address = |port| format!("127.0.0.1:{port}");
        self.raft_ports.iter().map(address).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn restart(&mut self, id: usize) {
        self.restart_with(id, &[]);
    }

    pub(crate) fn restart_with(&mut self, id: usize, flags: &[&str]) {
        let mut command = self.command(id);
        command.args(flags);
        self.restart_as(id, command);
    }

    pub(crate) fn restart_as(&mut self, id: usize, mut command: Command) {
        let (child, _) = ready(command.stdout(Stdio::piped()));
        self.nodes[id - 1] = Some(child);
    }

    /// Starts node `id` without waiting until it serves, because it may not.
    pub(crate) fn spawn(&mut self, id: usize) {
        let mut command = self.command(id);
        command.stdout(Stdio::null());
        self.spawn_as(id, command);
    }

    pub(crate) fn spawn_as(&mut self, id: usize, mut command: Command) {
        self.nodes[id - 1] = Some(command.spawn().unwrap());
    }

    /// Returns the output of node `id` since the start of the cluster, if the cluster has
    /// additional flags.
    pub(crate) fn said(&self, id: usize) -> String {
        fs::read_to_string(self.log_file(id)).unwrap_or_default()
    }

    fn log_file(&self, id: usize) -> PathBuf {
        self.folder.path().join(format!("{id}.stderr"))
    }

    pub(crate) fn command(&self, id: usize) -> Command {
        self.complete(id, server())
    }

    /// Adds the program and flags of node `id` to a command that runs another one.
    pub(crate) fn command_under(&self, id: usize, mut tracer: Command) -> Command {
        let node = server();
        tracer.stdin(Stdio::null()).env_remove("RUST_LOG").envs(SMALL_LOG_FILES);
        tracer.arg(node.get_program());
        self.complete(id, tracer)
    }

    fn complete(&self, id: usize, mut command: Command) -> Command {
        command
            .args(["--node-id", &id.to_string(), "--cluster", &self.flag()])
            .args(["--client-bind", &self.client_address(id)])
            // Connections are on several threads, whatever the machine has.
            .arg("--client-threads=4")
            .arg("--data-dir")
            .arg(self.data(id))
            .args(&self.flags);
        if self.flags.is_empty() {
            command.stderr(Stdio::null());
        } else {
            let log = File::options().create(true).append(true).open(self.log_file(id)).unwrap();
            command.env("RUST_LOG", "info").stderr(log);
        }
        command
    }

    pub(crate) fn data(&self, id: usize) -> PathBuf {
        self.folder.path().join(id.to_string())
    }

    pub(crate) fn client_address(&self, id: usize) -> String {
        format!("127.0.0.1:{}", self.client_ports[id - 1])
    }

    pub(crate) fn raft_address(&self, id: usize) -> String {
        format!("127.0.0.1:{}", self.raft_ports[id - 1])
    }

    /// Returns a client that knows every node.
    pub(crate) fn client(&self) -> Client {
        self.client_with_timeout(TIMEOUT)
    }

    /// Returns a client that begins with node `id`. After an error, it may ask the other members.
    pub(crate) fn client_of(&self, id: usize) -> Client {
        Client::new([self.client_address(id)], Options { timeout: TIMEOUT }).unwrap()
    }

    pub(crate) fn client_with_timeout(&self, timeout: Duration) -> Client {
        let addresses = (1..=self.nodes.len()).map(|id| self.client_address(id));
        let options = Options { timeout };
        Client::new(addresses, options).unwrap()
    }

    /// Reads a key from the state of node `id`, and from no other. Returns `None` if that fails.
    pub(crate) fn stale_read(&self, id: usize, key: &[u8]) -> Option<(Header, RangeReply)> {
        let mut range = Range::key(key.to_vec());
        range.options.consistency = Consistency::Stale;
        match ask_once(&self.client_address(id), Rpc::Range(range))? {
            (header, RpcReply::Range(reply)) => Some((header, reply)),
            other => panic!("{other:?}"),
        }
    }

    /// Returns a client for all threads, once the cluster has all features.
    pub(crate) fn kv(&self) -> Kv {
        self.wait_for_features();
        Kv::with_options(self.client().endpoints().all(), Options { timeout: TIMEOUT }).unwrap()
    }

    /// Waits until every node knows that the cluster has all features.
    pub(crate) fn wait_for_features(&self) {
        for id in 1..=self.nodes.len() {
            wait_for("the feature level", || store_time(&self.client_address(id)));
        }
    }

    /// Returns the time of the store's clock on node 1, in milliseconds.
    pub(crate) fn store_time(&self) -> u64 {
        wait_for("the time of the store", || store_time(&self.client_address(1)))
    }

    /// Kills node `id` with SIGKILL.
    pub(crate) fn kill(&mut self, id: usize) {
        let mut child = self.nodes[id - 1].take().expect("it runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    pub(crate) fn pid(&self, id: usize) -> u32 {
        self.nodes[id - 1].as_ref().expect("it runs").id()
    }

    /// Returns true if the process of node `id` has not ended.
    pub(crate) fn is_running(&mut self, id: usize) -> bool {
        let child = self.nodes[id - 1].as_mut();
        child.is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// Waits until node `id` has ended by itself.
    pub(crate) fn wait_for_end(&mut self, id: usize) -> ExitStatus {
        let mut child = self.nodes[id - 1].take().expect("it was started");
        wait_for("the node to end", || child.try_wait().unwrap())
    }

    /// Asks node `id` to stop, and waits until it has, in order.
    pub(crate) fn stop(&mut self, id: usize) {
        let mut child = self.nodes[id - 1].take().expect("it runs");
        assert_eq!(terminate(&mut child, "-TERM").code(), Some(0));
    }

    pub(crate) fn kill_all(&mut self) {
        for id in 1..=self.nodes.len() {
            if self.nodes[id - 1].is_some() {
                self.kill(id);
            }
        }
    }

    /// Waits until a node leads, and returns it.
    pub(crate) fn leader(&self) -> usize {
        let client = self.client();
        wait_for("a leader", || {
            (1..=self.nodes.len()).find(|id| {
                let status = client.status(&self.client_address(*id));
                status.is_ok_and(|answer| answer.reply.node.role == Role::Leader)
            })
        })
    }

    /// Returns the last applied index of node `id`, and the digest of its state there.
    pub(crate) fn applied(&self, id: usize) -> Option<(u64, u64)> {
        let answer = self.client().status(&self.client_address(id)).ok()?;
        Some((answer.reply.node.applied_index, answer.reply.node.state_digest))
    }
}

impl Cluster {
    /// Prints the status and the last output of all nodes, for a failed test.
    fn show(&self) {
        let client = self.client_with_timeout(Duration::from_secs(1));
        for id in 1..=self.nodes.len() {
            let status = client.status(&self.client_address(id)).map(|answer| answer.reply.node);
            let said = self.said(id);
            let last = said.lines().rev().take(SHOWN_LINES).collect::<Vec<_>>();
            let last = last.into_iter().rev().collect::<Vec<_>>().join("\n");
            eprintln!("node {id}: {status:?}\n{last}");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show();
        }
        self.kill_all();
    }
}

/// Asks a node for the time of the store. It has one as soon as it knows of all features.
pub(crate) fn store_time(address: &str) -> Option<u64> {
    match ask_once(address, Rpc::Time)? {
        (_, RpcReply::Time(millis)) => millis,
        _ => None,
    }
}

/// Sends one request to one node, without retries or redirects.
fn ask_once(address: &str, call: Rpc<'_>) -> Option<(Header, RpcReply)> {
    let deadline = Deadline::after(TIMEOUT);
    let mut connection = Connection::open(address, &deadline).ok()?;
    connection.queue(call, &deadline).ok()?;
    connection.flush(&deadline).ok()?;
    connection.next_response(&deadline).ok()?.into_result().ok()
}

pub(crate) fn server() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-server"));
    command.stdin(Stdio::null()).env_remove("RUST_LOG").envs(SMALL_LOG_FILES);
    command
}

/// Starts a server, waits until it is ready, and returns its first line.
pub(crate) fn ready(command: &mut Command) -> (Child, String) {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let (first, read) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        out.read_line(&mut line)?;
        let _ = first.send(line);
        // The rest is read too, so that the server can always write to the pipe.
        std::io::copy(&mut out, &mut std::io::sink())
    });
    // A node that waits for its cluster has no time limit of its own.
    let line = read.recv_timeout(2 * TIMEOUT).unwrap_or_default();
    if !line.contains("ready") {
        child.kill().unwrap();
        panic!("the server did not become ready: {line:?}, {:?}", child.wait());
    }
    (child, line)
}

/// Runs a server that should refuse to start. Returns its exit code and its standard error.
pub(crate) fn refused(command: &mut Command) -> (Option<i32>, String) {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let status = wait_for("the server to end", || child.try_wait().unwrap());
    let mut said = String::new();
    child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(!said.contains("panicked"), "{said}");
    (status.code(), said)
}

/// Runs the program until it ends. Returns the exit code, standard output and standard error.
pub(crate) fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let (out, err) = (text(output.stdout), text(output.stderr));
    assert!(!err.contains("panicked"), "{err}");
    (output.status.code(), out, err)
}

/// Sends a signal to a process, and waits until it has ended.
pub(crate) fn terminate(child: &mut Child, signal: &str) -> ExitStatus {
    send_signal(child.id(), signal);
    wait_for("the server to stop", || child.try_wait().unwrap())
}

/// Sends a signal (`-TERM`) to a process.
pub(crate) fn send_signal(pid: u32, signal: &str) {
    assert!(Command::new("kill").args([signal, &pid.to_string()]).status().unwrap().success());
}

/// Polls until there is a result, or panics after a timeout.
pub(crate) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let give_up = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < give_up, "waited {TIMEOUT:?} for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns ports that are free, and stay free while a node is down.
///
/// They are outside of the range from which the system takes the local ports of connections.
/// Otherwise a peer that tries to connect to a killed node could get that very port, and the node
/// could not start again.
pub(crate) fn free_ports(count: usize) -> Vec<u16> {
    let free = std::iter::repeat_with(next_port)
        .filter(|port| !crate::released::PORTS.contains(port))
        .filter(|port| is_free(*port));
    free.take(count).collect()
}

/// Tries a port without listening on it. A process that another test is just starting holds a copy
/// of the socket for a moment, and a copy that listens would keep a node from its port.
pub(crate) fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into()).is_ok()
}

/// Returns another port each time, below the range for local ports (from 32768 on Linux). Each test
/// process begins at another port. The ports from 26000 on belong to other tests that run
/// concurrently: see docs/hacking.md.
fn next_port() -> u16 {
    const FIRST: u64 = 10_240;
    const COUNT: u64 = 26_000 - FIRST;
    static NEXT: OnceLock<AtomicU64> = OnceLock::new();
    let begin = || AtomicU64::new(RandomState::new().hash_one(std::process::id()) % COUNT);
    let nth = NEXT.get_or_init(begin).fetch_add(1, Ordering::Relaxed);
    u16::try_from(FIRST + nth % COUNT).unwrap()
}

/// Returns the command for a cluster of one node in this folder, and its client port.
pub(crate) fn single(folder: &Path) -> (Command, u16) {
    let ports = free_ports(2);
    let mut command = server();
    command
        .args(["--bind", &format!("127.0.0.1:{}", ports[0])])
        .args(["--client-bind", &format!("127.0.0.1:{}", ports[1])])
        .arg("--data-dir")
        .arg(folder)
        .stderr(Stdio::null());
    (command, ports[1])
}
