//! Replaces a surviving node with the only member of a new cluster.
//!
//! Rules:
//! 1. Nothing of the old node is destroyed: its files move to a directory beside the new ones.
//! 2. The new node is created completely, in its own directory, before the first old file moves.
//! 3. No old revision is removed, whatever a server would keep: the next start has the flags for
//!    that.
//! 4. The later steps can be repeated. After a power failure, the next `recover` finishes them, and
//!    no server starts before that.
//! 5. Only `--skip-damaged` accepts a damaged state. The operator reads what is lost before
//!    confirming, and the list stays with the old files.

use std::path::{Path, PathBuf};

use kv_data_dir::names::{
    BEFORE_RECOVERY, LOCAL_ONLY, RECOVERED, RECOVERING, RECOVERING_PARTIAL, moves_with_node,
};
use kv_data_dir::{Stage, Unfinished, last_numbered, move_durably, next_numbered, unfinished};
use kv_node::members::Members;
use kv_node::snapshots::position;
use kv_proto::standby::{SourceCluster, Step};
use kv_proto::{ClusterCommand, LogCommand, MemberRecord};
use kv_store::salvage::Salvage;
use kv_store::{
    Position as StorePosition, Retention, Store, StoreError, Timeline, damaged, old_data,
};
use log::error;
use raft_core::{Index, Payload, Position};
use raft_driver::lifecycle::Markers;
use raft_lifecycle::{DirectoryId, Marks, Recoveries, RecoveryPoint};
use raft_storage::{
    Disk, FileDisk, Log, LogIdentity, META_FILE, OpenError, Options, Recovered, Tree, Verified,
};

use super::bootstrap::{self, ClusterOrigin, record_bump};
use super::losses::LossList;
use crate::config::state_file;
use crate::new_cluster::OfflineError;
use crate::timeline::{self, Bump};

/// The directory of the old files within that of the new node.
const OLD: &str = "old";

/// The list of what `--skip-damaged` has lost, among the old files.
pub(crate) const LOSSES_FILE: &str = "lost-keys.txt";

/// The size of a single read from the log.
const READ_BYTES: usize = 4 << 20;

/// What a recovery does with a damaged state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnDamage {
    Fail,
    /// Saves what is intact, and lists what is lost.
    Skip,
}

/// Recovers the node in `dir`, or finishes an interrupted recovery. Returns the directory of the
/// old files.
///
/// `approve` gets the survivor and the list of losses. If it fails, the old node stays.
pub(crate) fn run(
    dir: &Tree,
    on_damage: OnDamage,
    bump_revision: Option<u64>,
    approve: impl FnOnce(&Survivor<'_>, &str) -> Result<(), OfflineError>,
) -> Result<PathBuf, OfflineError> {
    if unfinished(dir.path()) == Some(Unfinished::Recovery) {
        return finish(dir);
    }
    if has_no_data(dir.path()) {
        return Err(OfflineError::Rejected(format!(
            "the node in {} has never received its cluster's data: recover another one, or \
             restore a backup",
            dir.path().display()
        )));
    }

    let mut survivor = Survivor::open(dir)?;
    let staged = survivor.stage_state(on_damage, approve);
    let committed = staged.and_then(|(stage, store)| survivor.commit(stage, store, bump_revision));
    if let Err(error) = committed {
        // The incomplete node may have filled the disk, which the old node still needs.
        let _ = dir.child(RECOVERING_PARTIAL).remove_all();
        return Err(error);
    }

    // The survivor's log holds the lock.
    drop(survivor);
    finish(dir)
}

/// Returns true for a node that has not received any entry or state of its cluster.
pub(crate) fn has_no_data(dir: &Path) -> bool {
    let Ok(disk) = FileDisk::existing(dir) else { return false };
    let Ok(Verified { recovered, .. }) = raft_storage::verify(&disk) else { return false };
    if recovered.last.index != Index::ZERO || recovered.damage.is_some() {
        return false;
    }

    // An empty log is not enough, because a snapshot is installed before the log follows it.
    let Ok(_lock) = Tree::new(dir).lock_log() else { return false };
    Store::open(dir, &store_options()).is_ok_and(|store| store.applied_index() == 0)
}

/// Returns true if the node's cluster has added a member that has never started. Errors are left
/// to the start of the node.
pub(crate) fn has_announced_member(dir: &Path) -> bool {
    if old_data::is_in(dir) {
        return false;
    }

    let Ok(_lock) = Tree::new(dir).lock_log() else { return false };
    let Ok(store) = Store::open(dir, &store_options()) else { return false };
    store.member_records().0.values().any(MemberRecord::is_announced)
}

fn log_options(identity: &LogIdentity) -> Options {
    let LogIdentity { node_id, cluster_id, description, .. } = identity;
    bootstrap::log_options(*node_id, *cluster_id, description)
}

/// Opens the end of a damaged log for reading, if the state has all entries before that.
pub(crate) fn after_harmless_damage(
    disk: &FileDisk,
    identity: &LogIdentity,
) -> Result<Option<(Log<FileDisk>, Recovered)>, OpenError> {
    raft_storage::skip_damage(disk, &log_options(identity), stored_position(disk))
}

/// Returns the position of a state that may be damaged, or the origin if that is lost.
pub(crate) fn stored_position(disk: &FileDisk) -> Position {
    position(corrected_remains(disk).position())
}

/// Returns the [remains](damaged::remains) of a state, even if bits of its manifest have flipped.
pub(crate) fn corrected_remains(disk: &FileDisk) -> Store {
    let intact = damaged::remains(disk.clone(), 0);
    if intact.applied_index() > 0 {
        return intact;
    }

    let corrected_in = |parent: PathBuf| {
        let scratch = tempfile::tempdir_in(parent).ok()?;
        Salvage::last_commit(disk.clone(), FileDisk::existing(scratch.path()).ok()?).ok()
    };
    // In a container, the data directory may be the only writable one.
    corrected_in(std::env::temp_dir())
        .or_else(|| corrected_in(disk.directory().into()))
        .unwrap_or(intact)
}

/// The only remaining node of the old cluster.
pub(crate) struct Survivor<'a> {
    pub(crate) dir: &'a Tree,
    pub(crate) identity: LogIdentity,
    log: Log<Tree>,
    pub(crate) recovered: Recovered,
    /// The position of the state, once that was checked or salvaged.
    pub(crate) stored: StorePosition,
    /// The source of a standby that is not known to have opened. The recovery opens it.
    pub(crate) source: Option<SourceCluster>,
}

