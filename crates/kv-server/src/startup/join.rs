//! A machine with an empty data directory becomes a member of a running cluster.
//!
//! The node asks any member who the others are, [chooses](choose_id) an id, and has the cluster
//! [record](kv_proto::MemberRecords) it. Then it starts without data, as no member; the leader
//! makes it a learner, and gives it a vote when it has caught up.
//!
//! A node whose address was announced, as `etcdctl member add` does, takes the announced id. A node
//! with the address or the host name of a member is that member, and has lost its data directory.
//!
//! The id that it asks for is stored first, so that an interrupted attempt goes on.

use std::collections::BTreeSet;
use std::io;

use addresses::Address;
use kv_client::ConnectionError;
use kv_node::members::Members;
use kv_proto::{MemberCommand, MemberRecord, NewMember, Outcome, Wanted};
use log::info;
use raft_core::NodeId;
use raft_lifecycle::{Claim, Former, Intent, Marks, Presence, WantedId, choose_id};
use raft_node::Rejoin;
use raft_node::life_cycle::Markers;

use super::StartError;
use super::contact::View;
use crate::clients::REQUIRES_TLS;
use crate::config::Settings;

pub(super) enum Joined {
    /// The cluster has recorded the node with this id, among these members.
    Added(u64, Members),
    Member(Intent),
    /// It is a founder that was removed, according to this member.
    Removed(NodeId),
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
) -> Result<Joined, StartError> {
    let contact = contact.map(str::parse::<Address>).transpose().map_err(|why| why.to_string())?;
    let contacts = contact.map_or_else(|| settings.contacts.clone(), |contact| vec![contact]);
    let mut obstacles = Vec::new();
    for contact in &contacts {
        match attempt(settings, contact, claims) {
            Ok(Joined::NotYet(why)) => obstacles.push(format!("{contact}: {why}")),
            Ok(joined) => return Ok(joined),
            Err(why) => return Err(format!("this node cannot join the cluster: {why}").into()),
        }
    }
    let flag = if settings.has_etcd_layout() { "--initial-cluster" } else { "--join" };
    let is_contact = |it: &Claim| contacts.iter().any(|at| at.to_string() == it.member.source);
    let dir = settings.data_dir.display();
    obstacles.extend(claims.iter().filter_map(|claim| {
        let address = &claim.member.source;
        let (what, remedy) = match claim.presence {
            Presence::Majority if is_contact(claim) => return None,
            Presence::Majority => {
                return Some(format!(
                    "the cluster of {address} has a member at this node's address: if this is that \
                     member, add {address} to {flag}, and otherwise remove the member from that \
                     cluster"
                ));
            }
            Presence::Minority => ("has no majority now", "start its other members"),
            _ => ("does not respond there", "start it"),
        };
        Some(format!(
            "this node was a member of a cluster at {address}, which {what}: {remedy} or, if it is \
             gone or was restored, run 'kv-server resolve {dir} --separate'"
        ))
    }));
    Ok(Joined::NotYet(obstacles.join("; ")))
}

fn attempt(settings: &Settings, contact: &Address, claims: &[Claim]) -> Result<Joined, StartError> {
    let security = settings.tls.security();
    let view = match View::of(contact, settings.client_port_offset, &security) {
        Ok(view) => view,
        Err(why) => return Ok(Joined::NotYet(explain(&why, security.dials_tls()))),
    };
    let own = settings.own_address();
    let at_address = view.members.iter().find(|it| it.raft_address == own.to_string());
    // An operator who has announced the node there has chosen that cluster.
    let record = at_address.and_then(|member| view.records.get(&member.id));
    let is_announced = record.is_some_and(MemberRecord::is_announced);
    // So has one who has restored a cluster with a seat for it, in place of the silent claimant.
    let seat = at_address.and_then(|it| view.roster.as_ref()?.peer(NodeId::new(it.id)));
    let is_replaced =
        |it: &Claim| it.presence == Presence::Silent && it.member.cluster_id != view.cluster_id;
    let is_expected = seat.is_some_and(|it| !it.was_met) && claims.iter().all(is_replaced);
    let is_chosen = claims.is_empty() || is_announced || is_expected;
    let lineage = view.roster.as_ref().map(|it| &it.lineage);
    if !is_chosen && !claims.iter().any(|it| it.admits(view.cluster_id, view.timeline(), lineage)) {
        return Ok(Joined::NotYet("it belongs to another cluster".into()));
    }
    if settings.has_etcd_layout() && at_address.is_none() {
        check_unknown(settings, &view)?;
    }
    let id = at_address.map(|member| member.id).or_else(|| new_id(settings, &view));
    let flags = settings.intent();
    // A log with another id than --node-id would be rejected at the next start.
    let Some(id) = id.filter(|id| flags.joins || flags.is_id_derived || *id == settings.node_id)
    else {
        return Ok(Joined::Removed(NodeId::new(view.node.id)));
    };
    // The record of such a member may lead to the cluster from which this one was copied.
    let peers = view.roster.iter().flat_map(|roster| &roster.peers);
    let is_taken_over = |peer| peer == id || settings.role == NewMember::ReplacementOf(peer);
    let mut left_behind = peers.filter(|peer| peer.addresses.is_empty()).map(|peer| peer.id);
    if let Some(left) = left_behind.find(|peer| !is_taken_over(peer.get())) {
        let why =
            format!("it has no address for {left}: start that member with its data, or remove it");
        return Ok(Joined::NotYet(why));
    }
    let others = view.members.iter().filter(|member| member.id != id);
    let others = others.map(|member| (NodeId::new(member.id), member.raft_address.clone()));
    let mut intent = Intent::new(NodeId::new(id), view.cluster_id, others.collect());
    let is_member = view.members.iter().any(|member| member.id == id);
    if !is_member && settings.rejoins {
        let why = format!("cannot rejoin, because no member has the address {own}");
        return Err(format!("{why}: correct --bind, or use --replace").into());
    }
    if !is_member || view.records.get(&id).is_some_and(MemberRecord::is_announced) {
        let members = settings.members_with(id, view.cluster_id, &intent.listed)?;
        return add(view, contact, settings, id, members);
    }
    let markers = Markers::new(&settings.data_dir);
    // If only the response to an earlier attempt was lost, the node need not wait for all members.
    intent.is_added = requested_id(&markers, &view)? == Some(id) && !settings.rejoins;
    intent.rejoins = !intent.is_added;
    intent.may_rejoin = flags.may_rejoin;
    intent.address = Some(own.to_string());
    // Only an operator who says --join has chosen the cluster, whatever it calls this member.
    intent.name = flags.name.filter(|_| !flags.joins);
    // Members of an earlier release are not asked for this later.
    if view.roster.is_none() && view.has_changed() && intent.rejoins {
        markers.remember(Former::new(intent.id, intent.cluster_id, ""))?;
        markers.set_joined(Some(id))?;
    }
    Ok(Joined::Member(intent))
}

