//! [`Cluster`]: the responding nodes of one cluster, and what they say about this node.
//!
//! The nodes that a survey reaches may belong to several clusters. Each has sent its member list, a
//! [`Roster`]. This module groups the rosters by cluster, and looks for this node in each group.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft_core::{NodeId, Position};

use crate::intent::{Intent, differ};
use crate::marks::{Former, Marks, Resolution};
use crate::reason::Reason;
use crate::roster::{DirectoryId, OwnVote, Roster, RosterPeer};
use crate::survey::{Response, Survey};

/// What a cluster is to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing<'a> {
    /// The record of this member matches the node's flags.
    Member(&'a RosterPeer),
    /// The node may be this member, but the record cannot be compared with its flags.
    Doubtful(&'a RosterPeer),
    /// It is the cluster of the node's flags, but does not list the node.
    Outsider,
    /// The cluster has replaced a cluster that was founded at this address, maybe by another node.
    Invited,
    /// The cluster has nothing to do with the node.
    Stranger,
}

/// The nodes of one cluster id and timeline that have responded.
#[derive(Debug)]
pub(crate) struct Cluster<'a> {
    /// The most recent roster.
    pub(crate) source: &'a Roster,
    /// The rosters of the last round.
    pub(crate) current: Vec<&'a Roster>,
    /// The current rosters, and the last ones of nodes that have fallen silent.
    all: Vec<&'a Roster>,
    pub(crate) standing: Standing<'a>,
    /// The flags list one of its nodes.
    pub(crate) is_listed: bool,
    /// The node's own directory, if it has one.
    directory: Option<DirectoryId>,
}

/// Groups the rosters of a survey.
pub(crate) fn clusters<'a>(
    intent: &Intent,
    marks: &Marks,
    survey: &'a Survey,
    directory: Option<DirectoryId>,
) -> Vec<Cluster<'a>> {
    let rosters = survey.latest().filter_map(|(_, response, is_current)| match response {
        Response::Running(roster) => Some((roster, is_current)),
        _ => None,
    });
    let mut rosters: Vec<_> = rosters.collect();

    // The first roster of a cluster becomes its source. Another process with this node's id does
    // not list that id, so it is the last choice.
    rosters.sort_by_key(|(roster, is_current)| {
        let is_other = roster.node_id != intent.id || intent.is_id_derived;
        Reverse((roster.timeline.is_some(), is_other, roster.applied, *is_current))
    });

    let mut clusters: Vec<Cluster<'a>> = Vec::new();
    for (roster, is_current) in rosters {
        let found = clusters.iter().position(|cluster| cluster.includes(roster));
        let at = found.unwrap_or_else(|| {
            clusters.push(Cluster::new(roster, directory));
            clusters.len() - 1
        });

        let cluster = &mut clusters[at];
        cluster.all.push(roster);
        if is_current {
            cluster.current.push(roster);
        }
        cluster.is_listed |= intent.lists(&roster.address);
    }

    for cluster in &mut clusters {
        // A lost directory that has reappeared cannot speak for its member.
        cluster.current.retain(|roster| {
            let mut records = cluster.all.iter().filter_map(|it| it.peer(roster.node_id));
            !differ(records.find_map(|peer| peer.directory), roster.directory)
        });
        cluster.standing = cluster.assess(intent, marks, survey);
    }
    clusters
}

impl<'a> Cluster<'a> {
    fn new(source: &'a Roster, directory: Option<DirectoryId>) -> Self {
        Self {
            source,
            current: Vec::new(),
            all: Vec::new(),
            standing: Standing::Stranger,
            is_listed: false,
            directory,
        }
    }

    /// Returns true if the node that has sent `roster` belongs to this cluster.
    fn includes(&self, roster: &Roster) -> bool {
        let source = self.source;
        if roster.cluster_id != source.cluster_id
            || differ(roster.lineage.token, source.lineage.token)
        {
            return false;
        }
        if roster.timeline.is_some() {
            return roster.timeline == source.timeline;
        }

        // A node without a timeline lags, unless it is an emptied founder with a member's id.
        let on_record = source.peer(roster.node_id).and_then(|peer| peer.directory);
        !differ(on_record, roster.directory)
    }

    /// Works out how the cluster relates to this node.
    fn assess(&self, intent: &Intent, marks: &Marks, survey: &Survey) -> Standing<'a> {
        let source = self.source;
        let is_ignored = marks.resolution == Some(Resolution::Separate) && !self.is_listed;
        let has_other_id = !intent.is_cluster_id_derived && source.cluster_id != intent.cluster_id;
        if is_ignored || has_other_id || differ(intent.token, source.lineage.token) {
            return Standing::Stranger;
        }

