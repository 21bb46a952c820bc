//! [`Operator`]: changes the members and their addresses while faults strike.
//!
//! The operator works on one task at a time, and retries it at the leader until the log shows that
//! it is done. A node gets new settings only when it is created or moved, so those of the others
//! become outdated.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use raft_core::{ClusterConfig, NodeId};
use raft_node::Member;
use raft_node::replica::{Call, Event, MemberChange, Request};
use raft_node::simulation::{NodeCommand, check_learner};

use crate::cluster::{Cluster, SimEvent, id_of, index_of};
use crate::node::{Crash, Duty, Node};
use crate::parts::network::MAX_NODES;
use crate::parts::violation::{Checked, Violation};

/// The request number that all requests of the operator share. Their responses are ignored.
pub(crate) const OPERATOR: usize = usize::MAX;

/// The mean time between two steps.
const PAUSE: Duration = Duration::from_millis(100);

/// The timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Operator {
    /// Some clusters keep their members and addresses.
    is_present: bool,
    task: Option<Task>,
    /// How often all nodes have moved to new addresses together.
    moves_of_all: u32,
}

#[derive(Clone, Copy, Debug)]
enum Task {
    /// Add a learner, which then takes over the vote of `old`, or gets one of its own.
    Add {
        new: NodeId,
        old: Option<NodeId>,
    },
    Promote(NodeId),
    Replace {
        old: NodeId,
        new: NodeId,
    },
    Remove(NodeId),
    /// Transfer leadership to a new voter, of which a stopped member has not heard.
    Transfer(NodeId),
    /// Record the address that a member has now.
    Record(NodeId),
    /// By mistake, add a node at another address with the id of a voter.
    ReuseId(NodeId),
}

impl Operator {
    pub(crate) fn present() -> Self {
        Self { is_present: true, ..Self::absent() }
    }

    pub(crate) fn absent() -> Self {
        Self { is_present: false, task: None, moves_of_all: 0 }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.task.is_none()
    }
}

