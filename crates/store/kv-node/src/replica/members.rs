//! Changes of the members: what the leader does next, and what it rejects.
//!
//! The store [records](MemberRecords) what is wanted of each member that was added or removed. The
//! leader compares this with the configuration, and takes one step at a time:
//!
//! 1. A new member follows as a learner first. It gets a vote when it has caught up: `raft-core`
//!    rejects that earlier. It also gets some time to [copy the audit log](crate::audit).
//! 2. A member that replaces another one takes over its vote in one step, so there is never one
//!    voter less, nor one more.
//!    If another node has taken that place first, the replacement was given up, and is removed.
//! 3. A leader does not record its own removal. It transfers its leadership, and sends the client
//!    to its successor; if there is none, the removal is rejected.
//! 4. A node whose removal is recorded may still be elected. It transfers its leadership too, and
//!    removes itself if no other voter takes over.
//! 5. No step is taken on records that may lack a removal.
//! 6. A voter stays until the others can commit without it. The replica checks that every time.
//!
//! A change that was begun is finished, whichever node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_proto::{
    ClusterCommand, MemberCommand, MemberRecord, MemberRecords, NewMember, RpcError, Wanted,
};
use log::warn;
use raft_core::{ClusterConfig, ConfigChange, Index, NodeId, Rejection, Term, Time};
use raft_driver::RequestError;
use raft_driver::replica::{NodeStatus, replacement};

use crate::members::Members;

/// The time between two attempts to take a step. An earlier one may be in progress, or a new member
/// may be behind.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a leader whose removal is recorded looks for a successor.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum time for which the copy of the audit log delays a vote.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default)]
pub(super) struct MemberChanges {
    next_step_at: Time,
    /// The member of the last step. The next step is for another one, if any needs it: a learner
    /// that never catches up must not hold up the others.
    last_member: u64,
    /// The last removal that this leader has accepted, until the records show its outcome.
    removal: Option<Removal>,
    /// The records have everything of the terms before this one.
    applied_term: u64,
    term: Term,
    /// Since when this leader knows that its own removal is recorded.
    leaving_since: Option<Time>,
    /// The learners that need no more time to copy the audit log. `None` stands for all.
    ready_learners: Option<BTreeSet<u64>>,
    /// Until when each other learner may copy. `None` once that time has passed.
    copy_deadlines: BTreeMap<u64, Option<Time>>,
}

/// A removal that may still be recorded.
#[derive(Clone, Copy, Debug)]
struct Removal {
    id: NodeId,
    /// The end of the log after the removal was proposed. Its entry, if any, is not beyond that.
    log_end: Option<Index>,
}

impl MemberChanges {
    /// Notes that this node has become the leader. Its log may have been truncated since it last
    /// led, and the first entry of the new term decides every earlier removal.
    pub(super) fn lead(&mut self) {
        self.removal = None;
        self.leaving_since = None;
        self.copy_deadlines.clear();
    }

    pub(super) fn learn_term(&mut self, term: Term) {
        self.term = term;
    }

    pub(super) fn learn_ready_learners(&mut self, ready: Option<BTreeSet<u64>>) {
        self.ready_learners = ready;
        self.next_step_at = Time::ZERO;
    }

    /// Postpones the deadline of a learner's copy, because receiving the state may take any time.
    pub(super) fn restart_copy_timeout(&mut self, id: u64) {
        self.copy_deadlines.remove(&id);
    }

    /// Returns true if the vote of this learner must wait for its copy of the audit log. The
    /// deadline is kept here, because the thread that reports on the copy can block.
    fn awaits_copy(&mut self, id: u64, now: Time) -> bool {
        if self.ready_learners.as_ref().is_none_or(|ready| ready.contains(&id)) {
            return false;
        }

        let deadline = self.copy_deadlines.entry(id).or_insert(Some(now + COPY_TIMEOUT));
        if deadline.take_if(|at| now >= *at).is_some() {
            warn!(
                "node {id} has not copied the audit log in {COPY_TIMEOUT:?}, and votes without it"
            );
        }
        deadline.is_some()
    }

    /// Returns true if this leader, whose removal is recorded, must stop looking for a successor.
    pub(super) fn must_remove_itself(&self, now: Time) -> bool {
        self.leaving_since.is_some_and(|since| now >= since + HANDOVER_TIMEOUT)
    }

