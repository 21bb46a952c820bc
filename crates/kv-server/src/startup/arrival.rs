//! Completes the flags of a node from its data directory, or from the cluster. So one command line
//! serves for the whole life of a node.
//!
//! | data directory | what the node does |
//! | --- | --- |
//! | has a log | `resume`s: the directory has the ids, and the flags only have addresses |
//! | is empty, and a running member has met the node | `rejoin`s |
//! | is empty, and a running cluster has other ids for its address | `join`s: see `by_address` |
//! | has only etcd's files | takes over from etcd, or rejoins if the others have |
//! | is empty otherwise | `join`s with `--join`; without it, founds the cluster |
//! | is [`Superseded`] | rejoins, unless clients have written to it |

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use addresses::Address;
use kv_proto::auth::AuthCommand;
use kv_proto::keyring::KeyringCommand;
use kv_proto::{ClusterCommand, LogCommand};
use log::{debug, warn};
use raft_core::NodeId;
use raft_net_tcp::PEERS_FILE;
use raft_node::{Arrival, Rejoin, Superseded};
use raft_storage::{FileDisk, LogIdentity, META_FILE};

use super::by_address::{self, Found};
use super::contact::View;
use super::{join, rejoin, takeover};
use crate::cluster::own_address::{is_anywhere, local_ip};
use crate::config::{JOINED_FILE, Members, NodeOptions, Settings, state_file};
use crate::output::stdio;
use crate::secure::{self, Prepared};

/// The pause before a member is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Returns the flags of a node that is a member, with its id and the other members. It may wait for
/// other nodes without a time limit, and logs why.
///
/// # Errors
///
/// If the cluster rejects the node, or its data directory must not be used.
pub fn arrive(mut options: NodeOptions) -> Result<NodeOptions, ArrivalError> {
    options.arrived.restarts_itself = true;
    options.arrived.has_id_of_host = options.member.node_id.is_of_host;
    let dir = options.member.data_dir.clone();
    takeover::layout::check(&dir, options.etcd.etcd_layout)?;
    if secure::prepare(&mut options)? == Prepared::Starts {
        return Ok(options);
    }
    let superseded = Superseded::find(&dir)?;
    if let Some(superseded) = &superseded
        && !superseded.discard_unless_written(&state_file(&dir), is_of_client)?
    {
        return Err(second_cluster(&dir, superseded).into());
    }
    let is_unfinished = Rejoin::is_unfinished(&dir);
    // The log of an interrupted attempt to rejoin may have been made with wrong flags.
    if dir.join(META_FILE).exists() && !(is_unfinished && options.member.cluster.is_some()) {
        // Opening the log explains in more detail what is wrong with it.
        let identity = FileDisk::create(&dir).and_then(|disk| raft_storage::identity(&disk));
        return match identity {
            Ok(Some(identity)) => resume(options, &identity),
            Ok(None) | Err(_) => Ok(options),
        };
    }
    if options.etcd.etcd_layout && takeover::layout::has_etcd_data(&dir) {
        options = takeover::run(options)?;
    } else if !options.join.is_empty() {
        return join::join(&options);
    }
    // Both are reported when the node starts.
    let Ok(settings) = Settings::try_from(options.clone()) else { return Ok(options) };
    if settings.state_file().exists() {
        return Ok(options);
    }
    let contact = superseded.as_ref().and_then(|it| it.contact.clone());
    let found = by_address::search(&settings, contact.clone());
    if let Found::OtherIds(contact) = found {
        // Joining finds out by itself whether the member has lost a log.
        superseded.map(|it| fs::remove_file(it.marker)).transpose()?;
        options.join = vec![contact];
        options.join_through_listed();
        return join::join(&options);
    }
    let mut arrival = rejoin::arrival(&settings);
    if options.cluster_id.is_none() {
        arrival.adopts_at = settings.members.address(settings.node_id).map(Address::to_string);
    }
    arrival.contacts.extend(contact);
    // So is a port that is in use.
    let was_member = found != Found::Alone
        && arrival.was_member(|| TcpListener::bind(settings.raft_bind)).unwrap_or(false);
    if was_member || options.rejoin || is_unfinished || superseded.is_some() {
        return returning(options, arrival);
    }
    Ok(options)
}