impl Cluster<'_> {
    /// Schedules the next step of the operator.
    pub(crate) fn schedule_operator(&mut self) {
        if self.operator.is_present {
            let pause = self.rng.around(PAUSE);
            self.schedule_after(pause, SimEvent::Operate);
        }
    }

    /// The operator takes a step. When all faults are over, no new task begins.
    pub(crate) fn operate(&mut self) -> Checked {
        self.schedule_operator();
        self.operator.task = match self.operator.task {
            Some(task) => self.pursue(task)?,
            None if self.is_calm() => None,
            None => {
                let task = self.begin()?;
                task.inspect(|task| self.note(|| format!("the operator begins {task:?}")))
            }
        };
        Ok(())
    }

    /// Draws what the operator does next. Returns the task, unless it is done immediately.
    fn begin(&mut self) -> Result<Option<Task>, Violation> {
        let voters: Vec<_> = self.ledger.cluster.voters.iter().copied().collect();
        let any = self.rng.pick(&voters);
        // Without the old leader, a node may lead that not all members have heard of.
        let leader = self.leader().map(id_of).filter(|id| voters.contains(id));
        let leaving = leader.filter(|_| self.rng.coin()).unwrap_or(any);

        Ok(match self.rng.below(10) {
            0..=3 if self.nodes.len() < MAX_NODES => {
                if voters.len() >= 3 && !self.has_stopped_member() && self.rng.chance(700) {
                    self.stop_for_a_while(index_of(any))?;
                }
                let new = self.start_new_node()?;
                Some(Task::Add { new, old: self.rng.chance(600).then_some(leaving) })
            }
            4 if voters.len() > 1 => Some(Task::Remove(leaving)),
            5 | 9 => Some(Task::ReuseId(any)),
            6 | 7 => {
                self.reached.reach("moves of one node");
                self.relocate(index_of(any)..index_of(any) + 1)?;
                self.rng.coin().then_some(Task::Record(any))
            }
            8 => {
                self.count_move_of_all(&voters);
                self.relocate(0..self.nodes.len())?;
                self.rng.coin().then_some(Task::Record(any))
            }
            _ => None,
        })
    }

    /// Creates and starts a node that is not a member yet.
    fn start_new_node(&mut self) -> Result<NodeId, Violation> {
        let node_index = self.nodes.len();
        let id = id_of(node_index);
        self.nodes.push(Node::new(self.seed, id, ClusterConfig::default(), self.oldest_program));
        self.restart_with_current_settings(node_index..node_index + 1)?;
        Ok(id)
    }

    /// Continues a task. Returns what is left to do.
    fn pursue(&mut self, task: Task) -> Result<Option<Task>, Violation> {
        let cluster = &self.ledger.cluster;
        match task {
            Task::Add { new, old } if cluster.is_member(new) => {
                self.count_change("learners added");
                return Ok(Some(old.map_or(Task::Promote(new), |old| Task::Replace { old, new })));
            }
            Task::Promote(id) if cluster.is_voter(id) => {
                self.count_change("learners promoted");
                return Ok(self.has_stopped_member().then_some(Task::Transfer(id)));
            }
            Task::Transfer(id) if self.leader() == Some(index_of(id)) => {
                self.reached.reach("transfers to a new member");
            }
            Task::Replace { old, new } if !cluster.is_member(old) => {
                self.retire(index_of(old))?;
                self.count_change("members replaced");
                return Ok(self.has_stopped_member().then_some(Task::Transfer(new)));
            }
            Task::Remove(id) if !cluster.is_member(id) => {
                self.retire(index_of(id))?;
                self.count_change("members removed");
            }
            _ => return Ok(self.ask_leader(task)?.then_some(task)),
        }
        Ok(None)
    }

    /// Sends the next request of a task, as [`raft_node::Node`] does. Returns whether the task
    /// continues.
    fn ask_leader(&mut self, task: Task) -> Result<bool, Violation> {
        // Wait until the leader has applied all that any node has, as a linearizable read would.
        let is_current =
            |node_index: &usize| self.nodes[*node_index].applied() == Some(self.ledger.last());
        let Some(node_index) = self.leader().filter(is_current) else { return Ok(true) };
        let Node { id: own, started_with, process: Some(process), .. } = &self.nodes[node_index]
        else {
            return Ok(true);
        };

        let cluster = process.replica.raft().cluster();
        let members = process.records.members(&process.applied.cluster, started_with);
        let actual = |id| Member::new(self.nodes[index_of(id)].address.clone());
        let call = match task {
            Task::Add { new, .. } => {
                let peers = process.records.peers(*own, &process.applied.cluster, started_with);
                if peers.contains_key(&new) {
                    Call::ChangeMembers(MemberChange::AddLearner(new))
                } else {
                    record(new, actual(new), !cluster.is_member(new))?
                }
            }
            Task::Promote(id) => Call::ChangeMembers(MemberChange::Promote(id)),
            Task::Replace { old, new } => Call::ChangeMembers(MemberChange::Replace { old, new }),
            Task::Remove(id) => Call::ChangeMembers(MemberChange::Remove(id)),
            Task::Transfer(id) => Call::TransferLeadership(Some(id), ()),
            Task::Record(id) => {
                // Without the settings of the leader, only a record can supply the address.
                let recorded = process.records.members(&process.applied.cluster, &BTreeMap::new());
                if recorded.get(&id) == Some(&actual(id)) {
                    self.reached.reach("addresses recorded");
                    return Ok(false);
                }
                record(id, actual(id), false)?
            }
            Task::ReuseId(id) => {
                let member = Member::new("elsewhere");
                if check_learner(id, &member, cluster, &members).is_err() {
                    self.reached.reach("ids of voters rejected");
                    return Ok(false);
                }
                record(id, member, !cluster.is_member(id))?
            }
        };

        let request = Request { waiter: OPERATOR, timeout: TIMEOUT, call };
        self.turn(node_index, vec![Event::Requests(vec![request])])?;
        Ok(true)
    }

    fn count_move_of_all(&mut self, voters: &[NodeId]) {
        self.reached.reach("moves of all nodes");
        self.operator.moves_of_all += 1;
        if self.operator.moves_of_all == 2 {
            self.reached.reach("second moves of all nodes");
        }
        if voters.iter().any(|id| self.nodes[index_of(*id)].initial_members.voters.is_empty()) {
            self.reached.reach("moves of a grown cluster");
        }
    }

    fn count_change(&mut self, what: &'static str) {
        self.reached.reach(what);
        if self.has_stopped_member() {
            self.reached.reach("changes while a member is down");
        }
    }

    fn has_stopped_member(&self) -> bool {
        self.nodes.iter().any(|node| node.duty == Duty::Stopped)
    }

    fn stop_for_a_while(&mut self, node_index: usize) -> Checked {
        let lasts = Duration::from_secs(self.rng.pick(&[1, 3, 10, 10]));
        self.note(|| format!("the operator stops node {} for {lasts:?}", node_index + 1));
        self.schedule_after(lasts, SimEvent::Resume(node_index));
        self.nodes[node_index].duty = Duty::Stopped;
        self.end(node_index, Crash::Kill)
    }

    /// Starts a node that is down, unless it was removed.
    pub(crate) fn resume(&mut self, node_index: usize) -> Checked {
        if self.nodes[node_index].duty == Duty::Stopped {
            self.nodes[node_index].duty = Duty::Runs;
        }
        self.start(node_index)
    }

    fn retire(&mut self, node_index: usize) -> Checked {
        self.note(|| format!("node {} is removed", node_index + 1));
        self.nodes[node_index].duty = Duty::Removed;
        self.end(node_index, Crash::Kill)
    }

    /// Restarts these nodes at new addresses.
    fn relocate(&mut self, indexes: Range<usize>) -> Checked {
        for node_index in indexes.clone() {
            self.end(node_index, Crash::Kill)?;
            self.nodes[node_index].relocate();
        }
        self.restart_with_current_settings(indexes)
    }

    /// Starts these nodes, which are down, with the current members and addresses as settings.
    pub(crate) fn restart_with_current_settings(&mut self, mut indexes: Range<usize>) -> Checked {
        let members = self.nodes.iter().filter(|node| node.duty != Duty::Removed);
        let members: BTreeMap<_, _> = members.map(|it| (it.id, Member::new(&it.address))).collect();

        indexes.try_for_each(|node_index| {
            self.nodes[node_index].started_with.clone_from(&members);
            self.start(node_index)
        })
    }
}

/// Returns the request that records a member.
fn record(id: NodeId, member: Member, is_new: bool) -> Result<Call<()>, Violation> {
    let command = NodeCommand::Record { id, member, is_new }.encode();
    let broken = |detail| Violation { rule: "a record can be encoded", detail };
    command.map(Call::Write).map_err(|error| broken(error.to_string()))
}
