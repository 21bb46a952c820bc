//! [`decide`]: what a starting node does.
//!
//! A node with a log decides from its data directory alone. An empty node cannot know whether it is
//! new or has lost its data, so it decides from what the other nodes report. It bootstraps a
//! cluster only if nothing suggests that one exists. [`EmptyNode::weigh`] has the rules in order.

use std::collections::BTreeMap;

use raft_core::NodeId;

use crate::claim::{Claim, Presence, claims};
use crate::cluster::{Cluster, Standing, clusters};
use crate::former_members::FormerMembers;
use crate::intent::{Intent, differ};
use crate::marks::{Former, Marks, Resolution};
use crate::reason::Reason;
use crate::roster::{DirectoryId, Lineage, RosterPeer};
use crate::survey::{Caller, Response, Survey, may_forget};

/// What a data directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Contents {
    /// Nothing of a node, or only an interrupted attempt to rejoin.
    Empty,
    /// The log of a node.
    Log {
        /// Whether its cluster has, or had, other members.
        has_peers: bool,
    },
    /// The log of a founder that another cluster has [claimed](crate::review), or one that a leader
    /// has contradicted.
    Superseded {
        /// Whether anything in it would be missed.
        has_client_data: bool,
    },
    /// The files of another store, which the node can convert.
    Convertible,
    /// The log of a node that has [found a successor](crate::find_successor) of its cluster.
    SupersededByRecovery,
}

/// A node's place in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Place {
    /// The id of the node.
    pub id: NodeId,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The other members, with their addresses.
    pub peers: BTreeMap<NodeId, String>,
    /// The address of the member that has named the others, unless they come from the flags.
    pub source: Option<String>,
    /// What the node stores before it creates its log.
    pub marks: Marks,
}

/// What a starting node does next.
///
/// This enum is exhaustive on purpose: a new plan must not compile until every start executes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Continue with the log.
    Resume,
    /// Continue with the log, and warn that the flag for a recovery is a leftover.
    ResumeDespiteFlag,
    /// Turn the log into that of a new cluster with one member, and decide again.
    Recover,
    /// Convert the other store's files.
    TakeOver,
    /// Remove the log and the state, and decide again.
    Discard,
    /// Move the log and the state aside, and decide again.
    SetAside,
    /// Remove the marks of a cluster whose members are all empty, and decide again.
    Forget,
    /// Start as one of the founders in the flags.
    Found(Place),
    /// Start without a configuration, as a member that has never run. The node votes, but cannot
    /// campaign before it has the cluster's state.
    Enter(Place),
    /// Replace a lost data directory, with the terms of these members.
    Rejoin(Place, BTreeMap<NodeId, String>),
    /// Ask to be added: at this address, or at the contacts in the flags.
    Join(Option<String>),
    /// Ask the others, or ask them again, and decide again.
    Wait(Reason),
    /// Waiting cannot help.
    Reject(Reason),
}

/// A plan, and the evidence that must outlive a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Decision {
    /// What to do.
    pub plan: Plan,
    /// To be stored as [`Marks::former`] first.
    pub former: Option<Former>,
    /// To be stored as [`Marks::former_members`] first.
    pub former_members: Option<FormerMembers>,
    /// With [`Plan::Join`]: unless this is empty, one of these must admit the contact.
    pub claims: Vec<Claim>,
}

impl From<Plan> for Decision {
    fn from(plan: Plan) -> Self {
        Self { plan, former: None, former_members: None, claims: Vec::new() }
    }
}