/// Returns the flags of a member that has lost its data directory, as soon as it can rejoin.
pub(super) fn returning(
    mut options: NodeOptions,
    mut arrival: Arrival,
) -> Result<NodeOptions, ArrivalError> {
    let settings = Settings::try_from(options.clone()).map_err(|error| error.to_string())?;
    // An operator who has typed --rejoin is waiting for the outcome.
    let timeout = options.rejoin.then(|| rejoin::answer_timeout(&settings));
    let await_members = |arrival: &mut Arrival| {
        arrival.await_members(timeout).map_err(|why| rejoin::explain(&settings, why).to_string())
    };
    await_members(&mut arrival)?;
    options.rejoin = true;
    // Members of an earlier release are asked for the others later, at their client ports.
    let Some(source) = &arrival.source else { return Ok(options) };
    let contact = source.address.parse::<Address>().map_err(|error| error.to_string())?;
    let view = loop {
        match View::of(&contact, options.client_port_offset, &arrival.security) {
            Ok(view) => break view,
            Err(why) => debug!("{contact} did not return the member list: {why}"),
        }
        // It has only just started, or has stopped meanwhile. In either case it must be back.
        thread::sleep(RETRY_PAUSE);
        await_members(&mut arrival)?;
    };
    if view.has_changed() {
        join::mark(&settings.data_dir, settings.node_id)?;
    }
    let own = settings.members.address(settings.node_id).map(Address::to_string);
    let members = arrival.peers.iter().map(|(id, address)| (id.get(), address.clone()));
    options.member.cluster = Some(list(members.chain(own.map(|own| (settings.node_id, own))))?);
    (options.cluster_id, options.arrived.knows_members) = (Some(arrival.cluster_id), true);
    Ok(options)
}

/// Returns the flags of a node that has a log. Flags never change its cluster or its founders.
fn resume(mut options: NodeOptions, identity: &LogIdentity) -> Result<NodeOptions, ArrivalError> {
    let (id, dir) = (identity.node_id.get(), options.member.data_dir.clone());
    let Ok(stored) = identity.description.parse::<Members>() else { return Ok(options) };
    // A founder's host that was removed has joined again, at the same address with another id.
    let named = options.member.node_id;
    let listed = options.member.cluster.as_ref().and_then(|given| given.address(named.id));
    let is_same_host = named.is_of_host && listed == stored.address(id);
    if is_same_host && named.id != id && dir.join(JOINED_FILE).exists() {
        options.join_through_listed();
    }
    let given = options.member.cluster.clone();
    let has_joined = !options.join.is_empty() || dir.join(JOINED_FILE).exists();
    let is_founder_alone = !has_joined && stored.iter().count() == 1;
    let flags_count = match &given {
        // A node that has never met another one cannot have missed a change of the members.
        Some(given) => {
            given.address(id).is_none() || is_founder_alone && !dir.join(PEERS_FILE).exists()
        }
        None => is_founder_alone,
    };
    let is_misnamed = options.member.node_id.id != id && (given.is_some() || !has_joined);
    if flags_count || is_misnamed {
        // The log rejects them if they do not fit.
        return Ok(options);
    }
    let mut members: BTreeMap<u64, Address> =
        stored.iter().map(|(id, at)| (id, at.clone())).collect();
    for (member, address) in &mut members {
        if let Some(given) = given.as_ref().and_then(|given| given.address(*member)) {
            address.clone_from(given);
        }
    }
    if given.is_none() {
        let own = own_address(&options, id, &stored);
        members.extend(own.map(|own| (id, own)));
    }
    options.member.cluster = Some(list(members.iter().map(|(id, at)| (*id, at.to_string())))?);
    (options.member.node_id, options.cluster_id) = (id.into(), Some(identity.cluster_id));
    options.arrived.listed = given;
    Ok(options)
}

