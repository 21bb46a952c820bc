//! A node that starts on the data directory of a stopped etcd takes its place.
//!
//! 1. Each node reads etcd's files, and [offers](Offer) a summary to the other members.
//! 2. The one that has applied the most claims the conversion, and asks again. If no other one
//!    claims it, it [converts](Conversion) its database, and starts. It bootstraps the cluster,
//!    with etcd's member ids and cluster id, and the highest term and index of all offers.
//! 3. The others keep offering until they find a member that runs. Then they start without data, as
//!    if they had joined: they vote, but cannot campaign before they have received the state. So
//!    the cluster has no leader with an empty store, and commits nothing without a real majority.
//!
//! Once a node has a log it offers no more, so there is no second takeover while any member has
//! one. A node that has lost its own files, but still has etcd's, goes through step 3 and
//! [rejoins](super::rejoin).
//!
//! The cluster keeps its id, so its term, its index and the revision of its users must not fall.
//! The most recent database need not belong to the member with the highest term, which is why step
//! 2 uses all offers. The other members learn the term and the index through Raft.
//!
//! The converted state itself has term 1. A state with a higher term therefore shows that a
//! majority has committed an entry, and that etcd's files are outdated.
//!
//! `layout` and `marker` look after etcd's files, `offer` has the protocol, and `choice` the
//! decision. `preflight` looks for obstacles while etcd still runs, and `left_behind` for data that
//! is not converted.
//!
//! What this does not do: it does not replay etcd's writes, or take over from a live etcd.

mod choice;
pub(crate) mod layout;
mod left_behind;
mod marker;
mod offer;
pub(super) mod preflight;

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use addresses::Address;
use etcd_file::{HighWater, Member};
use kv_data_dir::Unfinished;
use kv_node::members::Members;
use log::info;
use raft_core::NodeId;
use raft_driver::lifecycle::Markers;
use raft_lifecycle::Marks;
use raft_net_tcp::{Reception, Roster};
use raft_storage::Tree;

use self::choice::{Found, Step};
pub(super) use self::left_behind::check_api_v2;
use self::offer::{Offer, Response, TIMEOUT};
use super::waiting::Waiting;
use crate::config::{Settings, state_file};
use crate::new_cluster::OfflineError;
use crate::new_cluster::etcd::{Conversion, Database, addresses};
use crate::output::service_manager;

/// The pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(200);

/// What `etcdutl snapshot restore` records without `--initial-advertise-peer-urls`.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TakeoverOutcome {
    /// The node is new to the cluster, and may start.
    Ready,
    /// The node may have lost a log since the takeover, and must ask the members whether it has.
    MayHaveBeenMember,
}

/// Returns true if a node without a log starts from etcd's files.
pub(super) fn is_due(settings: &Settings) -> bool {
    settings.etcd.etcd_layout && is_convertible(&settings.data_dir)
}

pub(super) fn is_convertible(dir: &Path) -> bool {
    // A node that has lost only its log must not fall back to etcd's data.
    let has_own_state =
        state_file(dir).exists() && kv_data_dir::unfinished(dir) != Some(Unfinished::Conversion);
    layout::has_etcd_data(dir) && !has_own_state
}

/// Makes the node a member of the cluster that has taken over. Waits for the other members without
/// a time limit.
pub(super) fn run(
    settings: &mut Settings,
    waiting: &mut Waiting<'_>,
) -> Result<TakeoverOutcome, String> {
    take_over(settings, waiting).map_err(|why| {
        format!("cannot take over etcd's data in {}: {why}", settings.data_dir.display())
    })
}