/// Decides what a starting node does. Only an empty node needs the `survey`.
pub fn decide(intent: &Intent, contents: Contents, marks: &Marks, survey: &Survey) -> Decision {
    let plan = match contents {
        // A restart with the same flags must not recover the node again and again.
        Contents::Log { has_peers: true } if intent.recovers => {
            if intent.previous_start.makes_flag_leftover() {
                Plan::ResumeDespiteFlag
            } else {
                Plan::Recover
            }
        }
        Contents::Log { .. } => Plan::Resume,
        Contents::Superseded { has_client_data: false } => Plan::Discard,
        Contents::Superseded { .. } | Contents::SupersededByRecovery
            if marks.resolution == Some(Resolution::Rejoin) =>
        {
            Plan::SetAside
        }
        Contents::Superseded { .. } => Plan::Wait(Reason::Suspended),
        Contents::SupersededByRecovery => Plan::Wait(Reason::SupersededByRecovery),
        Contents::Convertible => Plan::TakeOver,
        Contents::Empty => return decide_for_empty(intent, marks, survey),
    };
    plan.into()
}

fn decide_for_empty(intent: &Intent, marks: &Marks, survey: &Survey) -> Decision {
    let node = EmptyNode::new(intent, marks, survey, None);
    if node.is_cluster_gone() {
        return Plan::Forget.into();
    }

    let mut decision = if intent.joins { node.join() } else { node.decide() };
    if let Some(former) = decision.former.as_ref().or(marks.former.as_ref()) {
        decision.former_members =
            FormerMembers::newer(former, marks.former_members.as_ref(), survey);
    }
    decision
}

/// A node without entries.
pub(crate) struct EmptyNode<'a> {
    intent: &'a Intent,
    marks: &'a Marks,
    survey: &'a Survey,
    clusters: Vec<Cluster<'a>>,
}

/// A cluster, and the member of it that this node is.
type Membership<'a> = (&'a Cluster<'a>, &'a RosterPeer);

impl<'a> EmptyNode<'a> {
    pub(crate) fn new(
        intent: &'a Intent,
        marks: &'a Marks,
        survey: &'a Survey,
        directory: Option<DirectoryId>,
    ) -> Self {
        Self { intent, marks, survey, clusters: clusters(intent, marks, survey, directory) }
    }

    pub(crate) fn decide(&self) -> Decision {
        // Any node that was not asked yet may be the one that knows of a cluster.
        if !self.has_asked_everyone() {
            return Plan::Wait(Reason::Asking).into();
        }
        self.weigh()
    }

    fn has_asked_everyone(&self) -> bool {
        let addresses = self.survey.addresses(self.intent, self.marks);
        addresses.iter().all(|address| self.survey.current.contains_key(address))
    }

    /// Returns true if nothing is left of the cluster whose member this node was.
    fn is_cluster_gone(&self) -> bool {
        let Self { intent, marks, survey, clusters } = self;

        // A node outside the list may have been added later, or recovered.
        let has_heard_of_data = clusters.iter().any(Cluster::exists)
            || survey.callers.values().any(|caller| caller.has_entries);

        may_forget(intent, marks)
            && survey.has_listened
            && !has_heard_of_data
            && marks.members_of_former().is_some_and(|it| it.are_all_empty(intent, survey))
    }

    /// Decides for a node that has contacts. Their addresses may belong to another cluster by now.
    fn join(&self) -> Decision {
        let claims = claims(self.intent, self.marks, &self.clusters);
        let running = claims.iter().find(|it| it.presence == Presence::Majority);
        let is_survey_complete = self.survey.has_listened && self.has_asked_everyone();
        if running.is_none() && !is_survey_complete {
            return Plan::Wait(Reason::Asking).into();
        }

        let former = running.filter(|_| self.marks.former.is_none()).map(|it| it.member.clone());
        let contact = self.clusters.iter().find_map(|it| it.chosen_contact(self.marks));
        Decision { former, claims, ..Plan::Join(contact.cloned()).into() }
    }