impl<'a> Survivor<'a> {
    /// Opens the log, which locks the directory.
    fn open(dir: &'a Tree) -> Result<Self, OfflineError> {
        let disk = FileDisk::existing(dir.path())?;
        let Verified { identity, recovered, .. } = raft_storage::verify(&disk)?;
        let options = log_options(&identity);

        let after_damage = match recovered.damage {
            Some(_) => raft_storage::skip_damage(dir, &options, stored_position(&disk))?,
            None => None,
        };
        let (log, recovered) = match after_damage {
            Some(rest) => rest,
            None => Log::open(dir.clone(), &options)?,
        };
        Ok(Self { dir, identity, log, recovered, stored: StorePosition::default(), source: None })
    }

    /// Obtains the approval, and creates the state of the new node in a stage.
    fn stage_state(
        &mut self,
        on_damage: OnDamage,
        approve: impl FnOnce(&Self, &str) -> Result<(), OfflineError>,
    ) -> Result<(Stage, Store), OfflineError> {
        // The state file of version 0.1.1 has no records that could be read one by one.
        if on_damage == OnDamage::Skip && !old_data::is_in(self.dir.path()) {
            let stage = self.begin_stage()?;
            let (store, losses) = self.salvage_state(stage.tree())?;
            self.source = source_of(&store);
            approve(self, &losses)?;
            return Ok((stage, store));
        }

        self.check_state()?;
        self.find_source_in_log()?;
        approve(self, "")?;

        let stage = self.begin_stage()?;
        let store = self.copy_state(stage.tree())?;
        Ok((stage, store))
    }

    /// Reads the position of the state, and verifies every value.
    fn check_state(&mut self) -> Result<(), OfflineError> {
        let dir = self.dir.path();
        let state = state_file(dir);
        let is_there = state.try_exists().map_err(|e| OfflineError::io("find", &state, e))?;

        self.stored = if state.ends_with(old_data::FILE) {
            // Opening it would convert it, before the operator has confirmed anything.
            old_data::position(dir)?
        } else if is_there {
            let log_start = self.recovered.start.index.get();
            let options = kv_store::Options { log_start, ..store_options() };
            let store = Store::open_on(self.dir.clone(), &options).map_err(explain_damage)?;
            store.scrub().map_err(explain_damage)?;
            self.source = source_of(&store);
            store.position()
        } else {
            StorePosition::default()
        };

        self.check_no_gap()
    }

    /// The state lags behind the log, and so may not know yet that the node is a standby.
    fn find_source_in_log(&mut self) -> Result<(), OfflineError> {
        let mut source = self.source.take();
        self.apply_after(self.stored.index, |_, command| {
            if let Some(Ok(LogCommand::Cluster(ClusterCommand::Standby(command)))) =
                command.map(LogCommand::decode)
                && let Step::Attach(attached) = &command.step
            {
                source = Some(attached.clone());
            }
            Ok(())
        })?;

        self.source = source;
        Ok(())
    }