    /// Notes that every accepted command is rejected or in the log up to `last`, and that the
    /// records include the log up to `stored`.
    pub(super) fn follow_log(&mut self, last: Index, stored: Index) {
        // No timeout can replace this: an entry may take any time to be committed and applied.
        self.removal.take_if(|removal| *removal.log_end.get_or_insert(last) <= stored);
    }

    /// Notes that the records include the log up to `applied`.
    pub(super) fn learn_applied_index(&mut self, applied: Index) {
        self.removal.take_if(|removal| removal.log_end.is_some_and(|end| end <= applied));
    }

    /// Notes that the records include an entry of this term.
    pub(super) fn learn_applied_term(&mut self, term: u64) {
        self.applied_term = term;
    }

    /// Returns true if the records include everything of the terms before this one.
    pub(super) fn has_applied(&self, term: Term) -> bool {
        self.applied_term >= term.get()
    }

    /// Returns true if the state includes everything of the terms before the current one.
    pub(super) fn is_current(&self) -> bool {
        self.has_applied(self.term)
    }

    /// Returns the next step of the leader `own`, if one is due now.
    pub(super) fn due(
        &mut self,
        now: Time,
        own: NodeId,
        records: &MemberRecords,
        members: &ClusterConfig,
    ) -> Option<ConfigChange> {
        if records.0.is_empty() || now < self.next_step_at || members.outgoing.is_some() {
            return None;
        }
        // The log may hold a removal from an earlier term.
        if !self.is_current() {
            return None;
        }

        if records.is_removed(own.get()) {
            self.leaving_since.get_or_insert(now);
        }
        self.next_step_at = now + PAUSE;

        self.copy_deadlines.retain(|id, _| members.learners.contains(&NodeId::new(*id)));

        let last_member = self.last_member;
        let accepted = self.removal.map(|removal| removal.id);
        let steps = records.0.iter().filter_map(|(id, record)| {
            let member = NodeId::new(*id);
            let step = step(member, record.wanted, members)?;
            let may_step = match record.wanted {
                Wanted::Removed => member != own || self.must_remove_itself(now),
                _ if members.learners.contains(&member) && self.awaits_copy(*id, now) => false,
                // A learner whose removal was accepted must not be promoted: the quorum was
                // checked for the removal of a learner, not of a voter.
                _ => accepted != Some(member) && !is_given_up(*id, records, members),
            };
            may_step.then_some((*id, step))
        });

        // The members take turns in the order of their IDs, starting after the last one.
        let (id, change) = steps.min_by_key(|(id, _)| (*id <= last_member, *id))?;
        self.last_member = id;
        Some(change)
    }

    /// Lets the next step follow immediately: a client may be waiting for it.
    pub(super) fn note_records(&mut self) {
        self.next_step_at = Time::ZERO;
    }

    /// Lets a removal wait until the one before it has finished. Each was checked as if it were
    /// the only one, and together they could leave no majority.
    pub(super) fn admit(
        &mut self,
        command: &MemberCommand,
        records: &MemberRecords,
        status: &NodeStatus,
    ) -> Result<(), RpcError> {
        let MemberCommand::Remove { id } = *command else { return Ok(()) };

        // The leader before may have accepted a removal, and handed over because it was its own.
        if !self.has_applied(status.raft.term) {
            return Err(RpcError::Busy);
        }

        let id = NodeId::new(id);
        let accepted = self.removal.map(|removal| removal.id);
        let is_leaving = |other: NodeId| records.is_removed(other.get()) || accepted == Some(other);
        let mut others = status.raft.cluster.members().filter(|other| *other != id);
        if let Some(other) = others.find(|other| is_leaving(*other)) {
            check_waiting_removal(other, status)?;
            return Err(RpcError::Busy);
        }

        // A leader hands its own removal over to its successor.
        if id != status.raft.id {
            self.removal = Some(Removal { id, log_end: None });
        }
        Ok(())
    }
}