fn take_over(
    settings: &mut Settings,
    waiting: &mut Waiting<'_>,
) -> Result<TakeoverOutcome, String> {
    let dir = &Tree::new(&settings.data_dir);

    // The lock of the database keeps etcd from starting meanwhile.
    let mut database = Database::open(dir.path())?.with_wal_dir(settings.etcd_wal_dir.as_deref());
    let wal = database.wal()?;
    check_api_v2(settings)?;
    let applied_index = database.applied_index;
    let revision = database.revision()?;

    let mut members = database.members(wal)?;
    if wal.is_restored {
        replace_default_url(&mut members, settings);
    }

    let Some(own) = members.iter().find(|member| member.id == wal.member_id).cloned() else {
        return Err("it belongs to a member that was removed, or has never received the data. \
                    Nothing was changed. When the other members serve, move the directory aside, \
                    and add this member again"
            .into());
    };
    if settings.etcd.force_new_cluster {
        let name = if own.name.is_empty() { "default".into() } else { own.name.clone() };
        members = vec![Member { is_learner: false, name, ..own.clone() }];
    }

    // The conversion reads the keys once. Another pass is needed only to compare snapshots.
    let is_compared = wal.is_restored && members.len() > 1;
    let fingerprint = if is_compared { database.fingerprint()? } else { 0 };
    let offer = Offer { wal, applied_index, revision, fingerprint, claims: false };

    info!(
        "taking over from etcd: member {:x} of cluster {:x}, at index {applied_index} and \
         revision {revision}",
        own.id, wal.cluster_id
    );

    let own_address = own_address(&own, settings)?;
    let mut negotiation = Negotiation::open(settings, members, offer, &own_address)?;
    let running = negotiation.run(settings, &database, waiting)?;

    let (members, outcome) = if let Some(roster) = running {
        claim_directory(dir, &database).map_err(|why| why.to_string())?;
        let at = &roster.address;
        info!("the member at {at} has taken over: this node gets its data from the cluster");
        let outcome = mark_as_joined(dir, &offer, &roster).map_err(|why| why.to_string())?;
        (members_of(&roster, own.id, own_address)?, outcome)
    } else {
        info!("converting etcd's database, which is the most recent one");
        service_manager::report("converting etcd's database");
        let timeline = choice::timeline(&offer, raft_driver::lifecycle::seed(NodeId::new(own.id)));
        let conversion = Conversion {
            wal,
            high_water: negotiation.high_water,
            timeline,
            members: &negotiation.members,
            settings: &settings.announcement.settings,
        };
        let members = convert(&conversion, &mut database, dir).map_err(|why| why.to_string())?;
        (members, TakeoverOutcome::Ready)
    };

    // As for etcd, the recorded URLs count, and not the flags of a first start.
    settings.place(own.id, members.with_cluster_id(wal.cluster_id));
    Ok(outcome)
}

/// Gives a member that was restored without flags the node's own peer URLs. `member add` would
/// otherwise send new members to `localhost`.
fn replace_default_url(members: &mut [Member], settings: &Settings) {
    if let [member] = members
        && member.peer_urls == [DEFAULT_PEER_URL]
        && let Some(profile) = &settings.announcement.profile
    {
        member.peer_urls.clone_from(&profile.peer_urls);
    }
}

/// Records that this node gets its state from the running cluster that `roster` describes.
fn mark_as_joined(dir: &Tree, own: &Offer, roster: &Roster) -> io::Result<TakeoverOutcome> {
    let markers = Markers::on(dir);
    markers.set_joined(Some(own.wal.member_id))?;
    if !own.wal.is_restored {
        return Ok(TakeoverOutcome::MayHaveBeenMember);
    }

    // Members from before the restore may still call, with the same ids.
    let mut marks = Marks::default();
    marks.timeline = roster.timeline;
    marks.lineage = roster.lineage.clone();
    markers.store(&marks)?;
    Ok(TakeoverOutcome::Ready)
}

/// Creates the node's files from `database`. A database that is rejected leaves `dir` unchanged.
pub(super) fn convert(
    conversion: &Conversion<'_>,
    database: &mut Database,
    dir: &Tree,
) -> Result<Members, OfflineError> {
    Conversion::clean_up(dir)?;
    let (stage, members) = conversion.stage(database, dir)?;

    marker::renew(dir, database.applied_index).map_err(OfflineError::Disk)?;
    stage.publish()?;
    Ok(members)
}

