//! `--join`: a new machine becomes a member of a running cluster.
//!
//! The node asks any member who the others are, chooses the next free id, and has the cluster
//! [record](kv_proto::MemberRecords) it. Then it starts without data, as no member; the leader
//! makes it a learner, and gives it a vote when it has caught up.
//!
//! A node whose address was announced, as `etcdctl member add` does, takes the announced id.
//!
//! The file `joined` in its data directory is written first. It says that the node was not there
//! when the cluster began, and which id it asked for, so that an interrupted attempt goes on.
//!
//! A node at the address of a member can take its place only under the same id, as one that has
//! lost its data directory: see `rejoin`.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use addresses::Address;
use kv_client::{Answer, Client};
use kv_proto::{Member, MemberCommand, MemberRecord, NewMember, Outcome, StatusReply, Wanted};
use log::info;
use raft_storage::{FileDisk, LogIdentity};

use crate::config::{JOINED_FILE, MemberOptions, Members, NodeOptions, Settings};

/// The Raft port of a node without `--bind`.
const DEFAULT_PORT: u16 = 8080;

/// How long a member may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How many ids a node tries. Nodes that join at the same moment ask for the same one.
const ATTEMPTS: u64 = 16;

/// Joins the cluster of `--join`, and returns the flags of a node that is a member. A node that has
/// joined before gets its id and its cluster from its data directory.
///
/// # Errors
///
/// If no member answers, or the cluster refuses the node.
pub fn join(options: NodeOptions) -> Result<NodeOptions, JoinError> {
    let dir = &options.member.data_dir;
    let has_joined = options.member.cluster.is_none() && dir.join(JOINED_FILE).exists();
    if (has_joined || options.join.is_some())
        && let Some(identity) = identity(dir)?
    {
        return resume(options, &identity);
    }
    let Some(contact) = &options.join else { return Ok(options) };
    let (mut client, status) = ask(contact, options.client_port_offset)?;
    let own = own_address(&options.member, contact)?;
    let records = match client.membership() {
        Ok(answer) => answer.reply.records.0,
        // The node runs an earlier release, so the members have never changed.
        Err(kv_client::Error::Server(_)) => BTreeMap::new(),
        Err(error) => return Err(error.into()),
    };
    let members = &status.reply.members;
    let as_member = |id| as_member(&options, id, &own, &status);
    match members.iter().find(|member| member.raft_address == own.to_string()) {
        Some(&Member { id, .. }) if records.get(&id).is_some_and(MemberRecord::is_announced) => {
            add(&mut client, &own, id, as_member)
        }
        Some(&Member { id, .. }) if options.rejoin || options.replace == Some(id) => {
            // As long as the founders are all members, the log does not name them.
            if records.values().any(|record| record.wanted != Wanted::Unchanged) {
                begin(dir, id)?;
            }
            Ok(NodeOptions { rejoin: true, ..as_member(id)? })
        }
        // An interrupted attempt has got this far.
        Some(&Member { id, .. }) if begun(dir)? == Some(id) => as_member(id),
        Some(Member { id, .. }) => Err(JoinError(format!(
            "node {id} of this cluster is at {own}: if it has lost its data directory, add \
             --rejoin; otherwise give this node another --bind"
        ))),
        None if options.rejoin => Err(JoinError(format!(
            "no member is at {own}, so none can rejoin there: correct --bind, or use --replace"
        ))),
        None => {
            // Members that were removed keep their records, and their ids are not used again.
            let used = members.iter().map(|member| member.id).chain(records.into_keys());
            add(&mut client, &own, used.max().unwrap_or(0).saturating_add(1), as_member)
        }
    }
}

/// Returns the flags of a node that has a log.
fn resume(mut options: NodeOptions, identity: &LogIdentity) -> Result<NodeOptions, JoinError> {
    let id = identity.node_id.get();
    let known: Members = identity.description.parse()?;
    // A node that has moved is at the address of its flags.
    let moved_to = given_address(&options.member).filter(|address| !is_anywhere(address));
    let at = |(other, at)| format!("{other}={}", moved_to.filter(|_| other == id).unwrap_or(at));
    let members = known.iter().map(at).collect::<Vec<_>>().join(",");
    (options.member.node_id, options.member.cluster) = (id, Some(members.parse()?));
    options.cluster_id = Some(identity.cluster_id);
    Ok(options)
}

/// Returns the flags of node `id` at the address `own`, in the cluster with this status.
fn as_member(
    options: &NodeOptions,
    id: u64,
    own: &Address,
    status: &Answer<StatusReply>,
) -> Result<NodeOptions, JoinError> {
    let others = status.reply.members.iter().filter(|member| member.id != id);
    let others = others.map(|member| format!("{}={}", member.id, member.raft_address));
    let members = others.chain([format!("{id}={own}")]).collect::<Vec<_>>().join(",");
    let mut options = options.clone();
    (options.member.node_id, options.member.cluster) = (id, Some(members.parse()?));
    options.cluster_id = Some(status.header.cluster_id);
    Ok(options)
}

