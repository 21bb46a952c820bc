//! A machine with an empty data directory becomes a member of a running cluster.
//!
//! The node asks any member who the others are, [chooses](choose_id) an id, and has the cluster
//! [record](kv_proto::MemberRecords) it. Then it starts without data, as no member; the leader
//! makes it a learner, and gives it a vote when it has caught up.
//!
//! A node whose address was announced, as `etcdctl member add` does, takes the announced id. A node
//! with the address or the host name of a member is that member, and has lost its data directory.
//!
//! The node stores the id before it asks for it, so that an interrupted attempt can be resumed.
//!
//! The request can commit after its response is lost. If the cluster then lists the stored id at
//! the node's address, and no responding member has met it, the node is new and need not rejoin. A
//! removed host that returns does rejoin if its join is interrupted. The node asks only a leader
//! for an id, because a lagging member could offer an emptied node its own former id.

use std::collections::BTreeSet;
use std::io;

use addresses::Address;
use kv_client::ConnectionError;
use kv_node::joins::{self, Applicant, JoinRules, Seat};
use kv_node::members::Members;
use kv_port::REQUIRES_TLS;
use kv_proto::{Member, MemberCommand, MemberRecord, NewMember, Outcome, Wanted};
use log::info;
use raft_core::NodeId;
use raft_driver::lifecycle::{Markers, Rejoin};
use raft_lifecycle::{Claim, Intent, Marks, Presence, WantedId, choose_id};
use raft_net_tcp::Security;

use super::StartError;
use super::contact::ClusterView;
use crate::config::Settings;

pub(super) enum JoinOutcome {
    /// The cluster has recorded the node with this id, among these members.
    Added(u64, Members),
    /// The node is a member already, and must decide again with this intent.
    Member(Intent),
    /// The node is an initial member that was removed, according to this peer.
    Removed(NodeId),
    /// The attempt has failed for this reason, but a later one may succeed.
    NotYet(String),
}

/// Tries `contact`, or each address of `--join` once.
///
/// # Errors
///
/// If the cluster rejects the node, or its directory cannot be written.
pub(super) fn join(
    settings: &Settings,
    contact: Option<&str>,
    claims: &[Claim],
) -> Result<JoinOutcome, StartError> {
    let contacts = match contact {
        Some(contact) => vec![contact.parse::<Address>().map_err(|why| why.to_string())?],
        None => settings.contacts.clone(),
    };

    let mut obstacles = Vec::new();
    for contact in &contacts {
        match attempt(settings, contact, claims) {
            Ok(JoinOutcome::NotYet(why)) => obstacles.push(format!("{contact}: {why}")),
            Ok(joined) => return Ok(joined),
            Err(why) => return Err(format!("this node cannot join the cluster: {why}").into()),
        }
    }

    obstacles.extend(claims.iter().filter_map(|claim| explain_claim(claim, &contacts, settings)));
    Ok(JoinOutcome::NotYet(obstacles.join("; ")))
}

/// Explains what to do about a cluster that misses a member at this node's address.
fn explain_claim(claim: &Claim, contacts: &[Address], settings: &Settings) -> Option<String> {
    let address = &claim.member.source;
    let is_contact = contacts.iter().any(|contact| contact.to_string() == *address);

    let (what, remedy) = match claim.presence {
        Presence::Majority if is_contact => return None,
        Presence::Majority => {
            let flag = if settings.has_etcd_layout() { "--initial-cluster" } else { "--join" };
            return Some(format!(
                "the cluster of {address} has a member at this node's address: if this is that \
                 member, add {address} to {flag}, and otherwise remove the member from that \
                 cluster"
            ));
        }
        Presence::Minority => ("has no majority now", "start its other members"),
        _ => ("does not respond there", "start it"),
    };

    let dir = flags::shell_path(&settings.data_dir);
    Some(format!(
        "this node was a member of a cluster at {address}, which {what}: {remedy} or, if it is \
         gone or was restored, run 'kv-server resolve {dir} --separate'"
    ))
}

