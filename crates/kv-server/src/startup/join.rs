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

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use addresses::Address;
use kv_client::{Answer, Client};
use kv_proto::{MemberCommand, NewMember, StatusReply};
use log::info;
use raft_storage::FileDisk;

use crate::config::{JOINED_FILE, MemberOptions, Members, NodeOptions, Settings};

/// The Raft port of a node without `--bind`.
const DEFAULT_PORT: u16 = 8080;

/// How long a member may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Joins the cluster of `--join`, and returns the flags of a node that is a member. A node that has
/// joined before gets its id and its cluster from its data directory.
///
/// # Errors
///
/// If no member answers, or the cluster refuses the node.
pub fn join(mut options: NodeOptions) -> Result<NodeOptions, JoinError> {
    let Some(contact) = options.join.clone() else { return Ok(options) };
    let dir = options.member.data_dir.clone();
    if let Some(identity) = identity(&dir)? {
        let id = identity.node_id.get();
        let known: Members = identity.description.parse().map_err(JoinError)?;
        // A node that has moved is at the address of its flags.
        let moved_to = options.member.advertise.as_ref().or(options.member.bind.as_ref());
        let at =
            |(other, at)| format!("{other}={}", moved_to.filter(|_| other == id).unwrap_or(at));
        let members = known.iter().map(at).collect::<Vec<_>>().join(",");
        let members: Members = members.parse().map_err(JoinError)?;
        (options.member.node_id, options.member.cluster) = (identity.node_id.get(), Some(members));
        options.cluster_id = Some(identity.cluster_id);
        return Ok(options);
    }
    let (mut client, status) = ask(&contact, options.client_port_offset)?;
    let own = own_address(&options.member, &contact)?;
    let others = status.reply.members;
    let begun = begun(&dir)?;
    let there = others.iter().find(|it| begun.is_none() && it.raft_address == own.to_string());
    let id = match begun.or(there.map(|member| member.id)) {
        Some(id) => id,
        None => others.iter().map(|member| member.id).max().unwrap_or(0) + 1,
    };
    let listed = others.iter().filter(|member| member.id != id);
    let mut members: Vec<String> =
        listed.map(|member| format!("{}={}", member.id, member.raft_address)).collect();
    members.push(format!("{id}={own}"));
    let members: Members = members.join(",").parse().map_err(JoinError)?;
    (options.member.node_id, options.member.cluster) = (id, Some(members));
    options.cluster_id = Some(status.header.cluster_id);
    let settings = Settings::try_from(options.clone()).map_err(|error| error.to_string())?;
    let role = match (options.replace, options.learner) {
        (Some(old), _) => NewMember::ReplacementOf(old),
        (None, true) => NewMember::Learner,
        (None, false) => NewMember::Voter,
    };
    let (raft_address, client_address) = (own.to_string(), settings.client_address.to_string());
    let add = MemberCommand::Add { id, raft_address, client_address, role };
    if there.is_some() {
        // The cluster accepts this only for a member that has never started.
        client.change_members(add).map_err(|error| match error {
            kv_client::Error::Server(kv_proto::Error::InvalidOptions { .. }) => JoinError(format!(
                "node {id} of this cluster is at {own}: if it has lost its data directory, start \
                 it with --rejoin; if it is gone for good, remove it with 'kv-cli member remove \
                 {id}' first, or give this node another --bind"
            )),
            error => error.into(),
        })?;
        begin(&dir, id)?;
        return Ok(options);
    }
    begin(&dir, id)?;
    match client.change_members(add) {
        Ok(_) => info!("this node joins the cluster as node {id}"),
        // An interrupted attempt may have got this far. If the id belongs to another node, this one
        // is refused by all others.
        Err(_) if is_recorded(&mut client, id, &own) => {}
        Err(error) => {
            fs::remove_file(dir.join(JOINED_FILE))?;
            return Err(error.into());
        }
    }
    Ok(options)
}

/// Asks a member for the others. It is given by its Raft address, beside which it serves clients;
/// or by its client address, if that is elsewhere.
fn ask(contact: &Address, offset: u16) -> Result<(Client, Answer<StatusReply>), JoinError> {
    let beside = contact.with_offset(offset);
    let mut failure = JoinError("there is no port to ask".to_owned());
    for address in beside.iter().chain([contact]) {
        let address = address.to_string();
        let options = kv_client::Options { timeout: TIMEOUT };
        let client = Client::new([address.clone()], options)?;
        match client.status(&address) {
            Ok(status) => return Ok((client, status)),
            // The first address is the one that should have answered.
            Err(error) if address != contact.to_string() => failure = error.into(),
            Err(_) => {}
        }
    }
    Err(failure)
}

fn is_recorded(client: &mut Client, id: u64, own: &Address) -> bool {
    let addresses: Vec<String> = client.endpoints().all().to_vec();
    addresses.iter().any(|address| {
        let status = client.status(address).map(|answer| answer.reply.members).unwrap_or_default();
        status.iter().any(|member| member.id == id && member.raft_address == own.to_string())
    })
}

/// Returns the address at which the other nodes reach this one.
fn own_address(options: &MemberOptions, contact: &Address) -> Result<Address, JoinError> {
    if let Some(address) = options.advertise.as_ref().or(options.bind.as_ref()) {
        return Ok(address.clone());
    }
    // The local address that reaches a member is one at which the members reach this node.
    let contact = contact.to_string().to_socket_addrs()?.next();
    let contact = contact.ok_or("the address of --join has no IP address")?;
    let mut own = TcpStream::connect_timeout(&contact, TIMEOUT)?.local_addr()?;
    own.set_port(DEFAULT_PORT);
    Ok(own.into())
}

/// Returns the identity of the log in the data directory, if there is one.
fn identity(dir: &Path) -> Result<Option<raft_storage::LogIdentity>, JoinError> {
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