/// Returns the next step for one member.
fn step(id: NodeId, wanted: Wanted, members: &ClusterConfig) -> Option<ConfigChange> {
    let is_voter = members.voters.contains(&id);
    let is_member = is_voter || members.learners.contains(&id);
    match wanted {
        Wanted::Removed => is_member.then_some(ConfigChange::Remove(id)),
        Wanted::Member(_) if !is_member => Some(ConfigChange::AddLearner(id)),
        Wanted::Member(NewMember::Voter) if !is_voter => Some(ConfigChange::Promote(id)),
        // If the replaced voter has left meanwhile, this only adds a vote.
        Wanted::Member(NewMember::ReplacementOf(old)) if !is_voter => {
            Some(replacement(members, NodeId::new(old), id))
        }
        _ => None,
    }
}

/// Returns true if node `id` was to replace a voter, and another node has filled that place: its
/// own replacement, or any later voter after the old one was removed.
fn is_given_up(id: u64, records: &MemberRecords, members: &ClusterConfig) -> bool {
    let is_voter = |id: u64| members.is_voter(NodeId::new(id));
    let wanted = records.0.get(&id).map(|record| record.wanted);
    let Some(role @ Wanted::Member(NewMember::ReplacementOf(old))) = wanted else { return false };

    let has_filled = |(other, record): (&u64, &MemberRecord)| {
        let is_later_voter = *other > id && record.wanted == Wanted::Member(NewMember::Voter);
        is_voter(*other) && (record.wanted == role || is_later_voter)
    };
    !is_voter(id) && !is_voter(old) && records.0.iter().any(has_filled)
}

/// Returns the command that records that a member was replaced, or that its replacement was given
/// up, as soon as it was.
pub(super) fn replaced(records: &MemberRecords, members: &ClusterConfig) -> Option<ClusterCommand> {
    records.0.iter().find_map(|(id, record)| {
        let Wanted::Member(NewMember::ReplacementOf(old)) = record.wanted else { return None };
        if is_given_up(*id, records, members) {
            return Some(ClusterCommand::Members(MemberCommand::Remove { id: *id }));
        }

        let is_done = members.voters.contains(&NodeId::new(*id))
            && members.outgoing.is_none()
            && !members.voters.contains(&NodeId::new(old))
            && !records.is_removed(old);
        is_done.then_some(ClusterCommand::Members(MemberCommand::Remove { id: old }))
    })
}

/// Returns the nodes to which node `own` connects, with their addresses: those with which it was
/// started, and those that joined since, without those that are no members any more.
pub(crate) fn peers(
    own: u64,
    started_with: &Members,
    records: &MemberRecords,
    members: &ClusterConfig,
) -> BTreeMap<NodeId, String> {
    let mut peers: BTreeMap<u64, String> =
        started_with.iter().map(|(id, address)| (id, address.to_string())).collect();

    for (id, record) in &records.0 {
        let is_member = members.members().any(|member| member.get() == *id);
        if record.wanted == Wanted::Removed && !is_member {
            peers.remove(id);
        } else if !record.raft_address.is_empty() {
            peers.insert(*id, record.raft_address.clone());
        }
    }

    peers.remove(&own);
    peers.into_iter().map(|(id, address)| (NodeId::new(id), address)).collect()
}

/// Checks a change of the members on the leader.
///
/// # Errors
///
/// If the change names an unsuitable node, or would leave no quorum of running voters.
pub(super) fn check(
    command: &MemberCommand,
    records: &MemberRecords,
    status: &NodeStatus,
) -> Result<(), RpcError> {
    let members = &status.raft.cluster;
    let reject = |reason: String| Err(RpcError::invalid(reason));
    let is_member = |id: u64| members.members().any(|member| member.get() == id);

    match command {
        // A learner may have been announced. The records decide about it.
        MemberCommand::Add { id, .. } if members.voters.contains(&NodeId::new(*id)) => {
            reject(format!("node {id} is already a member: use a new ID"))
        }
        MemberCommand::Add { role: NewMember::ReplacementOf(old), .. }
            if !members.voters.contains(&NodeId::new(*old)) =>
        {
            reject(format!("node {old} is not a voter, so it cannot be replaced"))
        }
        // A client takes "not a member" for a finished removal.
        MemberCommand::Remove { id } if !is_member(*id) && status.raft.change_under_way => {
            Err(RpcError::Busy)
        }
        MemberCommand::Promote { id }
        | MemberCommand::Move { id, .. }
        | MemberCommand::Remove { id }
            if !is_member(*id) =>
        {
            reject(format!("node {id} is not a member"))
        }
        // The store would reject it too, but the node asks again for as long as its removal waits.
        MemberCommand::Move { id, .. } if records.is_removed(*id) => {
            reject(format!("node {id} was removed"))
        }
        MemberCommand::Remove { id } if records.is_removed(*id) => {
            check_waiting_removal(NodeId::new(*id), status)
        }
        MemberCommand::Remove { id } => check_quorum(NodeId::new(*id), status),
        _ => Ok(()),
    }
}