/// Tries once to join the cluster of `contact`.
fn attempt(
    settings: &Settings,
    contact: &Address,
    claims: &[Claim],
) -> Result<JoinOutcome, StartError> {
    let security = settings.tls.security();
    let view = match ClusterView::of(contact, &security) {
        Ok(view) => view,
        Err(why) => return Ok(JoinOutcome::NotYet(explain_failure(&why, &security))),
    };

    // Check that this is the right cluster.
    let own_address = settings.own_address().to_string();
    let own_member = view.members.iter().find(|member| member.raft_address == own_address);
    if !may_join(&view, own_member, claims) {
        return Ok(JoinOutcome::NotYet("it belongs to another cluster".into()));
    }
    if settings.has_etcd_layout() && own_member.is_none() {
        check_unknown(settings, &view)?;
    }

    // Choose the id. A log with another id than --node-id would be rejected at the next start.
    let id = own_member.map(|member| member.id).or_else(|| new_id(settings, &view));
    let flags = settings.intent();
    let accepts_any_id = flags.joins || flags.is_id_derived;
    let Some(id) = id.filter(|id| accepts_any_id || *id == settings.node_id) else {
        return Ok(JoinOutcome::Removed(NodeId::new(view.node.id)));
    };

    // The record of such a member may lead to the cluster from which this one was copied.
    if let Some(peer) = peer_without_address(&view, id, settings.role) {
        let why =
            format!("it has no address for {peer}: start that member with its data, or remove it");
        return Ok(JoinOutcome::NotYet(why));
    }

    let peers = view
        .members
        .iter()
        .filter(|member| member.id != id)
        .map(|member| (NodeId::new(member.id), member.raft_address.clone()));
    let mut intent = Intent::new(NodeId::new(id), view.cluster_id, peers.collect());

    // A node that is new, or was only announced, asks to be added.
    let is_member = view.members.iter().any(|member| member.id == id);
    if !is_member && settings.rejoins {
        let why = format!("cannot rejoin, because no member has the address {own_address}");
        return Err(format!("{why}: correct --bind, or use --replace").into());
    }
    if !is_member || view.records.get(&id).is_some_and(MemberRecord::is_announced) {
        let members = settings.members_with(id, view.cluster_id, &intent.listed)?;
        return add(view, contact, settings, id, members);
    }

    // The node is a member already, so it has lost its data and must rejoin. But if only the
    // response to an earlier attempt was lost, the node need not wait for all members.
    let markers = Markers::new(&settings.data_dir);
    intent.is_added = requested_id(&markers, &view)? == Some(id) && !settings.rejoins;
    intent.rejoins = !intent.is_added;
    intent.may_rejoin = flags.may_rejoin;
    intent.address = Some(own_address);
    // Only an operator who says --join has chosen the cluster, whatever it calls this member.
    intent.name = flags.name.filter(|_| !flags.joins);

    Ok(JoinOutcome::Member(intent))
}

/// Returns true if the node may join the cluster of `view`, although the clusters of `claims` miss
/// a member at its address. `own_member` is the member of `view` at that address.
fn may_join(view: &ClusterView, own_member: Option<&Member>, claims: &[Claim]) -> bool {
    if claims.is_empty() {
        return true;
    }

    // An operator who has announced the node has chosen this cluster.
    let record = own_member.and_then(|member| view.records.get(&member.id));
    if record.is_some_and(MemberRecord::is_announced) {
        return true;
    }

    // So has an operator who has restored this cluster in place of the silent ones, with this node
    // as a member that has yet to start.
    let roster = view.roster.as_ref();
    let as_peer = own_member.and_then(|member| roster?.peer(NodeId::new(member.id)));
    let is_awaited = as_peer.is_some_and(|peer| !peer.was_met);
    let are_others_replaced = claims.iter().all(|claim| {
        claim.presence == Presence::Silent && claim.member.cluster_id != view.cluster_id
    });
    if is_awaited && are_others_replaced {
        return true;
    }

    let lineage = roster.map(|roster| &roster.lineage);
    claims.iter().any(|claim| claim.admits(view.cluster_id, view.timeline(), lineage))
}

/// Returns a member for which the contact has no address, and that this node does not replace.
fn peer_without_address(view: &ClusterView, own_id: u64, role: NewMember) -> Option<NodeId> {
    let roster = view.roster.as_ref()?;
    roster
        .peers
        .iter()
        .filter(|peer| peer.addresses.is_empty())
        .map(|peer| peer.id)
        .find(|id| id.get() != own_id && role != NewMember::ReplacementOf(id.get()))
}

/// Rejects a node that is at no member's address, but is not new either. An installer may start a
/// removed member once more, and leaves the flags of the first start after a `member update`.
fn check_unknown(settings: &Settings, view: &ClusterView) -> Result<(), String> {
    let own = settings.own_address().to_string();
    let bound = settings.raft_bind.to_string();

    if let Some(member) = view.members.iter().find(|member| member.raft_address == bound) {
        return Err(format!(
            "it listens at {bound}, as member {:x} does, but advertises {own}: correct \
             --initial-advertise-peer-urls",
            member.id
        ));
    }

    let mut removed = view.records.values().filter(|record| record.wanted == Wanted::Removed);
    match removed.find(|record| record.raft_address == own || record.raft_address == bound) {
        Some(MemberRecord { raft_address, .. }) => Err(format!(
            "the member at {raft_address} was removed: to add it again, run 'etcdctl member add' \
             first"
        )),
        None => Ok(()),
    }
}

/// Explains why a contact did not respond. The usual advice is wrong if it is a client port.
fn explain_failure(error: &ConnectionError, security: &Security) -> String {
    let why = error.to_string();
    if why.contains(REQUIRES_TLS) {
        "it is a client port with TLS: give --join the member's Raft address".into()
    } else if security.dials_tls() {
        format!("with TLS, this must be a Raft address, not a client address; if it is: {why}")
    } else if why.contains("requires TLS") {
        format!("{why}, or a --join-token if the cluster runs with --secure")
    } else {
        why
    }
}