/// Prepares `dir` for the files of a node that gets its state from another member.
pub(super) fn claim_directory(dir: &Tree, database: &Database) -> Result<(), OfflineError> {
    Conversion::clean_up(dir)?;
    marker::renew(dir, database.applied_index).map_err(OfflineError::Disk)
}

/// Returns the first peer URL of a member as an address.
fn first_address(member: &Member) -> Result<Address, String> {
    addresses(&member.peer_urls).next().ok_or_else(|| {
        format!("the peer URLs of member {:x} are not supported: {:?}", member.id, member.peer_urls)
    })
}

/// Chooses one of this member's peer URLs. etcd listens at all of them, but a node only at one.
fn own_address(own: &Member, settings: &Settings) -> Result<Address, String> {
    let is_bound = |address: &Address| {
        let resolved = addresses::resolve(&address.to_string(), TIMEOUT);
        resolved.is_ok_and(|resolved| resolved.contains(&settings.raft_bind))
    };

    let advertised = addresses(&own.peer_urls).find(|it| *it == settings.own_address());
    advertised
        .or_else(|| addresses(&own.peer_urls).find(is_bound))
        .map_or_else(|| first_address(own), Ok)
}

/// Returns the members of the running cluster, with this node at `address`.
fn members_of(roster: &Roster, own: u64, address: Address) -> Result<Members, String> {
    let peers = roster.peers.iter().filter(|peer| peer.id.get() != own);
    let peers = peers.filter_map(|peer| Some((peer.id, peer.addresses.first()?)));
    let others = peers.chain([(roster.node_id, &roster.address)]).map(|(id, address)| {
        address.parse().map(|address| (id.get(), address)).map_err(|why| format!("{why}"))
    });
    others.chain([Ok((own, address))]).collect()
}

/// The exchange of offers. This node responds to the other members until the value is dropped.
struct Negotiation {
    reception: Reception,
    own: Offer,
    /// That of all offers so far.
    high_water: HighWater,
    /// etcd's members, each with the address at which it has last responded.
    members: Vec<(Member, Address)>,
}

impl Negotiation {
    fn open(
        settings: &Settings,
        members: Vec<Member>,
        own: Offer,
        own_address: &Address,
    ) -> Result<Self, String> {
        let with_address = |member: Member| {
            let is_own = member.id == own.wal.member_id;
            let address = if is_own { own_address.clone() } else { first_address(&member)? };
            Ok((member, address))
        };
        let members = members.into_iter().map(with_address).collect::<Result<_, String>>()?;

        // Empty nodes learn from this response that there is data, and do not bootstrap a cluster.
        let response = raft_lifecycle::Response::Starting;
        let security = settings.tls.security();
        let reception = TcpListener::bind(settings.raft_bind)
            .and_then(|listener| Reception::start(&listener, security, response))
            .map_err(|why| format!("cannot listen on {}: {why}", settings.raft_bind))?;
        reception.respond_to_http_with(own.encode());

        Ok(Self { reception, own, high_water: own.wal.high_water, members })
    }

    /// Returns the roster of a member that has taken over, or `None` if this node is the first.
    fn run(
        &mut self,
        settings: &Settings,
        database: &Database,
        waiting: &mut Waiting<'_>,
    ) -> Result<Option<Roster>, String> {
        // A restore never gives way to the old cluster, so its only member needs no offers.
        let is_restored_alone = self.own.wal.is_restored && self.members.len() == 1;
        if settings.etcd.force_new_cluster || is_restored_alone {
            let members = [self.members[0].0.clone()];
            return choice::decide(&members, &self.own, &[], &[]).map(|_| None);
        }

        // Running members redial a missing one with pauses, so listen for several such pauses.
        let redial =
            raft_driver::lifecycle::network_timing(settings.timing.heartbeat_interval).backoff_max;
        let listened_at = Instant::now() + 3 * redial;

        loop {
            if !database.is_in_place() {
                return Err("member/ was removed or replaced meanwhile: start again".into());
            }

            let has_listened = Instant::now() >= listened_at;
            let step = self.ask_and_decide(settings).inspect_err(|_| {
                // The others need this offer to come to the same conclusion.
                thread::sleep(if self.members.len() > 1 { TIMEOUT } else { Duration::ZERO });
            })?;
            match &step {
                Step::Join(roster) => return Ok(Some(roster.clone())),
                // Of two members that claim at the same time, at least one has seen the other.
                Step::Convert if self.own.claims && has_listened => return Ok(None),
                Step::Convert => {}
                Step::Wait(why) => waiting.because(why, Some(settings)),
            }

            self.own.claims = step == Step::Convert;
            self.reception.respond_to_http_with(self.own.encode());
            thread::sleep(PAUSE);
        }
    }