/// Has the cluster record a new member, with the first free id from `first_id` on.
fn add(
    client: &mut Client,
    own: &Address,
    first_id: u64,
    as_member: impl Fn(u64) -> Result<NodeOptions, JoinError>,
) -> Result<NodeOptions, JoinError> {
    for id in first_id..first_id.saturating_add(ATTEMPTS) {
        let options = as_member(id)?;
        let settings = Settings::try_from(options.clone()).map_err(|error| error.to_string())?;
        // A member that is recorded and cannot start would have to be removed by hand.
        for address in
            [settings.raft_bind, settings.client_bind].iter().chain(&settings.more_client_binds)
        {
            TcpListener::bind(address).map_err(|error| {
                format!("it cannot listen at {address}: {error}; choose another --bind")
            })?;
        }
        begin(&settings.data_dir, id)?;
        let role = match (options.replace, options.learner) {
            (Some(old), _) => NewMember::ReplacementOf(old),
            (None, true) => NewMember::Learner,
            (None, false) => NewMember::Voter,
        };
        let (raft_address, client_address) = (own.to_string(), settings.client_address.to_string());
        let add = MemberCommand::Add { id, raft_address, client_address, role };
        if let Err(error) = client.change_members(add) {
            match client.membership().ok().and_then(|mut it| it.reply.records.0.remove(&id)) {
                // Another node was faster.
                Some(it) if it.raft_address != own.to_string() || it.wanted == Wanted::Removed => {
                    continue;
                }
                // Only the answer was lost.
                Some(it) if !it.is_announced() => {}
                _ => {
                    // After an unknown outcome, the next attempt needs the file.
                    if error.outcome() == Outcome::NotApplied {
                        fs::remove_file(settings.data_dir.join(JOINED_FILE))?;
                    }
                    return Err(error.into());
                }
            }
        }
        info!("this node joins the cluster as node {id}");
        return Ok(options);
    }
    Err("too many nodes join at once: start this one again".into())
}

/// Asks a member for the others. It is given by its Raft address, beside which it serves clients;
/// or by its client address, if that is elsewhere.
fn ask(contact: &Address, offset: u16) -> Result<(Client, Answer<StatusReply>), JoinError> {
    let beside = contact.with_offset(offset);
    let mut failure = JoinError("there is no port to ask".to_owned());
    let mut other = None;
    for address in beside.iter().chain([contact]) {
        let address = address.to_string();
        let options = kv_client::Options { timeout: TIMEOUT };
        let client = Client::new([address.clone()], options)?;
        match client.status(&address) {
            // If `contact` is a client address, a node of any cluster may be beside it.
            Ok(status) if address != contact.to_string() && !is_at(&status, contact) => {
                other = Some((client, status));
            }
            Ok(status) => return Ok((client, status)),
            // The first address is the one that should have answered.
            Err(error) if address != contact.to_string() => failure = error.into(),
            Err(_) => {}
        }
    }
    // Behind a mapped port, a node does not know the port at which it was reached.
    other.ok_or(failure)
}

/// Returns true if the node with this status has the port of `raft_address` for other nodes.
fn is_at(status: &Answer<StatusReply>, raft_address: &Address) -> bool {
    let own = status.reply.node.member.raft_address.parse::<Address>();
    own.is_ok_and(|own| own.port() == raft_address.port())
}

/// Returns the address for other nodes that the flags give.
fn given_address(options: &MemberOptions) -> Option<&Address> {
    options.advertise.as_ref().or(options.bind.as_ref())
}

/// Returns true for an address such as `0.0.0.0:8080`, which other machines cannot connect to.
fn is_anywhere(address: &Address) -> bool {
    address.to_socket_addr().is_some_and(|address| address.ip().is_unspecified())
}

/// Returns the address at which the other nodes reach this one.
fn own_address(options: &MemberOptions, contact: &Address) -> Result<Address, JoinError> {
    let given = given_address(options);
    if let Some(address) = given.filter(|address| !is_anywhere(address)) {
        return Ok(address.clone());
    }
    // The local address that reaches a member is one at which the members reach this node.
    let contact = contact.to_string().to_socket_addrs()?.next();
    let contact = contact.ok_or("the address of --join has no IP address")?;
    let mut own = TcpStream::connect_timeout(&contact, TIMEOUT)?.local_addr()?;
    own.set_port(given.map_or(DEFAULT_PORT, Address::port));
    Ok(own.into())
}

/// Returns the identity of the log in the data directory, if there is one.
fn identity(dir: &Path) -> Result<Option<LogIdentity>, JoinError> {
    if !dir.exists() {
        return Ok(None);
    }
    let disk = FileDisk::create(dir).map_err(|error| error.to_string())?;
    Ok(raft_storage::identity(&disk).map_err(|error| error.to_string())?)
}

/// Returns the id that an interrupted attempt has asked for.
fn begun(dir: &Path) -> io::Result<Option<u64>> {
    match fs::read_to_string(dir.join(JOINED_FILE)) {
        Ok(id) => Ok(id.trim().parse().ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn begin(dir: &Path, id: u64) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut file = File::create(dir.join(JOINED_FILE))?;
    writeln!(file, "{id}")?;
    file.sync_all()?;
    durable_fs::sync_name(dir.join(JOINED_FILE))?;
    durable_fs::sync_name(dir)
}

/// Why a node cannot join a cluster: a sentence.
#[derive(Debug)]
pub struct JoinError(String);

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this node cannot join the cluster: {}", self.0)
    }
}

impl std::error::Error for JoinError {}

impl From<String> for JoinError {
    fn from(why: String) -> Self {
        Self(why)
    }
}

impl From<&str> for JoinError {
    fn from(why: &str) -> Self {
        Self(why.to_owned())
    }
}

impl From<io::Error> for JoinError {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<kv_client::Error> for JoinError {
    fn from(error: kv_client::Error) -> Self {
        Self(error.to_string())
    }
}