    /// Checks that no entry is missing between the state and the log.
    fn check_no_gap(&self) -> Result<(), OfflineError> {
        let start = self.recovered.start;
        if self.stored.index >= start.index.get() {
            return Ok(());
        }
        Err(OfflineError::Rejected(format!(
            "the state in {} ends at index {}, but the log begins after {start}: the entries \
             between them are lost, so this node cannot be recovered; restore a backup instead",
            self.dir.path().display(),
            self.stored.index
        )))
    }

    /// Returns the last index of the state or the log.
    pub(crate) fn last_index(&self) -> u64 {
        self.recovered.last.index.get().max(self.stored.index)
    }

    fn begin_stage(&self) -> Result<Stage, OfflineError> {
        let stage = Stage::begin(self.dir, RECOVERING_PARTIAL)?;
        stage.tree().create_child(OLD)?;

        // A port that has never served other machines must not begin to by a recovery.
        if self.dir.has(LOCAL_ONLY) {
            stage.tree().replace(LOCAL_ONLY, "")?;
        }
        Ok(stage)
    }

    /// Gives the new node a copy of the state, with the rest of the log applied.
    fn copy_state(&mut self, stage: &Tree) -> Result<Store, OfflineError> {
        // Segments are of no use without their manifest, and the log then has every entry.
        if state_file(self.dir.path()).exists() {
            for name in self.dir.file_names()?.iter().filter(|it| kv_store::is_state_file(it)) {
                self.dir.copy_to(name, stage)?;
            }
        }

        let mut store = Store::open_on(stage.clone(), &store_options())?;
        store.on_full_disk(|is_full| {
            if is_full {
                error!(
                    "the disk is almost full: free some space, or the recovery may have to wait"
                );
            }
        });

        self.apply_after(store.applied_index(), |at, command| match command {
            // The result is dropped, because no client waits for it.
            Some(command) => store.apply(at, command).map(drop),
            None => store.skip(at),
        })?;
        Ok(store)
    }

    /// The same for a state that may be damaged. Also returns the list of what is lost.
    fn salvage_state(&mut self, stage: &Tree) -> Result<(Store, String), OfflineError> {
        let start = self.recovered.start.index.get();
        let log = start..=self.recovered.last.index.get();
        let begun = Salvage::begin(self.dir.clone(), stage.clone(), log, &store_options())?;
        let mut salvage = begun.ok_or_else(|| {
            OfflineError::Rejected(format!(
                "{} is missing, outdated or damaged before index {start}, after which the log \
                 begins. Only that file says which records belong to the state, so --skip-damaged \
                 cannot save them. Nothing was changed: restore a backup instead",
                state_file(self.dir.path()).display()
            ))
        })?;

        self.stored = salvage.position();
        self.apply_after(self.stored.index, |at, command| salvage.apply(at, command))?;
        let (store, losses) = salvage.finish()?;

        let losses = LossList(&losses).to_string();
        stage.child(OLD).replace(LOSSES_FILE, &losses)?;
        Ok((store, losses))
    }

    /// Completes the new node around its store. From then on, the recovery can only be finished.
    fn commit(
        &self,
        stage: Stage,
        mut store: Store,
        bump_revision: Option<u64>,
    ) -> Result<(), OfflineError> {
        let members = self.new_members(&store)?;
        let bump = bump_revision.map(Bump::By).or_else(|| match store.cluster().timeline {
            // The survivor has not made the jump of its own restore yet.
            Timeline::Awaited => Bump::read(self.dir.path()),
            _ => timeline::last_recorded(self.dir.path())
                .map(|time| Bump::Since(time.including_source(store.standby()))),
        });
        record_bump(stage.tree(), bump, store.revision())?;

        let recoveries = self.recoveries(&store)?;
        store.begin_cluster()?;
        let at = store.position();
        let (_, state_digest) = store.digest();
        drop(store);

        let term = self.recovered.hard_state.term.get().max(at.term);
        let origin = ClusterOrigin { at, state_digest, term };
        let cluster_id = origin.cluster_id(&members, "");
        origin.create_log(stage.tree(), self.identity.node_id.get(), &members, cluster_id)?;

        let mut marks = Marks::default();
        marks.lineage = Markers::on(self.dir).marks().map_err(OfflineError::Disk)?.lineage;
        marks.lineage.succeed(self.identity.cluster_id);
        let markers = Markers::on(stage.tree());
        markers.store(&marks).map_err(OfflineError::Disk)?;
        markers.set_recovered_from(cluster_id, &recoveries).map_err(OfflineError::Disk)?;

        stage.advance(RECOVERING)?;
        Ok(())
    }

