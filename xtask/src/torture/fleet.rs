//! The nodes of a run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::Client;
use kv_client::kv_proto::{NodeStatus, Role};

use super::writers;
use crate::failure::{Context, Failure};
use crate::members::{Member, Members};
use crate::process::{Node, NodeSpec, Output};

/// Time limit for operations that normally take a second. After that, the cluster is broken and not
/// merely slow.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The nodes, running or not.
#[derive(Debug)]
pub(super) struct Fleet {
    /// The program of each node.
    programs: BTreeMap<u16, PathBuf>,
    /// The additional flags of each node.
    flags: BTreeMap<u16, Vec<String>>,
    /// Whether the nodes get the members as `--cluster`.
    is_listed: bool,
    folder: PathBuf,
    members: Members,
    running: BTreeMap<u16, Node>,
    client: Client,
}

impl Fleet {
    /// Starts a new cluster of `count` nodes, with all of their files in `folder`.
    pub(super) fn start(program: &Path, folder: &Path, count: u16) -> Result<Self, Failure> {
        let mut fleet = Self::unlisted(folder, count)?;
        fleet.programs = (1..=count).map(|id| (id, program.into())).collect();
        fleet.is_listed = true;
        fleet.start_all()?;
        Ok(fleet)
    }

    /// Chooses the addresses for `count` nodes that join one by one, as in a secure cluster. Each
    /// begins with [`restart_as`](Self::restart_as).
    pub(super) fn unlisted(folder: &Path, count: u16) -> Result<Self, Failure> {
        let members = Members::on_free_ports(count)?;
        let client = writers::client(&members.client_addresses(), TIMEOUT)?;
        Ok(Self {
            programs: BTreeMap::new(),
            flags: BTreeMap::new(),
            is_listed: false,
            folder: folder.into(),
            members,
            running: BTreeMap::new(),
            client,
        })
    }

