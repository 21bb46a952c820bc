//! `--join`: a machine with an empty data directory becomes a member of a running cluster.
//!
//! The node asks any member who the others are, chooses the next free id, and has the cluster
//! [record](kv_proto::MemberRecords) it. Then it starts without data, as no member; the leader
//! makes it a learner, and gives it a vote when it has caught up.
//!
//! A node whose address was announced, as `etcdctl member add` does, takes the announced id. A node
//! with the address or the host name of a member is that member, and has lost its data directory.
//!
//! The file `joined` in its data directory is written first. It says that the node was not there
//! when the cluster began, and which id it asked for, so that an interrupted attempt goes on.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use addresses::Address;
use kv_client::ConnectionError;
use kv_proto::{MemberCommand, MemberRecord, NewMember, Outcome, Wanted};
use log::{info, warn};

use super::arrival::{ArrivalError, list, returning};
use super::contact::View;
use super::rejoin;
use crate::clients::REQUIRES_TLS;
use crate::cluster::own_address::{is_anywhere, local_ip};
use crate::config::{JOINED_FILE, NodeOptions, Settings};

/// The Raft port of a node without `--bind`.
const DEFAULT_PORT: u16 = 8080;

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a node waits before it logs why, and between two such lines.
const QUIET_TIME: Duration = Duration::from_secs(1);
const REMINDER_PAUSE: Duration = Duration::from_secs(30);

/// Ids are never used again. A host whose id was removed takes the one that is this much higher, so
/// that it cannot take the id of another host.
const HOST_GENERATION: usize = 1000;

/// Why an attempt to join has failed.
enum Failure {
    /// The next attempt may succeed.
    Temporary(String),
    Final(ArrivalError),
}

impl<E: Into<ArrivalError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Final(error.into())
    }
}

/// Joins the cluster of `--join`, and returns the flags of a node that is a member. Waits until one
/// of the addresses responds and the cluster has a leader.
pub(super) fn join(options: &NodeOptions) -> Result<NodeOptions, ArrivalError> {
    let mut remind_at = Instant::now() + QUIET_TIME;
    loop {
        let mut obstacles = Vec::new();
        for contact in &options.join {
            match attempt(options, contact) {
                Ok(options) => return Ok(options),
                Err(Failure::Temporary(why)) => obstacles.push(format!("{contact}: {why}")),
                Err(Failure::Final(why)) => {
                    return Err(format!("this node cannot join the cluster: {why}").into());
                }
            }
        }
        if Instant::now() >= remind_at {
            warn!("waiting to join the cluster: {}", obstacles.join("; "));
            remind_at = Instant::now() + REMINDER_PAUSE;
        }
        thread::sleep(PAUSE);
    }
}

