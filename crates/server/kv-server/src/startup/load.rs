//! [`load`]: opens the log and the store of a data directory, and builds the replica from both.
//!
//! Damage is repaired on the way, as far as the node can do that alone. A state that only another
//! member can replace is reported as [`StartError::StateLost`].

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kv_data_dir::Unfinished;
use kv_data_dir::names::RECOVERING_PARTIAL;
use kv_node::members::Members;
use kv_node::replica::{ClusterCommands, KvApplication, MemberAddresses, Replica};
use kv_node::snapshots::boot;
use kv_store::damaged::{self, Rebuilt};
use kv_store::snapshot::remove_partial;
use kv_store::{Store, StoreError, old_data};
use log::{debug, info, warn};
use raft_core::{Boot, Config, Index, NodeId, Raft, Time};
use raft_driver::lifecycle::{Markers, seed};
use raft_driver::{Clock, ReservedThread};
use raft_storage::{FileDisk, Log, LogIdentity, Recovered, Tree};

use super::damaged_log;
use super::start_error::StartError;
use super::takeover::layout;
use crate::cluster::given_urls::GivenUrls;
use crate::cluster::own_address::OwnAddress;
use crate::config::{Settings, is_anywhere};
use crate::incomplete;
use crate::new_cluster::etcd::Conversion;
use crate::timeline::begin_timeline;

/// How long writes may pause before the log records that the last ones are committed. An idle
/// Kubernetes cluster writes more often than this, and so pays for no further sync.
const COMMIT_RECORD_DELAY: Duration = Duration::from_secs(2);

/// How much of the log a start checks. After a crash, the state rarely lacks more.
const RECENT_LOG_BYTES: u64 = 64 << 20;

/// A node in memory that does not run yet.
pub(crate) struct LoadedNode {
    pub(crate) cluster_id: u64,
    /// Where this node is, for the cluster's records.
    pub(crate) own_address: OwnAddress,
    pub(crate) clock: Clock,
    pub(crate) replica: Replica,
    /// The thread that has loaded the store.
    pub(crate) thread: ReservedThread,
    pub(crate) store: Store,
    /// Dropped last, because the log holds the lock of the directory.
    pub(crate) log: Log<FileDisk>,
}

pub(crate) struct OpenedLog {
    pub(crate) cluster_id: u64,
    pub(crate) log: Log<FileDisk>,
    pub(crate) recovered: Recovered,
}

pub(crate) fn raft_config(settings: &Settings) -> Config {
    let mut config = Config::new(NodeId::new(settings.node_id));
    settings.timing.apply_to(&mut config);
    config.seed = seed(config.id);
    config.limits = super::peers::core_limits();
    config
}

/// Opens the log and the store, and creates the replica. The entries after the end of the stored
/// state will be applied again.
pub(crate) fn load(settings: &Settings) -> Result<LoadedNode, StartError> {
    reject_unusable(&settings.data_dir)?;

    let thread = ReservedThread::start()?;
    let (OpenedLog { cluster_id, log, recovered }, store) = open_log_and_store(settings, &thread)?;
    let disk = FileDisk::existing(&settings.data_dir)?;
    let config = raft_config(settings);

    // From now on, an interrupted start resumes from the log.
    Markers::new(&settings.data_dir).set_may_bootstrap(false)?;

    if settings.etcd.etcd_layout {
        layout::mark(&settings.data_dir);
        // Only a majority with the state can have committed an entry of a later term. A single
        // voter is such a majority, and may serve before anything else could retire the files.
        if store.position().term > Conversion::TERM || settings.members.iter().count() == 1 {
            layout::retire(&settings.data_dir, settings.etcd_wal_dir.as_deref());
        }
    }

    let replica = restore_replica(settings, &config, &recovered, &store)?;
    let own_address = own_address(settings, &disk)?;
    Ok(LoadedNode { cluster_id, own_address, clock: Clock::start(), replica, thread, store, log })
}