    /// Applies the rules, from the strongest evidence to none.
    pub(crate) fn weigh(&self) -> Decision {
        // A membership is lost if the node may have used it with another data directory.
        let (lost, vacant): (Vec<_>, Vec<_>) = self
            .clusters
            .iter()
            .filter_map(|cluster| Some((cluster, cluster.own_member()?)))
            .partition(|membership| self.was_taken(*membership));

        // A leftover node of an earlier installation must not outrank the cluster that runs now.
        let is_alive = |(cluster, member): &&Membership<'_>| {
            cluster.reaches_majority() || cluster.witnesses(self.intent, member).is_ok()
        };
        match lost.iter().filter(is_alive).collect::<Vec<_>>()[..] {
            [] => {}
            [membership] => return self.rejoin(*membership),
            [membership, (other, _), ..] => return Self::wait_for_choice(*membership, other),
        }

        // The successor may be a recovered copy, and the cluster itself only short of a majority.
        for (cluster, member) in lost.iter().filter(|(cluster, _)| !cluster.current.is_empty()) {
            if let Some(successor) = self.responding_successor(cluster) {
                return Self::wait_for_choice((cluster, member), successor);
            }
        }

        // A responding cluster may expect the node's first start, or may have to add the node.
        if let Some(decision) = vacant.iter().find_map(|it| self.take_vacant(*it)) {
            return decision;
        }
        if let Some(decision) = self.clusters.iter().find_map(|it| self.as_outsider(it)) {
            return decision;
        }

