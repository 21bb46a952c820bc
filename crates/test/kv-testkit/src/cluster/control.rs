//! Starts, stops and kills the nodes of a [`Cluster`], and reads their logs.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};

use super::in_process::InProcess;
use super::{Cluster, Instance};
use crate::process::{read_log, ready_node_id, spawn_with_log};
use crate::{Process, Signal, is_free, send_signal, wait_for, wait_until};

/// Starting nodes.
impl Cluster {
    /// Starts every node, and waits until each accepts connections. There may be no leader yet.
    pub fn start_all(&mut self) {
        self.start_together(&self.numbers().collect::<Vec<_>>());
    }

    /// Like [`start_all`](Self::start_all), for some nodes. No initial member of a new cluster
    /// accepts connections before all have started.
    #[track_caller]
    pub fn start_together(&mut self, nodes: &[usize]) {
        for node in nodes {
            if self.is_in_process {
                self.restart(*node);
            } else {
                self.spawn(*node);
            }
        }

        if !self.is_in_process {
            for node in nodes {
                self.wait_until_ready(*node);
            }
        }
    }

    /// Starts a node with its existing data, and waits until it accepts connections.
    #[track_caller]
    pub fn restart(&mut self, node: usize) {
        self.restart_with(node, &[]);
    }

    /// Like [`restart`](Self::restart), with additional flags for this start.
    #[track_caller]
    pub fn restart_with(&mut self, node: usize, flags: &[&str]) {
        let mut command = self.command(node);
        command.args(flags);
        self.restart_as(node, command);
    }

    /// Like [`restart`](Self::restart), with a command of the test's own.
    #[track_caller]
    pub fn restart_as(&mut self, node: usize, command: Command) {
        if self.is_in_process {
            self.node_mut(node).instance = Some(Instance::InProcess(InProcess::start(&command)));
        } else {
            self.spawn_as(node, command);
            self.wait_until_ready(node);
        }
    }

    /// Starts a node's process without waiting for it, because the node may never serve.
    #[track_caller]
    pub fn spawn(&mut self, node: usize) {
        self.spawn_as(node, self.command(node));
    }

    /// Like [`spawn`](Self::spawn), with a command of the test's own.
    #[track_caller]
    pub fn spawn_as(&mut self, node: usize, mut command: Command) {
        assert!(!self.is_running(node), "node {node} is already running");

        let log = self.log_file(node);
        let log_size = fs::metadata(&log).map_or(0, |metadata| metadata.len());
        self.node_mut(node).log_offset = log_size.try_into().unwrap();
        self.adopt(node, spawn_with_log(&mut command, &log));
    }

    /// Takes over a node that the test has spawned, in order to handle its output itself.
    pub fn adopt(&mut self, node: usize, child: Child) {
        self.node_mut(node).instance = Some(Instance::Spawned(Process::adopt(child)));
    }

    /// Spawns a new node that joins through `contacts`, and returns its number.
    pub fn join(&mut self, contacts: &[usize], flags: &[&str]) -> usize {
        let node = self.add(&[&["--join", &self.contacts(contacts)], flags].concat());
        self.spawn(node);
        node
    }

    /// Waits until an emptied node asks for a confirmation, and runs `kv-server resolve --rejoin`.
    #[track_caller]
    pub fn confirm_rejoin(&self, node: usize) {
        self.wait_for_log(node, "a rejoin needs a confirmation");
        crate::programs::resolve(&self.data_dir(node), "--rejoin");
    }

    /// Waits until a spawned node accepts connections, and returns its node ID.
    #[track_caller]
    pub fn wait_until_ready(&mut self, node: usize) -> u64 {
        wait_for(&format!("node {node} to be ready"), || {
            // The status comes first: the log of a process that has exited is complete.
            let status = self.exit_status(node);
            let id = self.ready_as(node);
            assert!(id.is_some() || status.is_none(), "node {node} has exited: {status:?}");
            id
        })
    }

    /// Returns the node's ID if it has become ready since its latest start.
    pub fn ready_as(&self, node: usize) -> Option<u64> {
        ready_node_id(&self.latest_log(node))
    }
}

