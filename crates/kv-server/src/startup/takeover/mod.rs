//! A node that starts on the data directory of a stopped etcd takes its place.
//!
//! 1. Each node reads etcd's files, and [offers](Offer) a summary to the other members.
//! 2. When all have responded, the one that has applied the most [converts](convert) its database,
//!    and starts. It is a founder, with etcd's member ids and cluster id.
//! 3. The others keep offering until they find a member that runs. Then they start without data, as
//!    if they had joined: they vote, but cannot campaign before they have received the state. So
//!    the cluster has no leader with an empty store, and commits nothing without a real majority.
//!
//! The offers never change, so there is only one founder. Once a node has a log it offers no more,
//! so there is no second takeover while any member has one. A node that has lost its own files, but
//! still has etcd's, goes through step 3 and [rejoins](super::rejoin).
//!
//! etcd's files are only read. `layout` recognises them, `offer` has the protocol, and `choice` the
//! decision. What this does not do: it does not replay etcd's log, or run beside a live etcd.

mod choice;
pub(super) mod layout;
mod offer;

use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use etcd_file::{Member, WalSummary};
use log::info;
use raft_core::NodeId;
use raft_net_tcp::Roster;
use raft_node::life_cycle::Markers;

use self::offer::{Offer, Offering, Response, TIMEOUT};
use super::waiting::Waiting;
use crate::config::{Members, Settings};
use crate::offline::etcd::{Database, convert, is_unfinished, raft_address};

/// The pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns true if a node without a log starts from etcd's files.
pub(super) fn is_due(settings: &Settings) -> bool {
    let dir = &settings.data_dir;
    // A node that has lost only its log must not fall back to etcd's data.
    let has_own_state = settings.state_file().exists() && !is_unfinished(dir);
    settings.etcd.etcd_layout && layout::has_etcd_data(dir) && !has_own_state
}

/// Makes the node a member of the cluster that has taken over. The founder has a log by then. Waits
/// for the other members without a time limit.
pub(super) fn run(settings: &mut Settings, waiting: &mut Waiting<'_>) -> Result<(), String> {
    let shown = settings.data_dir.display();
    let (id, cluster_id, members) = take_over(settings, waiting)
        .map_err(|why| format!("cannot take over etcd's data in {shown}: {why}"))?;
    // As for etcd, the recorded address counts, and not the flags of a first start.
    let parse = |(id, address): (u64, String)| address.parse().map(|address| (id, address));
    let members = members.into_iter().map(parse).collect::<Result<Members, _>>();
    settings.place(id, members.map_err(|why| format!("{why}"))?.with_cluster_id(cluster_id));
    Ok(())
}

/// The id of this node, that of its cluster, and the Raft addresses of the members.
type Place = (u64, u64, Vec<(u64, String)>);

fn take_over(settings: &Settings, waiting: &mut Waiting<'_>) -> Result<Place, String> {
    let (dir, is_alone) = (&settings.data_dir, settings.etcd.force_new_cluster);
    // Its lock keeps etcd from starting meanwhile.
    let mut database = Database::open(dir)?;
    let (wal, applied_index) = (database.wal()?, database.applied_index);
    let offer = Offer { wal, applied_index, revision: database.revision()? };
    let mut members = database.members()?;
    let Some(own) = members.iter().find(|member| member.id == wal.member_id).cloned() else {
        return Err("it belongs to a member that was removed, or has never received the data: \
                    empty the directory, and add the member again"
            .into());
    };
    if is_alone {
        let name = if own.name.is_empty() { "default".into() } else { own.name.clone() };
        members = vec![Member { is_learner: false, name, ..own.clone() }];
    }
    info!(
        "taking over from etcd: member {:x} of cluster {:x}, at index {applied_index} and \
         revision {}",
        own.id, wal.cluster_id, offer.revision
    );
    let bind = settings.raft_bind;
    let cannot_listen = |why| format!("cannot listen on {bind}: {why}");
    let listener = TcpListener::bind(bind).map_err(cannot_listen)?;
    let caller = if is_alone { None } else { await_caller(settings, &listener, wal) };
    let offering = Offering::start(listener, offer, settings.tls.peers.clone());
    let _offering = offering.map_err(cannot_listen)?;
    let running = match caller {
        Some(roster) => Some(roster),
        None => await_members(settings, &members, offer, waiting).inspect_err(|_| {
            // The others need this offer to come to the same conclusion.
            thread::sleep(if members.len() > 1 { TIMEOUT } else { Duration::ZERO });
        })?,
    };
    let failed = |why| format!("cannot write to the directory: {why}");
    layout::Record::write(dir, applied_index).map_err(failed)?;
    let Some(roster) = running else {
        info!("converting etcd's database, which is the most recent one");
        let voters = convert(&mut database, dir, wal, &members)?;
        return Ok((own.id, wal.cluster_id, voters));
    };
    info!(
        "the member at {} has taken over: this node gets its data from the cluster",
        roster.address
    );
    Markers::new(dir).set_joined(Some(own.id)).map_err(failed)?;
    let others = roster.peers.iter().filter(|peer| peer.id.get() != own.id);
    let others = others.filter_map(|peer| Some((peer.id.get(), peer.addresses.first()?.clone())));
    let known = [(roster.node_id.get(), roster.address.clone()), (own.id, raft_address(&own)?)];
    Ok((own.id, wal.cluster_id, others.chain(known).collect()))
}