    /// Returns this recovery and the earlier ones, whose old members may still return too.
    fn recoveries(&self, store: &Store) -> Result<Recoveries, OfflineError> {
        let earlier = Markers::on(self.dir).recovered_from(self.identity.cluster_id);
        let mut recoveries = earlier.map_err(OfflineError::Disk)?;

        if let Some(timeline) = store.cluster().timeline.id() {
            let directory = DirectoryId::new(self.log.id());
            recoveries.push(RecoveryPoint::new(timeline, directory, position(store.position())));
        }
        Ok(recoveries)
    }

    /// Returns the members of the new cluster: this node, at its last address.
    fn new_members(&self, store: &Store) -> Result<Members, OfflineError> {
        let LogIdentity { node_id, description, .. } = &self.identity;

        // The log has the address with which the node began; the state knows if it has moved.
        let record = store.member_records().0.get(&node_id.get());
        if let Some(address) = record.and_then(|record| record.raft_address.parse().ok()) {
            return Ok(Members::single(node_id.get(), address));
        }

        let members: Members = description.parse().map_err(OfflineError::Rejected)?;
        let address = members.address(node_id.get()).ok_or_else(|| {
            let node = node_id.get();
            let what = format!("node {node} is not among the members {description}");
            OfflineError::Rejected(format!("{what}: restore a backup instead"))
        })?;
        Ok(Members::single(node_id.get(), address.clone()))
    }

    /// Passes the entries after the index `applied` to `apply`, each with its command.
    fn apply_after(
        &mut self,
        mut applied: u64,
        mut apply: impl FnMut(StorePosition, Option<&[u8]>) -> Result<(), StoreError>,
    ) -> Result<(), OfflineError> {
        let last = self.recovered.last.index;
        while applied < last.get() {
            let next = Index::new(applied).next();
            for entry in self.log.read(next, last, READ_BYTES)?.iter() {
                let at = StorePosition { term: entry.at.term.get(), index: entry.at.index.get() };
                match &entry.payload {
                    Payload::Command(command) => apply(at, Some(command))?,
                    Payload::Noop | Payload::Config(_) => apply(at, None)?,
                }
                applied = at.index;
            }
        }
        Ok(())
    }
}

fn source_of(store: &Store) -> Option<SourceCluster> {
    store.standby().filter(|it| it.is_closed()).map(|it| it.source.clone())
}

/// Adds the remedies to an error that reports damage.
fn explain_damage(error: StoreError) -> OfflineError {
    if !error.is_damage() {
        return error.into();
    }
    OfflineError::Rejected(format!(
        "{error}. Recover another node, or restore a backup. As a last resort, 'kv-server recover \
         --skip-damaged' saves what is intact, and lists what is lost"
    ))
}

/// Returns options with which the store removes no revisions.
fn store_options() -> kv_store::Options {
    let retention = Retention { revisions: u64::MAX, history_bytes: u64::MAX };
    kv_store::Options { retention, ..kv_store::Options::default() }
}

/// Replaces the old node with the new one, and returns the directory of the old files. Each step
/// can be retried after a crash.
fn finish(dir: &Tree) -> Result<PathBuf, OfflineError> {
    let _lock = dir.lock_log()?;
    let stage = if dir.has(RECOVERED) {
        Stage::open(dir, RECOVERED)?
    } else if dir.has(RECOVERING) {
        let stage = Stage::open(dir, RECOVERING)?;
        move_old_files(dir, &stage.tree().child(OLD))?;
        stage.advance(RECOVERED)?
    } else {
        let dir = dir.path().display();
        return Err(OfflineError::Rejected(format!("another process has just recovered {dir}")));
    };

    let aside = if stage.tree().has(OLD) {
        let aside = dir.child(&next_numbered(dir, BEFORE_RECOVERY));
        stage.tree().child(OLD).rename_to(&aside)?;
        aside
    } else {
        dir.child(&last_numbered(dir, BEFORE_RECOVERY))
    };

    stage.publish()?;
    Ok(aside.path().to_owned())
}

/// Subdirectories stay, so the new node keeps the keyring and the audit log.
fn move_old_files(dir: &Tree, to: &Tree) -> Result<(), OfflineError> {
    // Without `meta`, no tool takes the remaining files for a log.
    move_durably(dir, to, &[META_FILE])?;

    let mut names = dir.file_names()?;
    names.retain(|name| moves_with_node(name));
    Ok(move_durably(dir, to, &names)?)
}
