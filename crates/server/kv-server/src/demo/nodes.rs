//! [`Nodes`]: the processes of a demo.
//!
//! A node reads lines from its standard input, each with the ids of the nodes that it is cut off
//! from. It exits when that input closes, so none can outlive the demo.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;

use kv_client::{Client, Config, Connection, Deadline};
use kv_proto::{Put, Role, Rpc};
use rustix::process::{Pid, Signal, kill_process};

use super::front::Front;

/// The number of lines of a log that are shown.
const LOG_LINES: usize = 20;

/// The nodes, in the order of their ids.
#[derive(Debug)]
pub(super) struct Nodes {
    all: Vec<Node>,
    /// The nodes that are cut off from all others.
    partitioned: BTreeSet<u64>,
    front: Front,
    /// For clients of the nodes.
    pub(super) config: Config,
    writes: u64,
}

#[derive(Debug)]
struct Node {
    id: u64,
    client_address: String,
    command: Command,
    /// The file with its standard error. On the terminal, that would overwrite the prompt.
    log: PathBuf,
    process: Option<Child>,
}

impl Node {
    fn is_running(&mut self) -> bool {
        // A node that was removed from the cluster exits by itself.
        self.process.take_if(|it| !matches!(it.try_wait(), Ok(None)));
        self.process.is_some()
    }
}

impl Nodes {
    pub(super) fn new(front: Front) -> Self {
        Self {
            all: Vec::new(),
            partitioned: BTreeSet::new(),
            front,
            config: Config::default(),
            writes: 0,
        }
    }

    /// Adds the next node, and starts it.
    pub(super) fn add(
        &mut self,
        mut command: Command,
        client_address: String,
        log: PathBuf,
    ) -> Result<(), String> {
        let file = File::options().create(true).append(true).open(&log);
        command.stderr(file.map_err(|why| format!("cannot create {}: {why}", log.display()))?);
        // In a process group of its own, Ctrl-C at the prompt does not reach it.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);

        let id = self.all.len() as u64 + 1;
        self.all.push(Node { id, client_address, command, log, process: None });
        self.start(id)
    }

    /// Starts a node unless it runs, and waits for the empty line with which it reports that.
    pub(super) fn start(&mut self, id: u64) -> Result<(), String> {
        let failed = |why: String| format!("node {id} failed to start{why}");
        let node = self.node(id)?;
        if node.is_running() {
            return Ok(());
        }

        let process = node.command.spawn().map_err(|why| failed(format!(": {why}")))?;
        let out = node.process.insert(process).stdout.take();
        self.announce_partition();

        match out.and_then(|mut out| out.read_exact(&mut [0]).ok()) {
            Some(()) => Ok(()),
            None => Err(failed(format!(":\n{}", self.log(id)?))),
        }
    }

    /// Returns the last lines that a node has logged.
    pub(super) fn log(&mut self, id: u64) -> Result<String, String> {
        let path = &self.node(id)?.log;
        let log = fs::read(path).map_err(|why| format!("cannot read {}: {why}", path.display()))?;
        let log = String::from_utf8_lossy(&log);

        let lines: Vec<_> = log.lines().collect();
        Ok(match &lines[lines.len().saturating_sub(LOG_LINES)..] {
            [] => format!("node {id} has logged no warning"),
            last => last.join("\n"),
        })
    }

    pub(super) fn stop(&mut self, id: u64) {
        if let Some(mut process) = self.node(id).ok().and_then(|node| node.process.take()) {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }

    /// Stops all nodes for good.
    pub(super) fn clear(&mut self) {
        // All are suspended first, or the last ones would warn that they have lost the others.
        for process in self.all.iter().filter_map(|node| node.process.as_ref()) {
            let _ = kill_process(Pid::from_child(process), Signal::STOP);
        }

        for id in 1..=self.all.len() as u64 {
            self.stop(id);
        }
        self.all.clear();
    }

    /// Cuts one more node off. `None` reconnects all.
    pub(super) fn partition(&mut self, id: Option<u64>) {
        match id {
            Some(id) => drop(self.partitioned.insert(id)),
            None => self.partitioned.clear(),
        }
        self.announce_partition();
        self.front.avoid(&self.partitioned);
    }

    pub(super) fn partitioned(&self) -> Vec<String> {
        self.partitioned.iter().map(u64::to_string).collect()
    }

    /// Sends a put to exactly this node, even if it can no longer commit one. Returns the put.
    pub(super) fn write(&mut self, id: u64) -> Result<String, String> {
        self.writes += 1;
        let key = format!("x/{}", self.writes);
        let mut bytes = Vec::new();
        let put = kv_proto::Command::Put(Put::new(key.as_bytes(), b"written by the demo"));
        put.encode(&mut bytes).map_err(|why| why.to_string())?;

        let address = self.node(id)?.client_address.clone();
        let deadline = Deadline::after(super::TIMEOUT);
        let mut connection = Connection::open_with(&address, &self.config, &deadline)
            .map_err(|why| format!("cannot reach node {id}: {why}"))?;

        // Nothing waits for the response, because the console shows what becomes of the write.
        thread::spawn(move || drop(connection.call(Rpc::Write(&bytes), &deadline)));
        Ok(format!("put {key}"))
    }

    /// Returns the id of the node that a person names.
    pub(super) fn find(&mut self, name: &str) -> Result<u64, String> {
        if name != "leader" {
            let id = name
                .parse()
                .map_err(|_| format!("{name:?} is no node: expected 1, 2, 3 or leader"))?;
            return self.node(id).map(|node| node.id);
        }

        let status = |node: &Node| {
            let client = Client::with_config([&node.client_address], self.config.clone()).ok()?;
            Some(client.status(&node.client_address).ok()?.reply.node)
        };
        let running = self.all.iter().filter(|node| node.process.is_some());
        let leaders = running.filter_map(status).filter(|it| it.role == Role::Leader);
        let leader = leaders.max_by_key(|it| it.term).map(|it| it.member.id);
        leader.ok_or_else(|| "no node is the leader at the moment".into())
    }

    pub(super) fn describe(&mut self) -> String {
        let lines = self.all.iter_mut().map(|node| {
            let state = if node.is_running() { "running" } else { "stopped" };
            let network = if self.partitioned.contains(&node.id) { ", cut off" } else { "" };
            format!("node {}: {state}{network}", node.id)
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Tells each running node which nodes it is cut off from.
    fn announce_partition(&mut self) {
        let all = 1..=super::NODES as u64;
        let partitioned = &self.partitioned;

        for Node { id, process, .. } in &mut self.all {
            let is_lost = |other: &u64| partitioned.contains(id) || partitioned.contains(other);
            let lost: Vec<_> = all.clone().filter(is_lost).map(|it| it.to_string()).collect();
            if let Some(input) = process.as_mut().and_then(|it| it.stdin.as_mut()) {
                // It fails if the node has exited.
                let _ = writeln!(input, "{}", lost.join(" "));
            }
        }
    }

    fn node(&mut self, id: u64) -> Result<&mut Node, String> {
        let node = self.all.iter_mut().find(|node| node.id == id);
        node.ok_or_else(|| format!("there is no node {id}: expected 1, 2, 3 or leader"))
    }
}