/// Says why the accepted removal of this member cannot finish, if it cannot.
fn check_waiting_removal(leaving: NodeId, status: &NodeStatus) -> Result<(), RpcError> {
    check_quorum(leaving, status).map_err(|error| match error {
        RpcError::InvalidArgument { reason } => RpcError::invalid(format!(
            "an earlier removal of node {} is still pending, so leave that node running; {reason}",
            leaving.get()
        )),
        error => error,
    })
}

/// Checks that the other voters can commit without this one.
fn check_quorum(removed: NodeId, status: &NodeStatus) -> Result<(), RpcError> {
    let id = removed.get();
    let reason = match status.check_removal(removed) {
        Ok(()) => return Ok(()),
        Err(RequestError::NoMajority { others: 0, .. }) => {
            format!("cannot remove node {id}: it is the only voter")
        }
        Err(RequestError::NoMajority { running, others, .. }) => format!(
            "without node {id}, only {running} of {others} voters are running, which is not a \
             quorum: start the others first, or replace one of them"
        ),
        Err(RequestError::Rejected(Rejection::NotCaughtUp { node, behind: 1.. })) => format!(
            "without node {id}, a quorum needs node {}, which has not stored the latest entries: \
             check its disk, and wait until it has caught up",
            node.get()
        ),
        Err(RequestError::PeerHasNoSpace(node)) => format!(
            "without node {id}, a quorum needs node {}, whose disk is full: free space there, or \
             replace that node first",
            node.get()
        ),
        // A voter has yet to respond. Clients retry this.
        Err(_) => return Err(RpcError::Busy),
    };
    Err(RpcError::invalid(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids<const N: usize>(ids: [u64; N]) -> std::collections::BTreeSet<NodeId> {
        ids.map(NodeId::new).into()
    }

    fn config<const V: usize, const L: usize>(
        voters: [u64; V],
        learners: [u64; L],
    ) -> ClusterConfig {
        ClusterConfig { voters: ids(voters), outgoing: None, learners: ids(learners) }
    }

    fn added(id: u64, role: NewMember) -> MemberRecords {
        let mut records = MemberRecords::default();
        let raft_address = "new:1".to_owned();
        let client_address = "new:2".to_owned();
        let add = MemberCommand::Add { id, raft_address, client_address, role };
        records.apply(add).expect("it is new");
        records
    }

    fn due(records: &MemberRecords, members: &ClusterConfig) -> Option<ConfigChange> {
        MemberChanges::default().due(Time::ZERO, NodeId::new(1), records, members)
    }

    #[test]
    fn a_new_member_follows_first_and_votes_then() {
        let records = added(4, NewMember::Voter);
        let id = NodeId::new(4);
        assert_eq!(due(&records, &config([1, 2, 3], [])), Some(ConfigChange::AddLearner(id)));
        assert_eq!(due(&records, &config([1, 2, 3], [4])), Some(ConfigChange::Promote(id)));
        assert_eq!(due(&records, &config([1, 2, 3, 4], [])), None);
        let records = added(4, NewMember::Learner);
        assert_eq!(due(&records, &config([1, 2, 3], [4])), None, "it stays a learner");
    }

    #[test]
    fn a_learner_votes_only_when_it_has_copied_the_audit_log() {
        let records = added(4, NewMember::Voter);
        let mut changes = MemberChanges::default();
        let mut due = |ready: &[u64], members| {
            changes.learn_ready_learners(Some(ready.iter().copied().collect()));
            changes.due(Time::ZERO, NodeId::new(1), &records, &members)
        };

        let id = NodeId::new(4);
        assert_eq!(due(&[], config([1], [])), Some(ConfigChange::AddLearner(id)));
        assert_eq!(due(&[], config([1], [4])), None);
        assert_eq!(due(&[4], config([1], [4])), Some(ConfigChange::Promote(id)));
    }

    #[test]
    fn a_vote_waits_for_a_limited_time_after_the_state_has_arrived() {
        let records = added(4, NewMember::Voter);
        let members = config([1], [4]);
        let due = |changes: &mut MemberChanges, timeouts: u32| {
            changes.due(Time::ZERO + timeouts * COPY_TIMEOUT, NodeId::new(1), &records, &members)
        };

        let mut changes = MemberChanges::default();
        changes.learn_ready_learners(Some(BTreeSet::new()));
        assert_eq!(due(&mut changes, 0), None);
        changes.restart_copy_timeout(4);
        assert_eq!(due(&mut changes, 1), None);
        assert_eq!(due(&mut changes, 2), Some(ConfigChange::Promote(NodeId::new(4))));
    }

    #[test]
    fn a_replacement_takes_over_the_vote_in_one_step() {
        let mut records = added(4, NewMember::ReplacementOf(2));
        let swap = ConfigChange::Replace { voters: ids([1, 3, 4]), learners: ids([]) };
        assert_eq!(due(&records, &config([1, 2, 3], [4])), Some(swap));
        assert_eq!(replaced(&records, &config([1, 2, 3], [4])), None);
        let removed = replaced(&records, &config([1, 3, 4], [])).expect("it was replaced");
        let ClusterCommand::Members(removed) = removed else { panic!("{removed:?}") };
        records.apply(removed).expect("it was a member");
        assert_eq!(replaced(&records, &config([1, 3, 4], [])), None);
        assert_eq!(due(&records, &config([1, 3, 4], [])), None);
    }

    #[test]
    fn peers_are_where_they_were_last_and_go_when_they_are_removed() {
        let started_with: Members = "1=a:1,2=b:1,3=c:1".parse().unwrap();
        let mut records = added(4, NewMember::Voter);
        let to = |address: &str| address.to_owned();
        let moved =
            MemberCommand::Move { id: 2, raft_address: to("e:1"), client_address: to("e:2") };
        records.apply(moved).unwrap();
        records.apply(MemberCommand::Remove { id: 3 }).unwrap();
        let of = |members: &ClusterConfig| {
            let peers = peers(1, &started_with, &records, members);
            peers.into_iter().map(|(id, at)| format!("{id} {at}")).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(of(&config([1, 2, 3], [])), "n2 e:1, n3 c:1, n4 new:1");
        assert_eq!(of(&config([1, 2, 4], [])), "n2 e:1, n4 new:1");
    }

    #[test]
    fn a_learner_is_not_promoted_while_the_log_may_hold_its_removal() {
        let records = added(4, NewMember::Voter);
        let members = config([1, 2, 3], [4]);
        let due = |mut it: MemberChanges| it.due(Time::ZERO, NodeId::new(1), &records, &members);
        let removal = Some(Removal { id: NodeId::new(4), log_end: None });
        assert_eq!(due(MemberChanges { removal, ..MemberChanges::default() }), None);
        assert_eq!(due(MemberChanges { term: Term::new(2), ..MemberChanges::default() }), None);
    }

    #[test]
    fn a_removed_leader_without_a_successor_removes_itself_in_the_end() {
        let mut records = MemberRecords::default();
        let mut changes = MemberChanges::default();
        records.apply(MemberCommand::Remove { id: 1 }).expect("it is a member");
        let own = NodeId::new(1);
        let members = config([1, 2], []);
        assert_eq!(changes.due(Time::ZERO, own, &records, &members), None);
        let later = changes.due(Time::ZERO + HANDOVER_TIMEOUT, own, &records, &members);
        assert_eq!(later, Some(ConfigChange::Remove(own)));
    }

    #[test]
    fn a_leader_does_not_remove_itself_at_first() {
        let mut records = MemberRecords::default();
        records.apply(MemberCommand::Remove { id: 1 }).expect("it is a member");
        assert_eq!(due(&records, &config([1, 2, 3], [])), None);
        records.apply(MemberCommand::Remove { id: 2 }).expect("it is a member");
        let remove = ConfigChange::Remove(NodeId::new(2));
        assert_eq!(due(&records, &config([1, 2, 3], [])), Some(remove));
    }
}