/// Leaves the old part of a long log unchecked, unless the state needs that part.
fn open_log_and_store(
    settings: &Settings,
    thread: &ReservedThread,
) -> Result<(OpenedLog, Store), StartError> {
    let mut opened = open_recent_log(settings, RECENT_LOG_BYTES)?;

    // A recovery needs the lock that the log now holds, so its copy of the state is abandoned.
    if let Err(why) = Tree::new(&settings.data_dir).child(RECOVERING_PARTIAL).remove_all() {
        warn!("an interrupted recovery still takes disk space: {}", io::Error::from(why));
    }

    // A crash may have left an incomplete snapshot.
    let disk = FileDisk::existing(&settings.data_dir)?;
    remove_partial(disk.clone())?;
    if old_data::is_in(&settings.data_dir) {
        crate::old_data::state::convert(&settings.data_dir)?;
    }

    if let Some(unchecked) = opened.log.last_unchecked() {
        // The store rejects a state that ends before the usable log, without changing its files.
        match open_intact_store(settings, unchecked, thread) {
            Ok(store) => return Ok((opened, store)),
            Err(why) => debug!("checking the whole log: {why}"),
        }

        // The open log holds the lock of the directory.
        drop(opened);
        opened = open_log(settings)?;
    }

    let store = open_store(settings, &disk, &opened.recovered, thread)?;
    Ok((opened, store))
}

fn restore_replica(
    settings: &Settings,
    config: &Config,
    recovered: &Recovered,
    store: &Store,
) -> Result<Replica, StartError> {
    let mut boot =
        boot(&settings.bootstrap_members(), recovered, store).map_err(StartError::Members)?;
    if is_whole_log_committed(&boot, config.id) {
        // Otherwise, stale reads and new watches would miss the last writes until the election.
        boot.commit = boot.last.index;
    }

    let raft = Raft::restore(config.clone(), boot, Time::ZERO)?;

    let own = NodeId::new(settings.node_id);
    let client_address = settings.client_address.to_string();
    let addresses = MemberAddresses::new(&settings.members, settings.node_id, client_address);
    let begin = begin_timeline(settings, store, recovered.last.index.get());
    let commands = ClusterCommands::new(own, store.cluster(), begin);
    let records = Arc::clone(store.member_records());

    let mut application = KvApplication::new(own, addresses)
        .with_state(records, store.cluster().feature_level)
        .with_timing(config, seed(own))
        .commanding(commands);
    if settings.has_etcd_layout() {
        application = application.with_etcd_minimum_ttl(config);
    }
    if settings.is_throwaway {
        application = application.with_stopped_clock();
    }

    let election_timeout_max = settings.timing.election_timeout_max;
    let mut replica = Replica::new(raft, application, election_timeout_max, settings.log_retention)
        .recording_commits_after(COMMIT_RECORD_DELAY);
    // The slow presets exist to watch elections, so they keep the initial election timeout.
    if !settings.timing.is_paced {
        replica = replica.electing_at_start(settings.timing.heartbeat_interval);
    }
    if settings.never_leads {
        replica = replica.never_leading();
    }

    Ok(replica)
}

/// Returns true if `own` was the only voter for all entries that its state lacks. Those entries are
/// on a quorum, and no other node can be elected to replace them.
fn is_whole_log_committed(boot: &Boot, own: NodeId) -> bool {
    let is_only_voter = boot.cluster.voters.iter().eq([&own]) && boot.cluster.outgoing.is_none();
    let has_later_members = boot.configs.iter().any(|(index, _)| *index > boot.applied.index);

    is_only_voter && !has_later_members && !boot.hard_state.recovering
}

