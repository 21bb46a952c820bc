//! [`Cluster`]: the nodes of one test, with their addresses, directories and command lines.
//!
//! `control` starts and stops the nodes, `clients` talks to them, and `failover` disrupts the
//! leader.

mod clients;
mod control;
mod failover;
mod in_process;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use tempfile::TempDir;

use self::in_process::InProcess;
use crate::faults::PeerRelays;
use crate::process::tail;
use crate::programs::{self, CALM_TIMING, SMALL_LOG_FILES};
use crate::{Process, free_address};

/// Nodes on free loopback ports, in a temporary directory.
///
/// Nodes are numbered from 1 in the order of their creation. For an initial member, that number is
/// also its node ID. A node that [joins](Self::join) gets its ID from the cluster.
///
/// Dropping the cluster ends all nodes. If the test has failed, their logs are printed first.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    /// The number of nodes that `--cluster` lists.
    initial_size: usize,
    /// The flags of all nodes.
    flags: Vec<String>,
    /// Defaults for tests. They are environment variables, so that any flag overrides them.
    variables: Vec<(&'static str, &'static str)>,
    /// The `kv-server` of all nodes, if it is not the one that [`programs::path`] finds.
    program: Option<PathBuf>,
    is_in_process: bool,
    relays: Option<PeerRelays>,
    directory: TempDir,
    /// Replaces the temporary directory, and is never deleted.
    lasting_directory: Option<PathBuf>,
}

#[derive(Debug)]
struct Node {
    /// The address that the other nodes dial.
    raft_address: String,
    client_address: String,
    /// The flags that replace `--node-id` and `--cluster`.
    member_flags: Option<Vec<String>>,
    /// A `kv-server` for this node alone.
    program: Option<PathBuf>,
    instance: Option<Instance>,
    /// Where the output of the latest start begins in the log file.
    log_offset: usize,
    /// Whether [`Cluster::running_endpoints`] leaves the node out.
    is_unlisted: bool,
}

/// A node that was started, and that the test has not stopped. It may have exited by itself.
#[derive(Debug)]
enum Instance {
    Spawned(Process),
    InProcess(InProcess),
}

impl Node {
    fn new() -> Self {
        Self {
            raft_address: free_address(),
            client_address: free_address(),
            member_flags: None,
            program: None,
            instance: None,
            log_offset: 0,
            is_unlisted: false,
        }
    }
}

/// Creating a cluster.
impl Cluster {
    /// Starts nodes as threads of the test, and waits until they serve every kind of request.
    ///
    /// Prefer this to [`start`](Self::start), unless the test needs a signal, a log or a limit of
    /// a process. Nodes in this process are plain initial members: they skip the part of the
    /// start-up that handles `--join`, `--rejoin`, `--secure` and takeovers.
    pub fn in_process(size: usize) -> Self {
        Self::in_process_with(size, &[])
    }

    pub fn in_process_with(size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted_in_process(size).with_flags(flags);
        cluster.start_all();
        cluster.wait_for_features();
        cluster
    }

    /// Like [`unstarted`](Self::unstarted), for nodes that will run as threads of the test.
    pub fn unstarted_in_process(size: usize) -> Self {
        let mut cluster = Self::unstarted(size).with_program("kv-server");
        cluster.is_in_process = true;
        cluster
    }

    /// Starts nodes as processes, and waits until they serve every kind of request.
    pub fn start(size: usize) -> Self {
        Self::start_with(size, &[])
    }

    pub fn start_with(size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted(size).with_flags(flags);
        cluster.start_all();
        cluster.wait_for_features();
        cluster
    }

    /// Chooses the addresses of the initial members. Their data directories do not exist yet.
    pub fn unstarted(size: usize) -> Self {
        let mut variables = vec![
            ("RUST_LOG", "info"),
            // Connections are spread over several threads, however many cores the machine has.
            ("KV_CLIENT_THREADS", "4"),
        ];
        variables.extend(CALM_TIMING);
        variables.extend(SMALL_LOG_FILES);

        Self {
            nodes: (0..size).map(|_| Node::new()).collect(),
            initial_size: size,
            flags: Vec::new(),
            variables,
            program: None,
            is_in_process: false,
            relays: None,
            directory: TempDir::new().unwrap(),
            lasting_directory: None,
        }
    }

    /// Sets the additional flags of all nodes, for later starts.
    #[must_use]
    pub fn with_flags(mut self, flags: &[&str]) -> Self {
        self.flags = to_strings(flags);
        self
    }

    /// Sets the `kv-server` of all nodes, for later starts.
    #[must_use]
    pub fn with_program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = Some(program.into());
        self
    }

    /// Keeps the nodes' data in `n1`, `n2` and so on in a directory that outlives the cluster.
    #[must_use]
    pub fn in_directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.lasting_directory = Some(directory.into());
        self
    }

    /// Lets `--timing-mode` or its default decide the timing, instead of [`CALM_TIMING`].
    #[must_use]
    pub fn with_preset_timing(mut self) -> Self {
        self.variables.retain(|variable| !CALM_TIMING.contains(variable));
        self
    }

    /// Drops all defaults for tests, as a benchmark must.
    #[must_use]
    pub fn with_product_defaults(mut self) -> Self {
        self.variables.clear();
        self
    }
}

/// Configuring single nodes. Every change takes effect at the node's next start.
impl Cluster {
    /// Creates a node with these [member flags](Self::set_member_flags), and returns its number.
    pub fn add(&mut self, flags: &[&str]) -> usize {
        self.nodes.push(Node::new());
        self.set_member_flags(self.size(), flags);
        self.size()
    }