fn attempt(options: &NodeOptions, contact: &Address) -> Result<NodeOptions, Failure> {
    let security = options.tls.load()?.security();
    let view = View::of(contact, options.client_port_offset, &security);
    let view = view.map_err(|why| Failure::Temporary(explain(&why, security.dials_tls())))?;
    let own = own_address(options, contact)?;
    let at_address = view.members.iter().find(|it| it.raft_address == own.to_string());
    let id = at_address.map_or_else(|| choose_id(options, &view), |member| member.id);
    let as_member = as_member(options, id, &own, &view)?;
    let is_member = view.members.iter().any(|member| member.id == id);
    if !is_member && options.rejoin {
        let why = format!("cannot rejoin, because no member has the address {own}");
        return Err(format!("{why}: correct --bind, or use --replace").into());
    }
    if !is_member || view.records.get(&id).is_some_and(MemberRecord::is_announced) {
        return add(view, contact, &own, as_member);
    }
    let dir = &options.member.data_dir;
    let settings = Settings::try_from(as_member.clone()).map_err(|error| error.to_string())?;
    let mut arrival = rejoin::arrival(&settings);
    // If only the response to an earlier attempt was lost, the node need not wait for all members.
    let is_interrupted = marked(dir)? == Some(id) && !options.rejoin;
    if is_interrupted
        && !has_lost_log(dir)
        && !arrival.was_member(|| TcpListener::bind(settings.raft_bind))?
    {
        return Ok(as_member);
    }
    check_ports(&settings)?;
    arrival.contacts.insert(contact.to_string());
    let rejoins = returning(as_member, arrival)?;
    if view.has_changed() {
        mark(dir, id)?;
    }
    Ok(rejoins)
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

/// Returns true if the directory is known to replace a lost one.
fn has_lost_log(dir: &Path) -> bool {
    raft_node::Rejoin::is_unfinished(dir)
        || raft_node::Superseded::find(dir).is_ok_and(|found| found.is_some())
}

/// Returns the id of a node that is at no member's address.
fn choose_id(options: &NodeOptions, view: &View) -> u64 {
    let named = options.member.node_id;
    let is_removed = |id: &u64| view.records.get(id).is_some_and(|it| it.wanted == Wanted::Removed);
    let mut of_host = (named.id..=u64::MAX).step_by(HOST_GENERATION);
    if named.is_of_host
        && let Some(id) = of_host.find(|id| !is_removed(id))
    {
        return id;
    }
    let used = view.members.iter().map(|member| member.id).chain(view.records.keys().copied());
    used.max().unwrap_or(0).saturating_add(1)
}

/// Returns the flags of node `id` at the address `own`.
fn as_member(
    options: &NodeOptions,
    id: u64,
    own: &Address,
    view: &View,
) -> Result<NodeOptions, String> {
    let others = view.members.iter().filter(|member| member.id != id);
    let others = others.map(|member| (member.id, member.raft_address.clone()));
    let mut options = options.clone();
    options.member.cluster = Some(list(others.chain([(id, own.to_string())]))?);
    (options.member.node_id, options.cluster_id) = (id.into(), Some(view.cluster_id));
    Ok(options)
}

/// Has the cluster record the new member that has these flags.
fn add(
    mut view: View,
    contact: &Address,
    own: &Address,
    options: NodeOptions,
) -> Result<NodeOptions, Failure> {
    let settings = Settings::try_from(options.clone()).map_err(|error| error.to_string())?;
    let id = settings.node_id;
    check_ports(&settings)?;
    mark(&settings.data_dir, id)?;
    let role = match (options.replace, options.learner) {
        (Some(old), _) => NewMember::ReplacementOf(old),
        (None, true) => NewMember::Learner,
        (None, false) => NewMember::Voter,
    };
    let (raft_address, client_address) = (own.to_string(), settings.client_address.to_string());
    let was_used = view.is_used(id);
    let error = match view.change(MemberCommand::Add { id, raft_address, client_address, role }) {
        Ok(()) => {
            info!("joining the cluster as node {id}");
            return Ok(options);
        }
        Err(ConnectionError::Refused(error)) if error.outcome() == Outcome::NotApplied => error,
        // The next attempt finds out, with the help of the file.
        Err(unknown) => return Err(Failure::Temporary(unknown.to_string())),
    };
    fs::remove_file(settings.data_dir.join(JOINED_FILE))?;
    // Nodes that join at the same moment ask for the same id.
    let is_taken = || {
        View::of(contact, options.client_port_offset, &settings.tls.security())
            .map_or(true, |it| it.is_used(id))
    };
    if error.is_temporary() || !was_used && is_taken() {
        return Err(Failure::Temporary(error.to_string()));
    }
    Err(error.to_string().into())
}

/// A member that is recorded and cannot start would have to be removed by hand.
fn check_ports(settings: &Settings) -> Result<(), String> {
    let mut all =
        settings.client_ports().chain([&settings.raft_bind]).chain(&settings.metrics_bind);
    all.try_for_each(|address| {
        TcpListener::bind(address)
            .map(drop)
            .map_err(|error| format!("cannot listen on {address}: {error}; choose another --bind"))
    })
}

/// Returns the address at which the other nodes reach this one.
fn own_address(options: &NodeOptions, contact: &Address) -> Result<Address, Failure> {
    let given = options.member.advertise.as_ref().or(options.member.bind.as_ref());
    if let Some(address) = given.filter(|address| !is_anywhere(address)) {
        return Ok(address.clone());
    }
    let ip = local_ip([contact.to_string()]);
    let ip = ip.ok_or_else(|| Failure::Temporary("no route to host".to_owned()))?;
    Ok(SocketAddr::new(ip, given.map_or(DEFAULT_PORT, Address::port)).into())
}

/// Returns the id that an interrupted attempt has asked for.
fn marked(dir: &Path) -> io::Result<Option<u64>> {
    match fs::read_to_string(dir.join(JOINED_FILE)) {
        Ok(id) => Ok(id.trim().parse().ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Notes that node `id` learns of the members from the log.
pub(super) fn mark(dir: &Path, id: u64) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut file = File::create(dir.join(JOINED_FILE))?;
    writeln!(file, "{id}")?;
    file.sync_all()?;
    durable_fs::sync_name(dir.join(JOINED_FILE))?;
    durable_fs::sync_name(dir)
}