/// Fails if no node may serve from `dir`.
pub(super) fn reject_unusable(dir: &Path) -> Result<(), StartError> {
    let is_superseded = Markers::new(dir).is_superseded();
    let unfinished = kv_data_dir::unfinished(dir);
    let dir = dir.display().to_string();

    match unfinished {
        Some(Unfinished::Recovery) => Err(StartError::UnfinishedRecovery { dir }),
        Some(Unfinished::Restore) => Err(StartError::UnfinishedRestore { dir }),
        None | Some(Unfinished::Conversion) if !is_superseded => Ok(()),
        // Only an embedded node gets here, because it does not run the start sequence.
        None | Some(Unfinished::Conversion | Unfinished::Rejoin | Unfinished::SetAside) => {
            Err(format!("{dir} belongs to a member of a cluster: start it with kv-server").into())
        }
    }
}

/// Returns the addresses of this node, and whether the others know them without a record.
fn own_address(settings: &Settings, disk: &FileDisk) -> Result<OwnAddress, StartError> {
    let id = settings.node_id;
    let raft = settings.own_address();

    // A node that rejoins has lost the record of its original address.
    let identity = raft_storage::identity(disk)?;
    let initial_members = identity.and_then(|it| it.description.parse::<Members>().ok());
    let is_original =
        !settings.rejoins && initial_members.is_none_or(|it| it.address(id) == Some(&raft));

    // With etcd's flags, the cluster's record counts as long as the peer URLs in the flags stay the
    // same. A wildcard is exempt, because it stands for an address that may change at any start.
    let profile = settings.announcement.profile.as_ref();
    let profile = profile.filter(|_| settings.etcd.etcd_layout && !is_anywhere(&raft));
    let given = profile.map(|it| GivenUrls { urls: it.peer_urls.join(","), address: raft.clone() });
    let follows_record = match (&given, GivenUrls::read(&settings.data_dir)) {
        (Some(given), Some(last)) => given.urls == last.urls,
        (Some(given), None) if is_original => {
            given.write(&settings.data_dir);
            true
        }
        _ => false,
    };

    let client = settings.client_address.clone();
    Ok(OwnAddress { id, raft, client, is_original, given, follows_record })
}

/// Returns the options for the log, with the identity of its node and cluster.
pub(crate) fn log_options(
    settings: &Settings,
    disk: &FileDisk,
) -> Result<raft_storage::Options, StartError> {
    let own = NodeId::new(settings.node_id);
    let members = &settings.members;
    let cluster_id = cluster_id(members, disk)?;
    Ok(raft_storage::Options {
        segment_bytes: settings.log_segment_bytes,
        reserve_bytes: settings.log_reserve_bytes,
        ..raft_storage::Options::new(own, cluster_id, members.to_string())
    })
}

/// Returns the id of the cluster. It follows from the bootstrap members, and the logs store it, so
/// it stays when members move to other addresses. A restored or recovered cluster has another id,
/// which only the logs know.
fn cluster_id(members: &Members, disk: &FileDisk) -> Result<u64, StartError> {
    let Some(LogIdentity { cluster_id, description, .. }) = raft_storage::identity(disk)? else {
        return Ok(members.cluster_id());
    };
    match description.parse::<Members>() {
        Ok(bootstrap_members) if bootstrap_members.has_ids_of(members) => {
            if bootstrap_members.to_string() != members.to_string() {
                info!("member addresses differ from the initial configuration ({description})");
            }
            Ok(cluster_id)
        }
        // This id does not match the log, so opening the log returns an error with the details.
        _ => Ok(members.cluster_id()),
    }
}

/// Opens the store. The state must reach `log_start`, or the entries between them are missing.
fn open_intact_store(
    settings: &Settings,
    log_start: Index,
    thread: &ReservedThread,
) -> Result<Store, StoreError> {
    let dir = settings.data_dir.clone();
    let options = kv_store::Options { log_start: log_start.get(), ..settings.store_options() };
    thread.run(move || Store::open(&dir, &options))
}