    /// Replaces the node's `--node-id` and `--cluster`. The flags may include bind addresses.
    pub fn set_member_flags(&mut self, node: usize, flags: &[&str]) {
        self.node_mut(node).member_flags = Some(to_strings(flags));
    }

    /// Returns the flags that say which member of which cluster a node is.
    pub fn member_flags(&self, node: usize) -> Vec<String> {
        match &self.node(node).member_flags {
            Some(flags) => flags.clone(),
            None => to_strings(&["--node-id", &node.to_string(), "--cluster", &self.member_list()]),
        }
    }

    pub fn set_program(&mut self, node: usize, program: impl Into<PathBuf>) {
        self.node_mut(node).program = Some(program.into());
    }

    /// Changes a node's Raft port, also in the [member list](Self::member_list).
    pub fn set_raft_port(&mut self, node: usize, port: u16) {
        self.node_mut(node).raft_address = format!("127.0.0.1:{port}");
    }

    pub fn set_client_port(&mut self, node: usize, port: u16) {
        self.node_mut(node).client_address = format!("127.0.0.1:{port}");
    }

    /// Gives a node new addresses. The `--cluster` of every node keeps the old ones.
    pub fn relocate(&mut self, node: usize) {
        for other in self.numbers() {
            self.node_mut(other).member_flags = Some(self.member_flags(other));
        }

        self.node_mut(node).raft_address = free_address();
        self.node_mut(node).client_address = free_address();
    }

    /// Returns the command that starts a node.
    pub fn command(&self, node: usize) -> Command {
        let Node { raft_address, client_address, member_flags, program, .. } = self.node(node);
        let program = program.as_ref().or(self.program.as_ref()).cloned();
        let mut command = programs::command(program.unwrap_or_else(|| programs::path("kv-server")));
        command.envs(self.variables.iter().copied());

        let flags = self.member_flags(node);
        command.args(&flags);

        // An initial member finds its own Raft address in `--cluster`.
        if member_flags.is_some() && !flags.iter().any(|flag| flag == "--bind") {
            command.args(["--bind", raft_address]);
        }
        if let Some(relays) = &self.relays {
            command.args(["--bind", relays.target(node), "--advertise", raft_address]);
        }
        if !flags.iter().any(|flag| flag == "--client-bind") {
            command.args(["--client-bind", client_address]);
        }

        command.arg("--data-dir").arg(self.data_dir(node)).args(&self.flags);
        command
    }
}

/// Addresses and paths.
impl Cluster {
    /// Returns the number of nodes, running or not.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the numbers of all nodes, running or not.
    pub fn numbers(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.size()
    }

    /// Returns the directory with all data directories and logs. Tests may add files to it.
    pub fn directory(&self) -> &Path {
        self.lasting_directory.as_deref().unwrap_or(self.directory.path())
    }

    pub fn data_dir(&self, node: usize) -> PathBuf {
        match &self.lasting_directory {
            Some(directory) => directory.join(format!("n{node}")),
            None => self.directory().join(node.to_string()),
        }
    }

    pub fn raft_address(&self, node: usize) -> String {
        self.node(node).raft_address.clone()
    }

    pub fn client_address(&self, node: usize) -> String {
        self.node(node).client_address.clone()
    }

    /// Returns the `--cluster` of the initial members.
    pub fn member_list(&self) -> String {
        self.contacts(&(1..=self.initial_size).collect::<Vec<_>>())
    }

    /// Returns a value for `--cluster`, from node IDs and the nodes that have them.
    pub fn member_list_of(&self, members: impl IntoIterator<Item = (u64, usize)>) -> String {
        let entry = |(id, node)| format!("{id}={}", self.raft_address(node));
        members.into_iter().map(entry).collect::<Vec<_>>().join(",")
    }

    /// Returns a value for `--join`.
    pub fn contacts(&self, nodes: &[usize]) -> String {
        nodes.iter().map(|node| self.raft_address(*node)).collect::<Vec<_>>().join(",")
    }

    fn node(&self, node: usize) -> &Node {
        &self.nodes[node - 1]
    }

    fn node_mut(&mut self, node: usize) -> &mut Node {
        &mut self.nodes[node - 1]
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Clients fail over, so a test can get all its results although a node has crashed.
        let has_panic = !self.is_in_process
            && self.numbers().any(|node| self.log(node).contains("panicked at"));

        if thread::panicking() || has_panic {
            for node in self.numbers() {
                eprintln!("\n--- node {node}: {}", self.describe(node));
                if !self.is_in_process {
                    eprintln!("{}", tail(&self.log(node)));
                }
            }
        }

        // Nodes in this process shut down concurrently. Dropping each one then waits for it.
        for node in &self.nodes {
            if let Some(Instance::InProcess(server)) = &node.instance {
                server.begin_shutdown();
            }
        }

        assert!(!has_panic || thread::panicking(), "a node has panicked: see its log above");
    }
}

fn to_strings(flags: &[&str]) -> Vec<String> {
    flags.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "a node has panicked")]
    fn a_panic_of_a_node_fails_a_test_that_has_not_noticed_it() {
        let mut node = Command::new("echo");
        node.arg("thread \"apply\" panicked at store.rs:1:1");

        let mut cluster = Cluster::unstarted(1);
        cluster.spawn_as(1, node);
        cluster.wait_for_exit(1);
    }
}