/// Returns where a node without `--cluster` is now.
fn own_address(options: &NodeOptions, id: u64, stored: &Members) -> Option<Address> {
    let given = options.member.advertise.as_ref().or(options.member.bind.as_ref());
    if let Some(address) = given.filter(|address| !is_anywhere(address)) {
        return Some(address.clone());
    }
    let before = stored.address(id)?;
    let port = given.unwrap_or(before).port();
    // The node has found its address by itself, and the machine may have another one now.
    let is_gone = before.to_socket_addr().is_some_and(|it| UdpSocket::bind((it.ip(), 0)).is_err());
    let others = stored.iter().filter(|(other, _)| *other != id).map(|(_, address)| address);
    let others = options.join.iter().chain(others).map(Address::to_string);
    let moved = is_gone.then(|| local_ip(others)).flatten();
    Some(moved.map_or_else(|| before.with_port(port), |ip| SocketAddr::new(ip, port).into()))
}

/// Returns the members with these ids and addresses.
pub(super) fn list(members: impl Iterator<Item = (u64, String)>) -> Result<Members, String> {
    members.map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(",").parse()
}

/// Returns false for the commands that a node proposes by itself.
fn is_of_client(command: &[u8]) -> bool {
    !matches!(
        LogCommand::decode(command),
        Ok(LogCommand::Cluster(
            ClusterCommand::RaiseFeatureLevel(_)
                | ClusterCommand::NameTimeline { .. }
                | ClusterCommand::Tick { .. }
                | ClusterCommand::Auth(AuthCommand::Keyring(
                    KeyringCommand::Publish { .. } | KeyringCommand::Confirm { .. }
                ))
                | ClusterCommand::Describe(..)
        ))
    )
}

fn second_cluster(dir: &Path, superseded: &Superseded) -> String {
    let first = superseded.contact.as_ref().map(|at| format!(" (it has a member at {at})"));
    format!(
        "{dir} belongs to a second cluster: this node bootstrapped it after losing its data \
         directory, and the first cluster still exists{}. The second one has writes or members \
         that the first one lacks, so nothing was discarded. To rejoin the first cluster, move \
         {dir} aside and start this node again. To keep the second one instead, shut down the \
         first one permanently and remove {}",
        first.unwrap_or_default(),
        superseded.marker.display(),
        dir = dir.display(),
    )
}

/// Replaces the process with a new run of itself if its data directory has just been superseded.
/// That run decides whether the node can rejoin. Returns only if there is no new run.
pub(crate) fn restart_if_superseded(dir: &Path, own: NodeId) {
    let (Ok(Some(_)), Ok(program)) = (Superseded::find(dir), std::env::current_exe()) else {
        return;
    };
    warn!(
        "{own} was previously a member with a different data directory than {}: restarting",
        dir.display()
    );
    stdio::finish();
    // Like a crash, this leaves no thread that could still respond to a client or a peer.
    let mut arguments = std::env::args_os();
    // The name decides how the flags are read.
    let name = arguments.next().unwrap_or_default();
    let error = std::process::Command::new(program).arg0(name).args(arguments).exec();
    warn!("cannot restart: {error}");
}

/// Why a node cannot take its place in a cluster: a sentence.
#[derive(Debug)]
pub struct ArrivalError(String);

impl fmt::Display for ArrivalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ArrivalError {}

impl From<String> for ArrivalError {
    fn from(why: String) -> Self {
        Self(why)
    }
}

impl From<io::Error> for ArrivalError {
    fn from(error: io::Error) -> Self {
        Self(format!("cannot prepare the data directory: {error}"))
    }
}
