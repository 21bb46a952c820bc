//! [`Observation`]: what the nodes have reported at one moment, and who leads according to that.

use std::time::Duration;

use kv_client::ClusterStatus;
use kv_client::kv_proto::auth::LeaseHolder;
use kv_client::kv_proto::{DiskState, NodeStatus, Role};
use kv_report::{Report, StandbyProgress};

use crate::details::Details;
use crate::survey::Survey;

/// How often the nodes are asked again, and after which pause, before their disks count as stalled.
const STALL_CHECKS: usize = 5;
const STALL_PAUSE: Duration = Duration::from_millis(500);

/// The input of every check.
#[derive(Debug)]
pub struct Observation {
    pub cluster: ClusterStatus,
    pub survey: Survey,
    pub details: Vec<Details>,
    /// The nodes that respond here, but whose Raft messages a demo drops.
    pub cut_off: Vec<u64>,
    /// The learners according to any node, because a learner may be unable to report its role.
    pub learners: Vec<u64>,
    /// The standby according to the cluster itself. It counts only if no node has sent a report.
    pub standby: Option<StandbyProgress>,
    /// The users who hold the most leases, as far as the caller may see them.
    pub lease_holders: Vec<LeaseHolder>,
    /// A linearizable read has succeeded. The caller tries one if [`needs_read`](Self::needs_read).
    pub has_read: bool,
    /// The commit index has advanced since an earlier observation.
    has_committed: bool,
}

/// A leader and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub id: u64,
    pub term: u64,
}

impl Observation {
    pub fn new(cluster: ClusterStatus, survey: Survey, details: Vec<Details>) -> Self {
        Self {
            cluster,
            survey,
            details,
            cut_off: Vec::new(),
            learners: Vec::new(),
            standby: None,
            lease_holders: Vec::new(),
            has_read: false,
            has_committed: false,
        }
    }

    /// Returns true if only a read can tell whether there is a quorum. A leader that has just lost
    /// its followers still reports that it leads, and nodes may be unreachable only from here.
    pub fn needs_read(&self) -> bool {
        // Without a leader, a majority is probably about to elect one.
        let may_elect = self.voters().count() >= self.majority();
        self.latest_leader().map_or(may_elect, |leader| !self.has_followers(leader))
    }

    /// Returns true if writes wait for disks that do not respond. That may be over in a moment.
    pub fn has_stalled(&self) -> bool {
        let count = |state| self.voters().filter(|node| node.disk == state).count();
        let needs_slow_disk =
            count(DiskState::Slow) > 0 && count(DiskState::Fine) < self.majority();
        needs_slow_disk && !self.has_committed
    }

    /// Tells slow disks from stalled ones, which look the same at any one moment. `observe_after`
    /// must wait for the given time, and ask the nodes again.
    pub fn recheck_stall<E>(
        mut self,
        mut observe_after: impl FnMut(Duration) -> Result<Self, E>,
    ) -> Result<Self, E> {
        let first_commit = self.commit_index();

        for _ in 0..STALL_CHECKS {
            if !self.has_stalled() {
                break;
            }
            self = observe_after(STALL_PAUSE)?;
            self.has_committed = self.commit_index() > first_commit;
        }
        Ok(self)
    }

    fn commit_index(&self) -> Option<u64> {
        self.voters().map(|node| node.commit_index).max()
    }

    /// Returns the leader, if it has a quorum.
    pub fn leader(&self) -> Option<Leader> {
        self.latest_leader().filter(|leader| self.has_read || self.has_followers(*leader))
    }

    /// Returns true if the settings would explain an alarm. Reading them costs a round of
    /// heartbeats, so a verdict does without them otherwise.
    pub fn needs_settings(&self) -> bool {
        self.leader().is_some() && self.survey.reference().is_some_and(|it| !it.alarms.is_empty())
    }

    /// Returns the number of voters that make a quorum.
    pub fn majority(&self) -> usize {
        self.cluster.nodes.iter().filter(|row| !self.is_learner(row.member.id)).count() / 2 + 1
    }

    /// Returns the voters that have responded, and are not known to be cut off.
    pub fn voters(&self) -> impl Iterator<Item = &NodeStatus> {
        self.connected().filter(|node| !self.is_learner(node.member.id))
    }

    /// Returns the nodes that have responded.
    pub(crate) fn up(&self) -> impl Iterator<Item = &NodeStatus> {
        self.cluster.nodes.iter().filter_map(|row| row.status.as_ref().ok())
    }

    pub(crate) fn connected(&self) -> impl Iterator<Item = &NodeStatus> {
        self.up().filter(|node| !self.cut_off.contains(&node.member.id))
    }

    pub(crate) fn details_of(&self, id: u64) -> Option<&Details> {
        self.details.iter().find(|it| it.id == id)
    }

    pub(crate) fn report_of(&self, id: u64) -> Option<&Report> {
        self.details_of(id)?.examined()
    }

    /// Returns the members that must respond to a node after a rollback of its disk.
    pub(crate) fn awaited_by(&self, id: u64) -> impl Iterator<Item = u64> {
        let awaited = self.report_of(id).map_or(&[][..], |it| &it.raft.awaited_members);
        let members = self.cluster.nodes.iter().map(|row| row.member.id);
        members.filter(|id| awaited.contains(id))
    }

    fn is_learner(&self, id: u64) -> bool {
        self.learners.contains(&id) || self.report_of(id).is_some_and(|it| it.raft.is_learner)
    }

    /// Returns the leader of the latest term in which any node knows one.
    fn latest_leader(&self) -> Option<Leader> {
        let known = self.connected().filter_map(leader_of);
        known.max_by_key(|it| it.term).filter(|it| !self.cut_off.contains(&it.id))
    }

    /// Returns true if the leader itself and enough voters for a quorum agree that it leads.
    fn has_followers(&self, leader: Leader) -> bool {
        let agrees = |node: &&NodeStatus| leader_of(node) == Some(leader);
        let counts_for_quorum =
            |node: &&NodeStatus| self.awaited_by(node.member.id).next().is_none();

        let claims_to_lead = self.connected().filter(agrees).any(|node| node.role == Role::Leader);
        let supporters = self.voters().filter(agrees).filter(counts_for_quorum);
        claims_to_lead && supporters.count() >= self.majority()
    }
}

fn leader_of(node: &NodeStatus) -> Option<Leader> {
    let id = if node.role == Role::Leader { node.member.id } else { node.leader? };
    Some(Leader { id, term: node.term })
}