        // Even a cluster that is mostly down keeps its former member from bootstrapping.
        if let Some(membership) = lost.first() {
            return self.rejoin(*membership);
        }
        self.without_cluster().into()
    }

    /// Returns a cluster that was restored or recovered in place of `cluster`, and responds.
    fn responding_successor(&self, cluster: &Cluster<'_>) -> Option<&Cluster<'a>> {
        let id = cluster.source.cluster_id;
        self.clusters
            .iter()
            .find(|it| it.source.cluster_id != id && it.succeeds(id) && !it.current.is_empty())
    }

    /// Decides to wait, because the node may belong to either of two clusters.
    fn wait_for_choice((cluster, member): Membership<'_>, other: &Cluster<'_>) -> Decision {
        let addresses = [cluster.source.address.clone(), other.source.address.clone()];
        Self::as_former((cluster, member), Plan::Wait(Reason::TwoClusters(addresses)))
    }

    /// Returns the mark that says that the node was a member, if it applies to these flags.
    fn former(&self) -> Option<&Former> {
        let Intent { id, cluster_id, is_added, .. } = *self.intent;
        // The operator may have added the machine again, or to another cluster.
        let applies = |it: &&Former| !is_added || (it.id, it.cluster_id) == (id, cluster_id);
        self.marks.former.as_ref().filter(applies)
    }

    /// Returns true if the node may have voted or acknowledged entries as this member.
    fn was_taken(&self, (cluster, member): Membership<'_>) -> bool {
        let source = cluster.source;
        let is_marked = self.former().is_some_and(|former| {
            former.cluster_id == source.cluster_id && !differ(former.timeline, source.timeline)
        });

        // The nodes that have met it may be down. Only its own flags can vouch for a first start.
        let is_first_start = self.intent.is_added
            || self.is_own_founding((cluster, member))
            || cluster.succeeds(self.intent.cluster_id)
            || self.is_announced(member);

        cluster.knows_another_directory(member.id)
            || cluster.exists() && (is_marked || self.intent.rejoins || !is_first_start)
    }

    /// Returns true if the flags describe this very member as one of several founders.
    fn is_own_founding(&self, (cluster, member): Membership<'_>) -> bool {
        let Intent { id, cluster_id, .. } = *self.intent;
        (cluster.source.cluster_id, member.id) == (cluster_id, id) && !self.intent.listed.is_empty()
    }

    /// Returns true if the cluster may expect this node to join. Joining finds that out.
    fn is_announced(&self, member: &RosterPeer) -> bool {
        let may_be_learner = member.is_voter.map_or(self.intent.is_id_derived, |it| !it);
        self.intent.can_join && may_be_learner
    }

    fn may_rejoin(&self) -> bool {
        self.intent.may_rejoin || self.marks.resolution == Some(Resolution::Rejoin)
    }

    /// Decides for a member that has lost its data directory.
    fn rejoin(&self, (cluster, member): Membership<'_>) -> Decision {
        let plan = match cluster.witnesses(self.intent, member) {
            // A confirmation would let a duplicate take the seat at the original's next restart.
            Err(reason @ Reason::InUse { .. }) => Plan::Wait(reason),
            _ if !self.may_rejoin() => Plan::Wait(Reason::RejoinUnconfirmed),
            Ok(witnesses) => Plan::Rejoin(self.place_in((cluster, member)), witnesses),
            Err(reason) => Plan::Wait(reason),
        };
        Self::as_former((cluster, member), plan)
    }

    /// Decides for a member that no responding node has met. Returns `None` to try the next rule.
    fn take_vacant(&self, (cluster, member): Membership<'_>) -> Option<Decision> {
        let intent = self.intent;
        let source = cluster.source;
        if !cluster.exists() || cluster.current.is_empty() || intent.is_added {
            return None;
        }

        let is_founder = self.is_own_founding((cluster, member));
        // The node was a member after another bootstrap, so one of the two clusters is a duplicate.
        if is_founder && self.former().is_some() {
            return None;
        }
        if !is_founder && self.is_announced(member) {
            return Some(Plan::Join(Some(source.address.clone())).into());
        }

        // A silent member may have met this node. So may an empty one that has run before, and the
        // two may have been the majority that acknowledged a write.
        let mut silent = cluster.members(intent, member.id);
        silent.retain(|id, address| {
            let is_empty = matches!(
                self.survey.current.get(address),
                Some(Response::New { .. } | Response::Former | Response::Emptied)
            );
            let has_never_run = is_empty && !cluster.has_met(*id);
            !cluster.has_responded(*id) && !has_never_run
        });

        let plan = if let Err(reason) = cluster.check_state() {
            Plan::Wait(reason)
        } else if !silent.is_empty() && !intent.is_restored {
            Plan::Wait(Reason::SeatUnconfirmed(silent))
        } else if is_founder && source.lineage.predecessors.is_empty() {
            let Place { marks, .. } = self.place_in((cluster, member));
            Plan::Found(Place { marks, ..self.place_in_flags() })
        } else if self.would_complete_restore(cluster) && !self.may_rejoin() {
            Plan::Wait(Reason::RestoredMinority { address: source.address.clone() })
        } else {
            // Empty founders of a restored cluster must not elect one of themselves.
            Plan::Enter(self.place_in((cluster, member)))
        };
        Some(plan.into())
    }

    /// Returns true if a restored cluster needs empty nodes for its majority. Those may have been a
    /// majority by themselves, so the backup would replace the writes that they have acknowledged.
    fn would_complete_restore(&self, cluster: &Cluster<'_>) -> bool {
        let is_restored = !cluster.source.lineage.predecessors.is_empty();
        is_restored && !self.intent.is_restored && !cluster.reaches_majority()
    }

    /// Decides about the cluster of the node's flags, if that does not list the node.
    fn as_outsider(&self, cluster: &Cluster<'_>) -> Option<Decision> {
        let intent = self.intent;
        let source = cluster.source;
        if cluster.standing != Standing::Outsider || !cluster.exists() || intent.is_added {
            return None;
        }

        let reason = Reason::NoMember { peer: source.node_id };
        let plan = if cluster.current.is_empty() {
            return None;
        } else if intent.can_join && !intent.rejoins {
            Plan::Join(Some(source.address.clone()))
        } else if cluster.reaches_majority() {
            Plan::Reject(reason)
        } else {
            // A node that is behind may not have heard of this one yet.
            Plan::Wait(reason)
        };

        let former = Former::new(intent.id, intent.cluster_id, &source.address);
        let former = Former { timeline: source.timeline, ..former };
        Some(Decision { former: self.marks.former.is_none().then_some(former), ..plan.into() })
    }

    /// Decides for a node that no responding cluster has a place for.
    fn without_cluster(&self) -> Plan {
        let intent = self.intent;
        if intent.rejoins || self.former().is_some() {
            return self.await_roster();
        }
        if intent.is_added {
            return Plan::Enter(self.place_in_flags());
        }

        // Founders that all have a record must not merely point at each other.
        let is_held = intent.is_held_by_record(self.marks);
        let is_echo = |it: &Reason| is_held && matches!(it, Reason::PeerWasMember { .. });
        if let Some(reason) = self.sign_of_cluster().filter(|it| !is_echo(it)) {
            return Plan::Wait(reason);
        }

        if self.marks.resolution == Some(Resolution::Rejoin) {
            return Plan::Wait(Reason::NoClusterToRejoin);
        }

        if let Some(reason) = self.obstacle_to_founding() {
            return Plan::Wait(reason);
        }

        // A crash may come before the log exists.
        let mut place = self.place_in_flags();
        place.marks.may_bootstrap = self.marks.may_bootstrap;
        Plan::Found(place)
    }

    /// Returns what a founding lacks, although nothing suggests that a cluster runs.
    fn obstacle_to_founding(&self) -> Option<Reason> {
        let Self { intent, marks, survey, .. } = *self;
        if intent.is_restored {
            return (!survey.has_listened).then_some(Reason::Asking);
        }
        if intent.is_held_by_record(marks) {
            return Some(if survey.has_listened { Reason::HasRecord } else { Reason::Asking });
        }

        let mut silent = intent.listed.clone();
        silent.retain(|id, address| !self.is_new(*id, address));
        if !silent.is_empty() {
            return Some(Reason::FoundersSilent(silent));
        }

        // Until then, the operator must not be invited to permit a bootstrap either.
        if !survey.has_listened {
            return Some(Reason::Asking);
        }

        if !intent.needs_permission || marks.may_bootstrap {
            return None;
        }
        self.obstacle_to_following()
    }

    /// Returns why a founder without a permission cannot use that of a founder that runs.
    ///
    /// An empty log passes the permission on for as long as it stays empty. If the first election
    /// could take place without it, it would permit a second cluster once the others are emptied.
    /// So the founders follow in the order of their ids, and only until they are a majority. The
    /// rest take their seats in the cluster that then exists.
    fn obstacle_to_following(&self) -> Option<Reason> {
        let Self { intent, survey, .. } = *self;
        let is_founding = |address: &&String| match survey.current.get(*address) {
            Some(Response::Running(roster)) => roster.has_started_as_founder(),
            _ => false,
        };
        let founding: Vec<_> = intent.listed.values().filter(is_founding).collect();
        let Some(first) = founding.first() else { return Some(Reason::NoPermission) };

        if 2 * founding.len() > intent.listed.len() + 1 {
            return Some(Reason::Founding { address: (*first).clone() });
        }

        let is_waiting =
            |at: &&String| matches!(survey.current.get(*at), Some(Response::New { .. }));
        let mut lower_ids = intent.listed.range(..intent.id).map(|(_, address)| address);
        lower_ids.find(is_waiting).map(|address| Reason::Founding { address: address.clone() })
    }

    /// Decides for a node that was a member, although no roster says so.
    fn await_roster(&self) -> Plan {
        let listed = &self.intent.listed;
        match (self.former(), self.listed_stranger()) {
            (Some(former), _) => Plan::Wait(Reason::WasMember { source: former.source.clone() }),
            (None, Some(reason)) => Plan::Reject(reason),
            _ if !listed.is_empty() => Plan::Wait(Reason::MembersSilent(listed.clone())),
            _ if self.survey.has_listened => Plan::Reject(Reason::Alone),
            _ => Plan::Wait(Reason::Asking),
        }
    }

    /// Reports a node in the flags whose cluster exists, and does not have this node as a member.
    fn listed_stranger(&self) -> Option<Reason> {
        let is_other = |it: &&Cluster<'_>| it.is_listed && it.exists() && it.own_member().is_none();
        let source = self.clusters.iter().find(is_other)?.source;
        Some(Reason::OtherCluster {
            peer: source.node_id,
            address: source.address.clone(),
            cluster_id: source.cluster_id,
            expected: self.intent.cluster_id,
        })
    }

    /// Returns a sign that a cluster exists already, so that a bootstrap would create a second one.
    fn sign_of_cluster(&self) -> Option<Reason> {
        self.related_cluster()
            .or_else(|| self.listed_stranger())
            .or_else(|| self.listed_node_with_past())
            .or_else(|| self.claiming_caller())
            .or_else(|| self.emptied_member())
    }

    /// Reports an existing cluster that is, or may be, this node's.
    fn related_cluster(&self) -> Option<Reason> {
        self.clusters.iter().filter(|cluster| cluster.exists()).find_map(|cluster| {
            let address = cluster.source.address.clone();
            match cluster.standing {
                Standing::Doubtful(_) | Standing::Invited => Some(Reason::Claimed { address }),
                // The cluster has fallen silent before this node could take its place.
                Standing::Member(_) | Standing::Outsider => Some(Reason::Unavailable { address }),
                Standing::Stranger => None,
            }
        })
    }

    /// Reports a node in the flags that sends no roster, but may have been in a cluster.
    fn listed_node_with_past(&self) -> Option<Reason> {
        let mut listed = self.survey.latest().filter(|(address, ..)| self.intent.lists(address));
        listed.find_map(|(address, response, _)| {
            let address = address.clone();
            match response {
                Response::Former | Response::Emptied => Some(Reason::PeerWasMember { address }),
                // Restored founders respond like this, and must not wait for each other.
                Response::Starting if self.intent.is_restored => None,
                Response::Starting => Some(Reason::Unavailable { address }),
                Response::Secured => Some(Reason::Secured { address }),
                _ => None,
            }
        })
    }

    /// Reports a caller that may expect a member of its cluster at this node's address.
    fn claiming_caller(&self) -> Option<Reason> {
        self.survey.callers.values().find_map(|caller| {
            let address = caller.address.clone();
            if caller.is_secured && self.marks.resolution != Some(Resolution::Separate) {
                return Some(Reason::Secured { address });
            }
            self.is_unexplained(caller).then_some(Reason::Claimed { address })
        })
    }

    /// Returns a reason to wait if a current member was emptied. A member that the flags do not
    /// list must forget the old cluster too, before a new one runs.
    fn emptied_member(&self) -> Option<Reason> {
        let (address, _) = self.survey.current.iter().find(|(_, it)| **it == Response::Emptied)?;
        Some(Reason::PeerWasMember { address: address.clone() })
    }

    /// Returns true for a caller that may claim this node, and has not responded to an inquiry.
    fn is_unexplained(&self, caller: &Caller) -> bool {
        let intent = self.intent;
        let is_for_this = caller.to.is_some_and(|to| to == intent.id || intent.is_id_derived);
        let is_ignored = self.marks.resolution == Some(Resolution::Separate);
        let has_responded =
            matches!(self.survey.current.get(&caller.address), Some(Response::Running(_)));

        caller.has_entries && is_for_this && !is_ignored && !has_responded
    }

    /// Returns true if this founder has responded that it takes part in the same founding.
    fn is_new(&self, listed: NodeId, address: &str) -> bool {
        // An emptied founder responds as new until it has asked the one that has met it.
        let was_met =
            self.clusters.iter().any(|it| it.own_member().is_some() && it.has_met(listed));

        let (id, cluster_id, token) = match self.survey.current.get(address) {
            Some(Response::New { .. }) if was_met => return false,
            Some(Response::New { id, cluster_id, token }) => (*id, *cluster_id, *token),
            // A restarted node shows no history until it has applied its log. If it does not list
            // this node, it has been founded without it.
            Some(Response::Running(it)) if it.peer(self.intent.id).is_some() => {
                (it.node_id, it.cluster_id, it.lineage.token)
            }
            _ => return false,
        };
        (id, cluster_id) == (listed, self.intent.cluster_id)
            && !differ(token, self.intent.founding_token())
    }

    /// Returns the ids and peers according to the node's own flags.
    fn place_in_flags(&self) -> Place {
        let Intent { id, cluster_id, token, .. } = *self.intent;
        let lineage = Lineage { token, ..Lineage::default() };
        let resolution = self.marks.resolution.filter(|it| *it == Resolution::Separate);
        let marks = Marks { resolution, lineage, ..Marks::default() };
        Place { id, cluster_id, peers: self.intent.listed.clone(), source: None, marks }
    }

    /// Returns the ids and peers according to the cluster's most recent roster.
    fn place_in(&self, (cluster, member): Membership<'_>) -> Place {
        let source = cluster.source;
        let lineage = source.lineage.clone();
        let mut peers = cluster.members(self.intent, member.id);
        // The source may not have applied the address of a member yet. The log brings it later.
        peers.retain(|_, address| !address.is_empty());

        Place {
            id: member.id,
            cluster_id: source.cluster_id,
            peers,
            source: Some(source.address.clone()),
            marks: Marks { timeline: source.timeline, lineage, ..Marks::default() },
        }
    }

    /// Adds the evidence that the node was this member to `plan`, so that it outlives a restart.
    fn as_former((cluster, member): Membership<'_>, plan: Plan) -> Decision {
        Decision { former: Some(cluster.former(member)), ..plan.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster::Roster;

    const OWN: NodeId = NodeId::new(1);
    const OTHER: NodeId = NodeId::new(2);
    const CLUSTER: u64 = 7;

    fn intent() -> Intent {
        Intent::new(OWN, CLUSTER, [(OTHER, "b:1".to_owned())].into())
    }

    fn running_founder() -> Roster {
        let mut roster = Roster::new(OTHER, "b:1", CLUSTER);
        roster.is_voter = Some(true);
        roster.peers.push(RosterPeer::new(OWN, Vec::new()));
        roster
    }

    fn plan_beside(intent: &Intent, other: Response) -> Plan {
        let mut survey = Survey::default();
        survey.record([("b:1".to_owned(), other)]);
        survey.finish_listening();
        decide(intent, Contents::Empty, &Marks::default(), &survey).plan
    }

    #[test]
    fn a_node_that_waits_to_be_added_passes_no_permission_on() {
        let plan = plan_beside(&intent(), Response::Running(running_founder()));
        assert!(matches!(plan, Plan::Found(_)), "{plan:?}");

        let joining = Roster { is_voter: None, ..running_founder() };
        let plan = plan_beside(&intent(), Response::Running(joining));
        assert_eq!(plan, Plan::Wait(Reason::NoPermission));
    }

    #[test]
    fn a_single_node_that_has_not_applied_its_log_yet_is_no_fellow_founder() {
        let alone = Roster { peers: Vec::new(), ..running_founder() };
        let plan = plan_beside(&intent(), Response::Running(alone));
        assert_eq!(plan, Plan::Wait(Reason::FoundersSilent(intent().listed)));
    }

    #[test]
    fn empty_founders_wait_for_a_restored_one_which_waits_for_nobody() {
        let restored = Intent { is_restored: true, ..intent() };
        let response = Response::before_start(&restored, Contents::Empty, &Marks::default());

        let empty = Intent { needs_permission: false, ..intent() };
        let unavailable = Reason::Unavailable { address: "b:1".to_owned() };
        assert_eq!(plan_beside(&empty, response.clone()), Plan::Wait(unavailable));

        for other in [response, Response::Silence] {
            assert!(matches!(plan_beside(&restored, other), Plan::Found(_)));
        }
    }
}