/// Rejects a node that is at no member's address, but is not new either. An installer may start a
/// removed member once more, and leaves the flags of the first start after a `member update`.
fn check_unknown(settings: &Settings, view: &View) -> Result<(), String> {
    let (own, bound) = (settings.own_address().to_string(), settings.raft_bind.to_string());
    if let Some(member) = view.members.iter().find(|member| member.raft_address == bound) {
        return Err(format!(
            "it listens at {bound}, as member {:x} does, but advertises {own}: correct \
             --initial-advertise-peer-urls",
            member.id
        ));
    }
    let mut removed = view.records.values().filter(|record| record.wanted == Wanted::Removed);
    match removed.find(|record| [&own, &bound].contains(&&record.raft_address)) {
        Some(MemberRecord { raft_address, .. }) => Err(format!(
            "the member at {raft_address} was removed: to add it again, run 'etcdctl member add' \
             first"
        )),
        None => Ok(()),
    }
}

/// Explains why a contact did not respond. The usual advice is wrong if it is a client port.
fn explain(error: &ConnectionError, dials_tls: bool) -> String {
    let why = error.to_string();
    if why.contains(REQUIRES_TLS) {
        "it is a client port with TLS: give --join the member's Raft address".into()
    } else if dials_tls {
        format!("with TLS, this must be a Raft address, not a client address; if it is: {why}")
    } else if why.contains("requires TLS") {
        format!("{why}, or a --join-token if the cluster runs with --secure")
    } else {
        why
    }
}

/// Returns the id of a node that is at no member's address.
fn new_id(settings: &Settings, view: &View) -> Option<u64> {
    let wanted = if settings.is_id_of_host {
        WantedId::OfHost(settings.node_id)
    } else if !settings.contacts.is_empty() {
        WantedId::Any
    } else {
        WantedId::OfFounder(settings.node_id)
    };
    let removed = view.records.iter().filter(|(_, record)| record.wanted == Wanted::Removed);
    let members = view.members.iter().map(|member| member.id).chain(view.records.keys().copied());
    choose_id(wanted, &members.collect(), &removed.map(|(id, _)| *id).collect::<BTreeSet<_>>())
}

/// Returns the id that an earlier attempt has asked this cluster for.
fn requested_id(markers: &Markers, view: &View) -> io::Result<Option<u64>> {
    let timelines = markers.marks()?.timeline.zip(view.timeline());
    Ok(markers.joined_as()?.filter(|_| timelines.is_none_or(|(asked, now)| asked == now)))
}

/// Has the cluster record the new member `id`.
fn add(
    mut view: View,
    contact: &Address,
    settings: &Settings,
    id: u64,
    members: Members,
) -> Result<Joined, StartError> {
    // A member that lags may not know that this node had that id before it lost its data. Stored,
    // the id would later pass for proof that the node is new.
    if let Err(why) = view.check_is_of_leader() {
        return Ok(Joined::NotYet(why));
    }
    // The member that it was has been removed meanwhile.
    Rejoin::abandon(&settings.data_dir)?;
    let markers = Markers::new(&settings.data_dir);
    let earlier = requested_id(&markers, &view)?;
    let mut marks = Marks::default();
    marks.timeline = view.timeline();
    if let Some(roster) = &view.roster {
        marks.lineage.clone_from(&roster.lineage);
    }
    markers.store_keeping_former(marks)?;
    markers.set_joined(Some(id))?;
    let raft_address = settings.own_address().to_string();
    let (client_address, role) = (settings.client_address.to_string(), settings.role);
    let error = match view.change(MemberCommand::Add { id, raft_address, client_address, role }) {
        Ok(()) => {
            info!("joining the cluster as node {id}");
            return Ok(Joined::Added(id, members));
        }
        Err(ConnectionError::Refused(error)) if error.outcome() == Outcome::NotApplied => error,
        // The next attempt finds out, with the help of the stored id.
        Err(unknown) => return Ok(Joined::NotYet(unknown.to_string())),
    };
    // Only this attempt has failed. An earlier one without a response can still be committed.
    markers.set_joined(earlier)?;
    // That attempt, or a node that joins at the same moment, may have just taken the id.
    let is_outdated = || {
        View::of(contact, settings.client_port_offset, &settings.tls.security())
            .map_or(true, |now| now.records != view.records)
    };
    if error.is_temporary() || is_outdated() {
        return Ok(Joined::NotYet(error.to_string()));
    }
    Err(error.to_string().into())
}