/// Stopping nodes.
impl Cluster {
    /// Shuts a node down, and checks that it does so gracefully.
    #[track_caller]
    pub fn stop(&mut self, node: usize) {
        match self.node_mut(node).instance.take() {
            Some(Instance::Spawned(mut process)) => process.stop(),
            Some(Instance::InProcess(server)) => {
                drop(server);
                self.wait_until_released(node);
            }
            None => panic!("node {node} is not running"),
        }
    }

    /// Waits until a stopped in-process node could start again. A child that another test is
    /// spawning holds copies of the node's sockets and of its lock, until the child calls `exec`.
    fn wait_until_released(&self, node: usize) {
        for address in [self.raft_address(node), self.client_address(node)] {
            let port = address.parse::<SocketAddr>().unwrap().port();
            wait_until("the node's port to be free", || is_free(port));
        }

        let lock = File::open(self.data_dir(node).join("lock")).unwrap();
        wait_until("the node's lock to be free", || lock.try_lock().is_ok());
        lock.unlock().unwrap();
    }

    /// Kills a node with SIGKILL, if it is running.
    #[track_caller]
    pub fn kill(&mut self, node: usize) {
        if self.is_started(node) {
            self.process(node).kill();
            self.node_mut(node).instance = None;
        }
    }

    /// Kills all nodes at the same moment, like a power cut.
    pub fn kill_all(&mut self) {
        for node in self.numbers() {
            if self.is_started(node) {
                self.process(node).signal(Signal::KILL);
            }
        }
        for node in self.numbers() {
            self.kill(node);
        }
    }

    /// Kills a node, and leaves its data directory empty, like a new volume.
    pub fn wipe(&mut self, node: usize) {
        self.kill(node);
        fs::remove_dir_all(self.data_dir(node)).unwrap();
        fs::create_dir(self.data_dir(node)).unwrap();
    }

    pub fn signal(&self, node: usize, signal: Signal) {
        send_signal(self.pid(node), signal);
    }

    /// Waits until a node exits by itself.
    #[track_caller]
    pub fn wait_for_exit(&mut self, node: usize) -> ExitStatus {
        let status = self.process(node).wait_for_exit();
        self.node_mut(node).instance = None;
        status
    }
}

/// Observing the processes of spawned nodes.
impl Cluster {
    #[track_caller]
    pub fn pid(&self, node: usize) -> u32 {
        match &self.node(node).instance {
            Some(Instance::Spawned(process)) => process.pid(),
            _ => panic!("node {node} has no process"),
        }
    }

    /// Returns `None` while the node runs.
    #[track_caller]
    pub fn exit_status(&mut self, node: usize) -> Option<ExitStatus> {
        self.process(node).exit_status()
    }

    /// Returns whether the test has started the node, and has not stopped it since.
    pub fn is_started(&self, node: usize) -> bool {
        self.node(node).instance.is_some()
    }

    pub fn is_running(&mut self, node: usize) -> bool {
        self.is_started(node) && self.exit_status(node).is_none()
    }

    /// Returns everything that a node has printed, across all of its starts. The lines of standard
    /// output and standard error are mixed in no defined order.
    pub fn log(&self, node: usize) -> String {
        read_log(&self.log_file(node), 0)
    }

    /// Returns everything that a node has printed since its latest start.
    pub fn latest_log(&self, node: usize) -> String {
        read_log(&self.log_file(node), self.node(node).log_offset)
    }

    /// Waits until a node has printed `text` since its latest start.
    #[track_caller]
    pub fn wait_for_log(&self, node: usize, text: &str) {
        wait_until(&format!("{text:?} from node {node}"), || self.latest_log(node).contains(text));
    }

    pub fn log_file(&self, node: usize) -> PathBuf {
        // An empty log would satisfy every assertion that something was not logged.
        assert!(!self.is_in_process, "a node in this process has no log of its own");
        self.data_dir(node).with_extension("log")
    }

    #[track_caller]
    fn process(&mut self, node: usize) -> &mut Process {
        match &mut self.node_mut(node).instance {
            Some(Instance::Spawned(process)) => process,
            _ => panic!("node {node} has no process"),
        }
    }
}