/// Returns the id of a node that is at no member's address.
fn new_id(settings: &Settings, view: &ClusterView) -> Option<u64> {
    let wanted = if settings.is_id_of_host {
        WantedId::OfHost(settings.node_id)
    } else if !settings.contacts.is_empty() {
        WantedId::Any
    } else {
        WantedId::OfFounder(settings.node_id)
    };

    let known = view.members.iter().map(|member| member.id).chain(view.records.keys().copied());
    let removed: BTreeSet<_> = view
        .records
        .iter()
        .filter(|(_, record)| record.wanted == Wanted::Removed)
        .map(|(id, _)| *id)
        .collect();
    choose_id(wanted, &known.collect(), &removed)
}

/// Returns the id that an earlier attempt has asked this cluster for.
fn requested_id(markers: &Markers, view: &ClusterView) -> io::Result<Option<u64>> {
    let timelines = markers.marks()?.timeline.zip(view.timeline());
    let is_same_cluster = timelines.is_none_or(|(asked, current)| asked == current);
    Ok(markers.joined_as()?.filter(|_| is_same_cluster))
}

/// Rejects this node if its flags name another cluster. The leader applies the other rules.
fn check_token(settings: &Settings, view: &ClusterView, id: u64) -> Result<(), String> {
    let is_announced = view.records.get(&id).is_some_and(MemberRecord::is_announced);
    let seat = if is_announced { Seat::Invited } else { Seat::Uninvited };
    let applicant = Applicant { seat, cluster_token: settings.token_hash(), limited_user: None };

    let cluster_token = view.roster.as_ref().and_then(|roster| roster.lineage.token);
    let rules = JoinRules { cluster_token, ..JoinRules::default() };
    joins::decide(applicant, rules).map_err(|why| why.to_string())
}

/// Rejects a role that the cluster would ignore, because an announced member keeps its own.
fn check_role(role: NewMember, view: &ClusterView, id: u64) -> Result<(), String> {
    let record = view.records.get(&id).filter(|record| record.is_announced());
    let Some(Wanted::Member(announced)) = record.map(|record| record.wanted) else { return Ok(()) };

    match (announced, role) {
        _ if announced == role => Ok(()),
        // The announcement may be long forgotten, and would remove a healthy voter.
        (NewMember::ReplacementOf(old), _) => Err(format!(
            "'member replace' has announced it as the replacement of node {old}: start it with \
             --replace {old}, or give that up with 'kv-cli member remove {id}', and add it again"
        )),
        (_, NewMember::ReplacementOf(old)) => Err(format!(
            "'member add' has announced it as an additional member: start it without \
             --replace, and then run 'kv-cli member remove {old} ADDRESS'"
        )),
        (_, NewMember::Learner) => Err(format!(
            "'member add' has announced it as a voter: start it without --learner, or run \
             'kv-cli member remove {id}' and 'member add --learner' first"
        )),
        _ => Ok(()),
    }
}

/// Has the cluster record the new member `id`.
fn add(
    mut view: ClusterView,
    contact: &Address,
    settings: &Settings,
    id: u64,
    members: Members,
) -> Result<JoinOutcome, StartError> {
    // A member that lags may not know that this node had that id before it lost its data. Stored,
    // the id would later pass for proof that the node is new.
    if let Err(why) = view.check_is_of_leader() {
        return Ok(JoinOutcome::NotYet(why));
    }

    check_token(settings, &view, id)?;
    check_role(settings.role, &view, id)?;

    // An interrupted rejoin concerned a member that has been removed since.
    Rejoin::abandon(&settings.data_dir)?;

    // Store the request before sending it, in case the response is lost.
    let markers = Markers::new(&settings.data_dir);
    let earlier = requested_id(&markers, &view)?;
    let mut marks = Marks::default();
    marks.timeline = view.timeline();
    if let Some(roster) = &view.roster {
        marks.lineage.clone_from(&roster.lineage);
    }
    markers.store_keeping_former(marks)?;
    markers.set_joined(Some(id))?;

    let command = MemberCommand::Add {
        id,
        raft_address: settings.own_address().to_string(),
        client_address: settings.client_address.to_string(),
        role: settings.role,
    };
    let error = match view.change(command) {
        Ok(()) => {
            info!("joining the cluster as node {id}");
            return Ok(JoinOutcome::Added(id, members));
        }
        Err(ConnectionError::Refused(error)) if error.outcome() == Outcome::NotApplied => error,
        // The outcome is unknown. The next attempt determines it with the stored id.
        Err(unknown) => return Ok(JoinOutcome::NotYet(unknown.to_string())),
    };

    // Only this attempt has failed. An earlier one without a response can still be committed.
    markers.set_joined(earlier)?;

    // That attempt, or a node that joins at the same moment, may have just taken the id.
    let is_outdated = || {
        ClusterView::of(contact, &settings.tls.security())
            .map_or(true, |now| now.records != view.records)
    };
    if error.is_temporary() || is_outdated() {
        return Ok(JoinOutcome::NotYet(error.to_string()));
    }
    Err(error.to_string().into())
}