/// Opens the store, and rebuilds a damaged state if the log reaches back far enough.
fn open_store(
    settings: &Settings,
    disk: &FileDisk,
    recovered: &Recovered,
    thread: &ReservedThread,
) -> Result<Store, StartError> {
    let dir = &settings.data_dir;
    let log_start = recovered.start.index.get();
    let open = || open_intact_store(settings, recovered.start.index, thread);

    // Mark the node as incomplete before a new state is created: after a crash, nothing else would
    // show that there was an older one.
    let was_marked = incomplete::is_marked(dir);
    if !settings.state_file().exists() {
        incomplete::mark(dir);
    }

    let store = match open() {
        Err(damage) if damage.is_damage() => {
            incomplete::mark(dir);
            match kv_node::repair::leave_to_log(disk.clone(), recovered)? {
                None => {
                    // Nothing was replaced, and the right file may still be put back.
                    if !was_marked {
                        incomplete::unmark(dir);
                    }
                    return Err(StartError::StateLost { damage, log_start });
                }
                Some(Rebuilt::After(index)) => {
                    warn!("{damage}. Rebuilding the state from the log, after index {index}");
                }
                Some(Rebuilt::Everything { are_files_kept }) => {
                    warn!("{damage}. Rebuilding the whole state from the log");
                    if are_files_kept {
                        let kept = dir.join(damaged::KEPT_PREFIX);
                        warn!("the damaged files are kept for inspection: {}*", kept.display());
                    }
                }
            }
            open()
        }
        opened => opened,
    }?;
    Ok(store)
}

/// Opens and checks the whole log, and says what was done if it was damaged.
pub(crate) fn open_log(settings: &Settings) -> Result<OpenedLog, StartError> {
    open_recent_log(settings, u64::MAX)
}

/// Like [`open_log`], but checks only the last `recent_bytes`, if those are intact.
fn open_recent_log(settings: &Settings, recent_bytes: u64) -> Result<OpenedLog, StartError> {
    let disk = FileDisk::create(&settings.data_dir)?;
    let options = log_options(settings, &disk)?;

    let (mut log, mut recovered) = Log::open_recent(disk.clone(), &options, recent_bytes)?;
    if recovered.damage.is_some() {
        damaged_log::repair(settings, &disk, &options, log, &recovered)?;
        (log, recovered) = Log::open(disk.clone(), &options)?;
    }

    if let Some(torn) = &recovered.torn {
        info!(
            "{}: discarded a torn write left by a crash at byte {}; it was never acknowledged",
            torn.file, torn.offset_bytes
        );
    }

    disk.wait_for_descriptors();
    Ok(OpenedLog { cluster_id: options.cluster_id, log, recovered })
}

#[cfg(test)]
mod tests {
    use raft_core::ClusterConfig;

    use super::*;

    const OWN: NodeId = NodeId::new(1);
    const OTHER: NodeId = NodeId::new(2);

    #[test]
    fn a_log_counts_as_committed_only_if_no_other_node_had_a_vote() {
        let alone = Boot::new(ClusterConfig::of_voters([OWN]));
        let pair = ClusterConfig::of_voters([OWN, OTHER]);
        assert!(is_whole_log_committed(&alone, OWN));
        assert!(!is_whole_log_committed(&alone, OTHER));
        assert!(!is_whole_log_committed(&Boot::new(pair.clone()), OWN));

        let mut shrinking = alone.clone();
        shrinking.cluster.outgoing = Some(pair.voters.clone());
        assert!(!is_whole_log_committed(&shrinking, OWN));

        let mut growing = alone;
        growing.configs.push((Index::new(1), Arc::new(pair)));
        assert!(!is_whole_log_committed(&growing, OWN));
    }

    #[test]
    fn the_log_of_a_recovering_node_does_not_count_as_committed() {
        let mut boot = Boot::new(ClusterConfig::of_voters([OWN]));
        boot.hard_state.recovering = true;

        assert!(!is_whole_log_committed(&boot, OWN));
    }
}