        // The flags name the cluster by an explicit id, or by a list of founders. A derived id
        // without such a list proves nothing: every single node at this address derives the same.
        let is_confirmed = intent.rejoins || marks.resolution == Some(Resolution::Rejoin);
        let is_successor = self.succeeds(intent.cluster_id) || self.chosen_contact(marks).is_some();
        let is_named = !intent.is_cluster_id_derived
            || is_successor && is_confirmed
            || !intent.listed.is_empty()
                && (source.cluster_id == intent.cluster_id || is_successor);

        let Some(member) = self.find_own_member(intent, survey, is_named) else {
            return match (is_named, is_successor) {
                (true, _) => Standing::Outsider,
                (false, true) => Standing::Invited,
                (false, false) => Standing::Stranger,
            };
        };
        if differ(intent.name.as_ref(), member.name.as_ref()) {
            return Standing::Stranger;
        }

        let is_here = intent.address.as_ref().is_some_and(|address| member.is_at(address));
        if is_named || is_confirmed || is_here && (self.is_listed || intent.name == member.name) {
            Standing::Member(member)
        } else {
            Standing::Doubtful(member)
        }
    }

    /// Returns the member that this node may be: the one at its address, else the one that a caller
    /// expects here, else the one with its id. `is_named` says that the flags name this cluster.
    fn find_own_member(
        &self,
        intent: &Intent,
        survey: &Survey,
        is_named: bool,
    ) -> Option<&'a RosterPeer> {
        let source = self.source;
        let is_here = |peer: &&RosterPeer| intent.address.as_ref().is_some_and(|at| peer.is_at(at));
        let may_be = |peer: &&RosterPeer| intent.is_id_derived || peer.id == intent.id;
        if let Some(member) = source.peers.iter().filter(may_be).find(is_here) {
            return Some(member);
        }

        let called = self.all.iter().filter_map(|roster| survey.callers.get(&roster.address)?.to);
        if let Some(member) = called.filter_map(|id| source.peer(id)).find(may_be) {
            return Some(member);
        }

        // Every cluster has small ids, and the successor of a cluster gives them out again.
        let shares_ids =
            is_named && source.cluster_id == intent.cluster_id || !is_named && self.is_listed;
        source.peer(intent.id).filter(|_| shares_ids)
    }

    /// Returns true if the cluster was restored or recovered in place of the one with this id.
    pub(crate) fn succeeds(&self, cluster_id: u64) -> bool {
        self.all.iter().any(|roster| roster.lineage.predecessors.contains(&cluster_id))
    }

    /// Returns the address of the recovered member that has suspended this node, if the operator
    /// has chosen this cluster. The node's flags may name only members that are gone.
    pub(crate) fn chosen_contact(&self, marks: &Marks) -> Option<&'a String> {
        // The mark from a suspension has an address, but no timeline.
        let former = marks.former.as_ref().filter(|it| it.timeline.is_none())?;
        let contact = self.current.iter().find(|it| it.address == former.source)?;

        let is_successor = !contact.lineage.predecessors.is_empty();
        (is_successor && marks.resolution == Some(Resolution::Rejoin)).then_some(&contact.address)
    }

    /// Returns the member that this node is.
    pub(crate) fn own_member(&self) -> Option<&'a RosterPeer> {
        match self.standing {
            Standing::Member(member) => Some(member),
            _ => None,
        }
    }

    /// Returns the evidence that the node was this member.
    pub(crate) fn former(&self, member: &RosterPeer) -> Former {
        let Roster { cluster_id, timeline, ref address, .. } = *self.source;
        Former { timeline, ..Former::new(member.id, cluster_id, address) }
    }

    /// Returns false while its founders wait for their first leader.
    pub(crate) fn exists(&self) -> bool {
        self.source.has_history()
    }

    /// Fails if the responding nodes have only heard of the cluster themselves, and have neither
    /// its data nor its records. Also fails if two of them have one node id: this node would record
    /// one, and reject the other from then on.
    pub(crate) fn check_state(&self) -> Result<(), Reason> {
        let is_rival = |one: &Roster, other: &Roster| {
            one.node_id == other.node_id && differ(one.directory, other.directory)
        };
        for one in &self.current {
            if let Some(other) = self.current.iter().find(|other| is_rival(one, other)) {
                return Err(Reason::TwoDirectories([one, other].map(|it| it.address.clone())));
            }
        }

        if self.source.timeline.is_some() && self.source.applied == Position::ORIGIN {
            return Err(Reason::PeerWasMember { address: self.source.address.clone() });
        }
        Ok(())
    }

    pub(crate) fn reaches_majority(&self) -> bool {
        self.current.iter().any(|roster| roster.reaches_majority())
    }

    /// Returns true if a node has any directory of this member on record.
    pub(crate) fn has_met(&self, id: NodeId) -> bool {
        self.all.iter().filter_map(|roster| roster.peer(id)).any(|peer| peer.was_met)
    }

    /// Returns true if a node has this member on record with a directory that is not this node's.
    pub(crate) fn knows_another_directory(&self, id: NodeId) -> bool {
        let mut records = self.all.iter().filter_map(|roster| roster.peer(id));
        // A record without an id may be that of the node's own directory.
        records.any(|it| {
            it.was_met && (self.directory.is_none() || differ(it.directory, self.directory))
        })
    }

    /// Returns the members other than `own`, each at its most likely address.
    pub(crate) fn members(&self, intent: &Intent, own: NodeId) -> BTreeMap<NodeId, String> {
        let recorded = self.source.peers.iter().map(|peer| {
            // The roster is more recent than the flags only about a member that it is connected to.
            let is_in_flags = !peer.is_connected && !intent.is_id_derived;
            let listed = intent.listed.get(&peer.id).filter(|_| is_in_flags);
            (peer.id, listed.or(peer.addresses.first()).cloned().unwrap_or_default())
        });
        let mut members: BTreeMap<_, _> = recorded.collect();

        members.insert(self.source.node_id, self.source.address.clone());
        for roster in &self.current {
            members.entry(roster.node_id).and_modify(|address| address.clone_from(&roster.address));
        }

        members.remove(&own);
        members
    }

    pub(crate) fn has_responded(&self, id: NodeId) -> bool {
        self.current.iter().any(|roster| roster.node_id == id)
    }

    /// Returns the members whose terms an emptied `member` must learn, if all of them respond.
    pub(crate) fn witnesses(
        &self,
        intent: &Intent,
        member: &RosterPeer,
    ) -> Result<BTreeMap<NodeId, String>, Reason> {
        let is_in_use = |it: &&&Roster| {
            it.node_id == member.id || it.peer(member.id).is_some_and(|own| own.is_connected)
        };
        if let Some(roster) = self.current.iter().find(is_in_use) {
            return Err(Reason::InUse { peer: roster.node_id });
        }
        self.check_state()?;

        let mut members = self.members(intent, member.id);

        // A node that nobody has met cannot have asked for a vote or sent an entry, unless it and
        // the lost directory were a majority by themselves.
        let never_ran = |peer: &RosterPeer| {
            peer.is_voter.is_some()
                && members.contains_key(&peer.id)
                && !self.has_responded(peer.id)
                && !self.has_met(peer.id)
        };
        if !self
            .source
            .is_majority(OwnVote::Excluded, |peer| peer.id == member.id || never_ran(peer))
        {
            let exempt: Vec<_> = self.source.peers.iter().filter(|it| never_ran(it)).collect();
            members.retain(|id, _| exempt.iter().all(|peer| peer.id != *id));
        }

        let mut silent = members.clone();
        silent.retain(|id, _| !self.has_responded(*id));
        if !silent.is_empty() {
            return Err(Reason::MembersSilent(silent));
        }

        if self.can_elect_without(member) { Ok(members) } else { Err(Reason::NoLeaderWithout) }
    }

    /// Returns true if the other members can elect the leader that ends a rejoin. Otherwise it
    /// would only lock out the lost directory, which may be the one way to a leader.
    fn can_elect_without(&self, member: &RosterPeer) -> bool {
        let source = self.source;
        let roles = source.peers.iter().map(|peer| (peer.id, peer.is_voter));
        let roles = roles.chain([(source.node_id, source.is_voter)]);
        let roster_of = |id| self.current.iter().find(|it| it.node_id == id);
        let is_intact = |id| id != member.id && roster_of(id).is_none_or(|it| !it.is_recovering);
        let last_of = |id| roster_of(id)?.last;

        let (voters, learners): (Vec<_>, Vec<_>) =
            roles.partition(|(_, is_voter)| *is_voter != Some(false));
        let intact: Vec<_> = voters.iter().map(|it| it.0).filter(|id| is_intact(*id)).collect();
        match intact[..] {
            // A recovering voter helps to elect the other of two, if every learner grants its vote.
            [other] if voters.len() == 2 => learners.iter().all(|(id, _)| {
                let is_not_ahead = |own| last_of(other).is_none_or(|last| own <= last);
                is_intact(*id) && last_of(*id).is_some_and(is_not_ahead)
            }),
            _ => 2 * intact.len() > voters.len(),
        }
    }
}