    /// Returns the folder with the files of all nodes.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    pub(super) fn client_addresses(&self) -> Vec<String> {
        self.members.client_addresses()
    }

    pub(super) fn client(&self) -> Result<Client, Failure> {
        writers::client(&self.client_addresses(), TIMEOUT)
    }

    /// Starts every node that has a program and is not running.
    pub(super) fn start_all(&mut self) -> Result<(), Failure> {
        for member in self.members.clone().iter() {
            if self.programs.contains_key(&member.id) && !self.running.contains_key(&member.id) {
                self.start_node(member)?;
            }
        }
        Ok(())
    }

    fn start_node(&mut self, member: Member) -> Result<(), Failure> {
        let node = Node::start(&self.spec(member), &Output::File(self.log(member.id)))?;
        self.running.insert(member.id, node);
        Ok(())
    }

    fn spec(&self, member: Member) -> NodeSpec {
        NodeSpec {
            program: self.programs.get(&member.id).cloned().unwrap_or_default(),
            member,
            members: self.members.clone(),
            is_listed: self.is_listed,
            data_dir: self.folder.join(format!("n{}", member.id)),
            flags: self.flags.get(&member.id).cloned().unwrap_or_default(),
            // Logs elections and connections: little output, and enough to explain a failure.
            log_filter: Some("info"),
            is_shielded: false,
        }
    }

    /// Stops this node cleanly, and starts it again with another program.
    pub(super) fn replace(&mut self, id: u16, program: &Path) -> Result<(), Failure> {
        self.stop(id)?;
        self.programs.insert(id, program.into());
        self.start_all()?;
        self.wait_until_caught_up(id)
    }

    /// Stops this node cleanly, converts its state back, and starts it with an earlier release.
    ///
    /// # Errors
    ///
    /// As [`replace`](Self::replace), or if the state cannot be converted.
    pub(super) fn downgrade(&mut self, id: u16, new: &Path, old: &Path) -> Result<(), Failure> {
        self.stop(id)?;
        let member = self.members.iter().find(|member| member.id == id);
        let member = member.ok_or_else(|| Failure::new(format!("there is no node {id}")))?;
        let dir = self.spec(member).data_dir;
        crate::workspace::succeed(std::process::Command::new(new).arg("downgrade").arg(dir))?;
        self.replace(id, old)
    }

    /// Stops this node cleanly, and starts it again with these flags. Does not wait for it.
    pub(super) fn restart_with(&mut self, id: u16, flags: &[&str]) -> Result<(), Failure> {
        self.stop(id)?;
        self.flags.insert(id, flags.iter().map(|flag| (*flag).to_owned()).collect());
        self.start_all()
    }

    /// Like [`restart_with`](Self::restart_with), with another program. The node may be new.
    pub(super) fn restart_as(
        &mut self,
        id: u16,
        program: &Path,
        flags: &[&str],
    ) -> Result<(), Failure> {
        self.programs.insert(id, program.into());
        self.restart_with(id, flags)
    }

    fn stop(&mut self, id: u16) -> Result<(), Failure> {
        let Some(mut node) = self.running.remove(&id) else { return Ok(()) };
        node.ask_to_stop()?;
        match node.wait_until(Instant::now() + TIMEOUT)? {
            Some(status) if status.success() => Ok(()),
            Some(status) => {
                Err(Failure::new(format!("node {id} was stopped, and ended: {status}")))
            }
            None => Err(Failure::new(format!("node {id} does not stop within {TIMEOUT:?}"))),
        }
    }

    /// Returns whether the log of this node contains `words`.
    pub(super) fn has_said(&self, id: u16, words: &str) -> bool {
        std::fs::read_to_string(self.log(id)).is_ok_and(|log| log.contains(words))
    }

    /// Waits until the log of this node contains `words`.
    ///
    /// # Errors
    ///
    /// If that takes too long, or a node ended by itself.
    pub(super) fn wait_until_said(&mut self, id: u16, words: &str) -> Result<(), Failure> {
        let log = self.log(id);
        let is_there = || std::fs::read_to_string(&log).is_ok_and(|log| log.contains(words));
        self.wait_for(&format!("node {id} to say \"{words}\""), |_| is_there().then_some(()))
    }

    /// Checks that `program`, an earlier release, does not start with the data of this node, and
    /// reports that it is too old.
    ///
    /// # Errors
    ///
    /// If it starts, or ends with another message.
    pub(super) fn refuses(&mut self, id: u16, program: &Path) -> Result<(), Failure> {
        self.stop(id)?;
        let member = self.members.iter().find(|member| member.id == id);
        let member = member.ok_or_else(|| Failure::new(format!("there is no node {id}")))?;
        let spec = NodeSpec { program: program.into(), ..self.spec(member) };
        let mut node = Node::start(&spec, &Output::File(self.log(id)))?;
        let status = node.wait_until(Instant::now() + TIMEOUT)?;
        // It finds either a newer file format, or a higher feature level.
        let reasons = ["or a newer one", "knows levels up to", "supports levels up to"];
        let has_reason = reasons.iter().any(|reason| self.has_said(id, reason));
        if status.is_some_and(|status| !status.success()) && has_reason {
            println!("the earlier release refuses the data of n{id}, and says why");
            return Ok(());
        }
        Err(Failure::new(format!("an earlier release was started on node {id}: {status:?}")))
    }

    fn log(&self, id: u16) -> PathBuf {
        self.folder.join(format!("n{id}.log"))
    }

    pub(super) fn kill(&mut self, id: u16) -> Result<(), Failure> {
        self.running.remove(&id).map_or(Ok(()), |mut node| node.kill())
    }

    /// Kills every node at the same moment.
    pub(super) fn kill_all(&mut self) -> Result<(), Failure> {
        let mut killed = std::mem::take(&mut self.running);
        Node::kill_all(killed.values_mut())
    }

    /// Waits for a leader, and returns its id.
    ///
    /// # Errors
    ///
    /// If there is none in time, or a node ended by itself.
    pub(super) fn leader(&mut self) -> Result<u16, Failure> {
        self.wait_for("a leader", |statuses| {
            let leaders = statuses.iter().filter(|status| status.role == Role::Leader);
            let latest = leaders.max_by_key(|status| status.term)?;
            u16::try_from(latest.member.id).ok()
        })
    }

    /// Makes this node the leader.
    ///
    /// # Errors
    ///
    /// If that takes too long, or a node ended by itself.
    pub(super) fn transfer_leadership(&mut self, id: u16) -> Result<(), Failure> {
        let deadline = Instant::now() + TIMEOUT;
        // A transfer fails if the target is slow, or another node wins the election.
        let mut last = Ok(());
        while self.leader()? != id {
            if Instant::now() >= deadline {
                return Err(Failure::new(format!(
                    "node {id} does not become the leader: {last:?}"
                )));
            }
            last = self.client.transfer_leadership(Some(id.into())).map(drop);
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits until this node has applied everything that was committed on any node before this
    /// call.
    ///
    /// # Errors
    ///
    /// If that takes too long, or a node ended by itself.
    pub(super) fn wait_until_caught_up(&mut self, id: u16) -> Result<(), Failure> {
        let goal = self.wait_for("a node that answers", |statuses| {
            statuses.iter().map(|status| status.commit_index).max()
        })?;
        self.wait_for(&format!("node {id} to apply entry {goal}"), |statuses| {
            let mut this = statuses.iter().filter(|status| status.member.id == u64::from(id));
            this.any(|status| status.applied_index >= goal).then_some(())
        })
    }

    /// Waits until all nodes have applied the same entries, and compares their states. No client
    /// may write meanwhile.
    ///
    /// # Errors
    ///
    /// If the states differ, if the nodes take too long, or if one ended by itself.
    pub(super) fn compare_states(&mut self) -> Result<(), Failure> {
        let count = self.members.iter().count();
        let states = self.wait_for("all nodes to apply the same entries", |statuses| {
            let applied = statuses.first()?.applied_index;
            let are_level = statuses.iter().all(|status| status.applied_index == applied);
            (statuses.len() == count && are_level).then(|| states_of(statuses))
        })?;
        differing_states(&states).map_or(Ok(()), Err)
    }

    /// Requests the status of all nodes until `answer` returns a value.
    fn wait_for<T>(
        &mut self,
        what: &str,
        answer: impl Fn(&[NodeStatus]) -> Option<T>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.check_all_alive()?;
            let statuses = self.statuses();
            if let Some(answer) = answer(&statuses) {
                return Ok(answer);
            }
            if Instant::now() >= deadline {
                let seen = statuses.iter().map(summary).collect::<Vec<_>>().join("; ");
                return Err(Failure::new(format!(
                    "waited {TIMEOUT:?} for {what} in vain; the nodes say: {seen}"
                )));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the status of every reachable node.
    fn statuses(&mut self) -> Vec<NodeStatus> {
        let rows = self.client.cluster_status().map(|status| status.nodes).unwrap_or_default();
        rows.into_iter().filter_map(|row| row.status.ok()).collect()
    }

    /// If a node ended by itself, adds that to the failure, because it is the likely cause.
    pub(super) fn explain(&mut self, failure: &Failure) -> Failure {
        let cause = self.check_all_alive().err().filter(|cause| cause != failure);
        cause.map_or(failure.clone(), |cause| Failure::new(format!("{failure}; {cause}")))
    }

    /// Fails if a node has ended that should be running.
    fn check_all_alive(&mut self) -> Result<(), Failure> {
        for (id, node) in &mut self.running {
            if let Some(status) = node.exit_status()? {
                let log = self.folder.join(format!("n{id}.log"));
                let said =
                    std::fs::read_to_string(&log).context(|| "cannot read its log".into())?;
                let last = said.lines().last().unwrap_or("nothing").to_owned();
                return Err(Failure::new(format!(
                    "node {id} ended by itself ({status}); the last it said: {last}"
                )));
            }
        }
        Ok(())
    }
}

fn summary(status: &NodeStatus) -> String {
    format!(
        "n{} {} in term {}, committed {}, applied {}",
        status.member.id,
        status.role.name(),
        status.term,
        status.commit_index,
        status.applied_index
    )
}

fn states_of(statuses: &[NodeStatus]) -> Vec<(u64, u64)> {
    statuses.iter().map(|status| (status.member.id, status.state_digest)).collect()
}

/// Returns a failure if the digests of the nodes' states differ.
fn differing_states(states: &[(u64, u64)]) -> Option<Failure> {
    let mut neighbours = states.iter().zip(states.iter().skip(1));
    if neighbours.all(|((_, one), (_, other))| one == other) {
        return None;
    }
    let shown = states.iter().map(|(id, digest)| format!("n{id} {digest:016x}"));
    let shown = shown.collect::<Vec<_>>().join(", ");
    Some(Failure::new(format!("nodes applied the same entries and differ: {shown}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_that_differ_are_shown() {
        assert_eq!(differing_states(&[(1, 7), (2, 7), (3, 7)]), None);
        let failure = differing_states(&[(1, 7), (2, 7), (3, 8)]).expect("one differs");
        assert!(failure.to_string().ends_with("n3 0000000000000008"), "{failure}");
    }

    #[test]
    fn a_node_that_ends_by_itself_is_a_failure_that_quotes_it() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        // `ls` rejects the flags of a server and ends.
        let mut fleet = Fleet::start(Path::new("ls"), folder.path(), 1).expect("it can be run");
        let failure = fleet.leader().expect_err("it does not lead");
        let failure = failure.to_string();
        assert!(failure.contains("node 1 ended by itself (exit status: "), "{failure}");
    }
}
