//! Machines that each keep a command line, a data directory and a pair of addresses.
//!
//! Unlike a [`Cluster`](crate::node::Cluster), they come, go and move, and a start waits for
//! nothing. They are numbered from 1 in the order of their creation, which need not be the order of
//! their node ids.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use kv_client::{Client, Options};
use kv_proto::{Consistency, MemberCommand, Range};
use tempfile::TempDir;

use crate::node::{TIMEOUT, free_ports, server, wait_for};

/// The timeout of a call that is retried until it succeeds.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(3);

/// The number of lines from each machine that a failed test prints.
const SHOWN_LINES: usize = 30;

/// The machines of one test. Their processes are killed when it is dropped.
pub(crate) struct Machines {
    directory: TempDir,
    all: Vec<Machine>,
    common_flags: &'static [&'static str],
}

struct Machine {
    raft_address: String,
    client_address: String,
    /// The flags that say which member of which cluster it is.
    flags: Vec<String>,
    process: Option<Child>,
    /// Clients are no longer told of it.
    is_unlisted: bool,
    /// Where the output of its last start begins in its log file.
    output_offset: usize,
}

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1)[0])
}

impl Machines {
    /// Creates machines for a new cluster, and starts none. A single one has no `--cluster`.
    pub(crate) fn unstarted(size: usize, common_flags: &'static [&'static str]) -> Self {
        let directory = TempDir::new().unwrap();
        let mut machines = Self { directory, all: Vec::new(), common_flags };
        let all: Vec<usize> = (0..size).map(|_| machines.add(&[])).collect();
        if size > 1 {
            let list = machines.list(all.iter().map(|at| (*at as u64, *at)));
            for at in all {
                machines.set_flags(at, &["--node-id", &at.to_string(), "--cluster", &list]);
            }
        }
        machines
    }

    /// Starts a new cluster, and waits until all its nodes follow a leader.
    pub(crate) fn found(size: usize, common_flags: &'static [&'static str]) -> Self {
        let mut machines = Self::unstarted(size, common_flags);
        (1..=size).for_each(|at| machines.start(at));
        (1..=size).for_each(|at| machines.assert_follows(at));
        machines
    }

    /// Creates a machine with these flags, and returns its number.
    pub(crate) fn add(&mut self, flags: &[&str]) -> usize {
        self.all.push(Machine {
            raft_address: free_address(),
            client_address: free_address(),
            flags: Vec::new(),
            process: None,
            is_unlisted: false,
            output_offset: 0,
        });
        self.set_flags(self.all.len(), flags);
        self.all.len()
    }

    /// Starts a new machine that joins through these, and returns its number.
    pub(crate) fn join(&mut self, contacts: &[usize], flags: &[&str]) -> usize {
        let at = self.add(&[&["--join", &self.contacts(contacts)], flags].concat());
        self.start(at);
        at
    }

    pub(crate) fn set_flags(&mut self, at: usize, flags: &[&str]) {
        self.all[at - 1].flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }

    pub(crate) fn flags(&self, at: usize) -> &[String] {
        &self.all[at - 1].flags
    }

    /// Returns a value for `--cluster`, from node ids and their machines.
    pub(crate) fn list(&self, members: impl IntoIterator<Item = (u64, usize)>) -> String {
        let members = members.into_iter().map(|(id, at)| format!("{id}={}", self.raft_address(at)));
        members.collect::<Vec<_>>().join(",")
    }

    pub(crate) fn contacts(&self, machines: &[usize]) -> String {
        machines.iter().map(|at| self.raft_address(*at)).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn raft_address(&self, at: usize) -> &str {
        &self.all[at - 1].raft_address
    }

    pub(crate) fn client_address(&self, at: usize) -> &str {
        &self.all[at - 1].client_address
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.directory.path().join(at.to_string())
    }

    /// Gives a machine new addresses for its next start.
    pub(crate) fn relocate(&mut self, at: usize) {
        let machine = &mut self.all[at - 1];
        (machine.raft_address, machine.client_address) = (free_address(), free_address());
    }

    pub(crate) fn start(&mut self, at: usize) {
        assert!(self.all[at - 1].process.is_none(), "machine {at} runs already");
        let mut command = server();
        command.args(self.flags(at)).args(self.common_flags).env("RUST_LOG", "info");
        for (flag, address) in
            [("--bind", self.raft_address(at)), ("--client-bind", self.client_address(at))]
        {
            if !self.flags(at).iter().any(|given| given == flag) {
                command.args([flag, address]);
            }
        }
        command.arg("--data-dir").arg(self.data(at));
        let log = File::options().create(true).append(true).open(self.log_file(at)).unwrap();
        let machine = &mut self.all[at - 1];
        machine.output_offset = usize::try_from(log.metadata().unwrap().len()).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        machine.process = Some(command.spawn().unwrap());
    }

    /// Kills the process of a machine with SIGKILL, if it has one.
    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(mut process) = self.all[at - 1].process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Kills a machine, and leaves its data directory empty, like a new volume.
    pub(crate) fn empty(&mut self, at: usize) {
        self.kill(at);
        fs::remove_dir_all(self.data(at)).unwrap();
        fs::create_dir(self.data(at)).unwrap();
    }

    /// Returns `None` while the process that was started last still runs.
    pub(crate) fn exit_status(&mut self, at: usize) -> Option<ExitStatus> {
        self.all[at - 1].process.as_mut().expect("it was started").try_wait().unwrap()
    }

    fn log_file(&self, at: usize) -> PathBuf {
        self.data(at).with_extension("log")
    }

    /// Returns everything that a machine has printed since its last start.
    pub(crate) fn output(&self, at: usize) -> String {
        let bytes = fs::read(self.log_file(at)).unwrap();
        String::from_utf8_lossy(&bytes[self.all[at - 1].output_offset..]).into_owned()
    }

    pub(crate) fn wait_for_output(&self, at: usize, text: &str) {
        wait_for(&format!("{text:?} from machine {at}"), || {
            self.output(at).contains(text).then_some(())
        });
    }

    /// Returns the node id in the machine's "ready" line, if it has printed one.
    pub(crate) fn ready_as(&self, at: usize) -> Option<u64> {
        self.output(at).lines().find_map(|line| {
            line.strip_prefix("kv-server: node ")?.split_once(" ready")?.0.parse().ok()
        })
    }

    /// Waits until a machine serves, and returns its node id.
    pub(crate) fn wait_until_ready(&mut self, at: usize) -> u64 {
        wait_for(&format!("machine {at} to be ready"), || {
            assert_eq!(self.exit_status(at), None, "machine {at} has exited");
            self.ready_as(at)
        })
    }

    /// Keeps new clients away from a machine, which may still run.
    pub(crate) fn unlist(&mut self, at: usize) {
        self.all[at - 1].is_unlisted = true;
    }

    /// Returns the client addresses of the listed machines that were started and not killed.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let running = self.all.iter().filter(|it| it.process.is_some() && !it.is_unlisted);
        running.map(|machine| machine.client_address.clone()).collect()
    }

    /// Returns a client of all running machines, for calls that the test retries.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.endpoints(), Options { timeout: ATTEMPT }).unwrap()
    }

    pub(crate) fn client_of(&self, at: usize) -> Client {
        Client::new([self.client_address(at)], Options { timeout: TIMEOUT }).unwrap()
    }

    /// Waits until these are the voters, and there is no learner.
    pub(crate) fn wait_for_voters(&self, voters: &[u64]) {
        wait_for(&format!("the voters {voters:?}"), || {
            let members = self.client().membership().ok()?.reply;
            (members.voters == voters && members.learners.is_empty()).then_some(())
        });
    }

    /// Waits until a node has recovered and votes, by making it the leader.
    pub(crate) fn wait_until_leads(&self, id: u64) {
        wait_for(&format!("node {id} to lead"), || {
            self.client().transfer_leadership(Some(id)).ok()
        });
    }

    pub(crate) fn remove(&self, id: u64) {
        wait_for(&format!("the removal of node {id}"), || {
            // On a busy machine the leader may change, or take a slow node for a dead one.
            let _ = self.client().change_members(MemberCommand::Remove { id });
            self.client().membership().ok()?.reply.records.is_removed(id).then_some(())
        });
    }

    /// Checks that the cluster accepts a write, and that it reaches this machine.
    pub(crate) fn assert_follows(&self, at: usize) {
        let written = wait_for("a write", || self.client().put(b"probe", b"").ok());
        let mut range = Range::key(b"probe");
        range.options.consistency = Consistency::Stale;
        wait_for(&format!("the write to reach machine {at}"), || {
            let options = Options { timeout: ATTEMPT };
            let mut client = Client::new([self.client_address(at)], options).unwrap();
            let found = client.range(&range).ok()?.header;
            let node = client.status(self.client_address(at)).ok()?.header.node_id;
            // The client may have moved on to another node.
            (found.node_id == node && found.revision >= written.header.revision).then_some(())
        });
    }

    /// Prints the flags, the status and the end of the log of each machine, for a failed test.
    fn show(&self) {
        for (at, machine) in (1..).zip(&self.all) {
            let Machine { raft_address, client_address, flags, process, .. } = machine;
            eprintln!("\nmachine {at} at {raft_address}: {}", flags.join(" "));
            if process.is_some() {
                let client = Client::new([client_address], Options { timeout: ATTEMPT }).unwrap();
                eprintln!("{:?}", client.status(client_address).map(|status| status.reply));
            }
            let log = fs::read_to_string(self.log_file(at)).unwrap_or_default();
            let earlier = log.lines().count().saturating_sub(SHOWN_LINES);
            log.lines().skip(earlier).for_each(|line| eprintln!("{line}"));
        }
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show();
        }
        (1..=self.all.len()).for_each(|at| self.kill(at));
    }
}