/// Listens briefly for a member that has taken over, because such members keep calling one that is
/// gone. It may have joined later, so that etcd's database does not know it.
fn await_caller(settings: &Settings, listener: &TcpListener, wal: WalSummary) -> Option<Roster> {
    let (own, security) = (NodeId::new(wal.member_id), settings.tls.security());
    let listening = 3 * raft_node::network_timing(settings.timing.heartbeat_interval).backoff_max;
    let caller = raft_net_tcp::await_caller(listener, own, &security, listening).ok()??;
    let roster = raft_net_tcp::inquire(&caller, &security, TIMEOUT).ok()?;
    (roster.cluster_id == wal.cluster_id).then_some(roster)
}

/// What a member responds.
enum Found {
    Offer(Offer),
    /// It has taken over.
    Running(Roster),
    /// The reason to keep waiting.
    Nothing(String),
}

/// Returns the roster of a member that has taken over, or `None` if this node must be the first.
fn await_members(
    settings: &Settings,
    members: &[Member],
    own: Offer,
    waiting: &mut Waiting<'_>,
) -> Result<Option<Roster>, String> {
    let has_run = |member: &&Member| !member.name.is_empty();
    let others: Vec<_> =
        members.iter().filter(has_run).filter(|it| it.id != own.wal.member_id).collect();
    loop {
        // Concurrently, so that hosts which are down cost one timeout together.
        let found: Vec<_> = thread::scope(|scope| {
            let start = |member| scope.spawn(move || examine(settings, member, own));
            let threads: Vec<_> = others.iter().copied().map(start).collect();
            threads
                .into_iter()
                .map(|it| it.join().unwrap_or_else(|_| Err("a thread has panicked".into())))
                .collect()
        });
        let is_member = members.iter().filter(has_run).count() > others.len();
        let (mut offers, mut obstacles) = (Vec::from_iter(is_member.then_some(own)), Vec::new());
        for found in found {
            match found? {
                Found::Offer(offer) => offers.push(offer),
                Found::Running(roster) => return Ok(Some(roster)),
                Found::Nothing(why) => obstacles.push(why),
            }
        }
        if obstacles.is_empty() {
            let chosen = choice::choose(members, &offers)?;
            if chosen.id == own.wal.member_id {
                return Ok(None);
            }
            obstacles.push(format!("{} is converting its database", chosen.name.escape_debug()));
        }
        let why = format!(
            "the takeover waits for all members: {}. If one no longer exists, restore a snapshot \
             with etcdutl 3.6 or later, and start on that",
            obstacles.join("; ")
        );
        waiting.because(&why, Some(settings));
        thread::sleep(PAUSE);
    }
}

/// Fails if waiting for this member cannot help.
fn examine(settings: &Settings, member: &Member, own: Offer) -> Result<Found, String> {
    let (address, cluster_id) = (raft_address(member)?, own.wal.cluster_id);
    let who = format!("{} at {address}", member.name.escape_debug());
    let silence = match offer::ask(&address, settings.tls.peers.as_ref()) {
        Ok(Response::Etcd) => {
            return Err(format!(
                "{who} still runs etcd, and the two cannot be in one cluster: stop etcd on all \
                 members first. Nothing was changed"
            ));
        }
        Ok(Response::Offer(offer)) if offer.wal.cluster_id != cluster_id => {
            return Err(format!(
                "{who} has the data of cluster {:x}, and this member that of {cluster_id:x}: \
                 give all members the directories of one cluster, or restore one snapshot with the \
                 same flags",
                offer.wal.cluster_id
            ));
        }
        Ok(Response::Offer(offer)) if offer.wal.member_id != member.id => {
            let id = offer.wal.member_id;
            return Ok(Found::Nothing(format!("{who} has the directory of member {id:x}")));
        }
        Ok(Response::Offer(offer)) => return Ok(Found::Offer(offer)),
        Err(why) => why,
    };
    Ok(match raft_net_tcp::inquire(&address, &settings.tls.security(), TIMEOUT) {
        Ok(roster) if roster.cluster_id != cluster_id => Found::Nothing(format!(
            "{who} runs another cluster: it has lost etcd's data, or was recovered since"
        )),
        Ok(roster) if roster.peers.iter().all(|it| it.id.get() != own.wal.member_id) => {
            Found::Nothing(format!(
                "{who} does not list this member; to add it again, empty its data directory"
            ))
        }
        Ok(roster) => Found::Running(roster),
        Err(_) => Found::Nothing(format!("{who} does not respond: {silence}")),
    })
}