    /// Returns the rosters of the running nodes that have dialed this member since the last round.
    fn ask_callers(&self, settings: &Settings) -> Vec<Roster> {
        let own = NodeId::new(self.own.wal.member_id);
        let addresses = self
            .reception
            .take_callers()
            .into_iter()
            .filter(|caller| caller.has_entries && caller.to == Some(own))
            .map(|caller| caller.address)
            .filter(|address| !address.is_empty())
            .collect();

        raft_net_tcp::inquire_all(addresses, &settings.tls.security(), TIMEOUT)
            .into_iter()
            .filter_map(|(_, response)| match response {
                Ok(raft_lifecycle::Response::Running(roster)) => Some(roster),
                _ => None,
            })
            .collect()
    }

    /// Runs one round of the exchange.
    fn ask_and_decide(&mut self, settings: &Settings) -> Result<Step, String> {
        let callers = self.ask_callers(settings);

        let own_id = self.own.wal.member_id;
        let members: Vec<_> = self.members.iter().map(|(member, _)| member.clone()).collect();
        let others = self.members.iter_mut().filter(|(member, _)| member.id != own_id);

        // The members are asked concurrently, so that all hosts that are down cost one timeout.
        let found: Result<Vec<_>, _> = thread::scope(|scope| {
            let mut threads = Vec::new();
            for (member, address) in others {
                threads.push(scope.spawn(move || {
                    let found = find(settings, member, address);
                    (&*member, address.to_string(), found)
                }));
            }
            threads.into_iter().map(thread::ScopedJoinHandle::join).collect()
        });
        let found = found.map_err(|_| "a thread has panicked")?;

        for (.., found) in &found {
            if let Found::Offer(offer) = found {
                self.high_water.raise_to(offer.wal.high_water);
            }
        }
        choice::decide(&members, &self.own, &found, &callers)
    }
}

/// Tries each peer URL of a member, and sets `address` to the one that responds.
fn find(settings: &Settings, member: &Member, address: &mut Address) -> Found {
    let mut found = examine(settings, &address.to_string());
    for other in addresses(&member.peer_urls) {
        if other != *address && matches!(found, Found::Nothing(_)) {
            match examine(settings, &other.to_string()) {
                Found::Nothing(_) => {}
                response => {
                    found = response;
                    *address = other;
                }
            }
        }
    }
    found
}

/// Finds out what runs at `address`: etcd, a node that makes an offer, or any other node.
fn examine(settings: &Settings, address: &str) -> Found {
    let silence = match offer::ask(address, settings.tls.peers.as_ref()) {
        Ok(Response::Etcd) => return Found::Etcd,
        Ok(Response::Offer(offer)) => return Found::Offer(offer),
        Err(why) => why,
    };

    let mut responses =
        raft_net_tcp::inquire_all([address.to_owned()].into(), &settings.tls.security(), TIMEOUT);
    match responses.pop().map(|(_, response)| response) {
        Some(Ok(raft_lifecycle::Response::Running(roster))) => Found::Running(roster),
        Some(Ok(raft_lifecycle::Response::Starting)) => Found::Starting,
        Some(Ok(_)) => Found::Nothing("has no data".into()),
        _ => Found::Nothing(format!("does not respond: {silence}")),
    }
}
