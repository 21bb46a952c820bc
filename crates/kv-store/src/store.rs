//! The store as the log drives it: applies entries, and returns their results.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::vec;

use kv_proto::levels::{HISTORY_LEVEL, RELEASE_LEVEL};
use kv_proto::span::Span;
use kv_proto::{
    Alarms, ClusterSettings, Command, FEATURE_LEVEL, Import, Limits, LogCommand, MemberCommand,
    MemberRecords, Revision, RpcError, RpcReply, SettingsChange,
};

use crate::apply::{LeaseCounts, first_key_of_transaction, history_share};
use crate::auth::{Auth, SharedAuth};
use crate::changed_keys::ChangedKeys;
use crate::changes::DIGESTED_CHANGES;
use crate::codec::put_number;
use crate::digest::Digest;
use crate::error::{Failure, StoreError};
use crate::feed::Feed;
use crate::mvcc::build::Builder;
use crate::mvcc::index::Index;
use crate::mvcc::keys::KeyHint;
use crate::mvcc::leased_keys::LeasedKeys;
use crate::mvcc::links::Links;
use crate::mvcc::pins::Pins;
use crate::mvcc::retention::Retention;
use crate::observer::Observer;
use crate::read::counts::Counts;
use crate::released;
use crate::snapshot::{Snapshot, Snapshots};
use crate::tables::cluster::ClusterState;
#[cfg(doc)]
use crate::tables::cluster::Timeline;
use crate::tables::journal::Journal;
use crate::tables::timed::{TableChange, TimedTables};
use crate::tables::{
    ALARMS, CLUSTER, INCOMPLETE_REVISION, MEMBER_RECORDS, MEMBERS, SETTINGS, TableId, Tables,
};
use crate::value_log::values::Values;
use crate::value_log::{
    self, Checkpoint, Defragmentation, Draft, Files, MANIFEST_FILE, MIN_SEGMENT_BYTES, Position,
    ScrubProgress, State, StateDisk, StateFile, Steps, ValueLog,
};

/// The best number of commands to [look ahead](Store::look_ahead) at once: as many cache misses as
/// a processor can wait for at the same time, and few enough that the first is still cached at the
/// end.
pub const AHEAD: usize = 32;

/// The deleted keys to visit for each deletion that is removed. At least every fifth can go.
const PURGED_PER_DELETION: usize = 8;

/// The state machine. See the [crate's documentation](crate) for its parts and invariants.
#[derive(Debug)]
pub struct Store {
    pub(crate) limits: Limits,
    pub(crate) index: Index,
    /// Hints for the keys of the next commands, in their order.
    pub(crate) ahead: vec::IntoIter<KeyHint>,
    /// How to find the older versions of the keys.
    pub(crate) links: Links,
    pub(crate) counts: Counts,
    /// Deletions of more keys are [swept](Self::sweep) later.
    pub(crate) deferred_above: usize,
    /// See [`slice_reads`](Self::slice_reads).
    pub(crate) slice_keys: usize,
    /// Whether there may be old versions to remove, for which no entry may come.
    pub(crate) owes_removal: bool,
    /// The disk was short of space at the last [`sweep_compacted`](Self::sweep_compacted).
    pub(crate) is_short_of_space: bool,
    pins: Pins,
    retention: Retention,
    retention_by_log: Retention,
    pub(crate) revision: Revision,
    pub(crate) digest: Digest,
    pub(crate) leased_keys: LeasedKeys,
    pub(crate) lease_counts: LeaseCounts,
    pub(crate) changed_keys: ChangedKeys,
    pub(crate) observer: Observer,
    pub(crate) values: Values,
    pub(crate) next_seq: u64,
    /// That number when the store was opened, and how many of the records since are deletions.
    first_seq: u64,
    pub(crate) deletes: u64,
    position: Position,
    pub(crate) tables: Tables,
    /// The decoded users and roles.
    pub(crate) auth: Arc<Auth>,
    pub(crate) shared_auth: SharedAuth,
    /// The clock and the leases. [`change_table`](Self::change_table) changes them.
    pub(crate) timed: TimedTables,
    journal: Journal,
    pub(crate) cluster: ClusterState,
    pub(crate) alarms: Alarms,
    pub(crate) member_records: Arc<MemberRecords>,
    /// How often the members, their records or the settings have changed since the store was
    /// opened.
    pub(crate) member_changes: u64,
    pub(crate) memory_limit_bytes: u64,
    pub(crate) memory_limit_member: u64,
    /// See [`end_at`](Self::end_at).
    pub(crate) final_revision: Option<Revision>,
    pub(crate) is_cut_short: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The limits of requests. They must be the same on every replica, because commands are checked
    /// against them again when they are applied.
    pub limits: Limits,
    /// How many old revisions stay readable below feature level 3, where every replica compacts by
    /// itself.
    pub retention: Retention,
    /// How many old revisions stay readable from feature level 3 on: [`Store::excess`] tells the
    /// leader when to compact. The default is [`Retention::BY_LOG`].
    pub retention_by_log: Retention,
    /// The memory for the latest values that are in the state file as well, in bytes. The default
    /// is 8 MiB.
    pub cache_bytes: usize,
    /// The memory for values that small reads loaded from the state file, in bytes. The default is
    /// 8 MiB.
    pub read_cache_bytes: usize,
    /// The size of a segment file while the state is small. The default is 8 MiB; tests use less.
    pub segment_bytes: u64,
    /// The most disk space that is held for the way out of a full disk. A small state holds a
    /// quarter of its size. The default is 16 MiB.
    pub reserve_bytes: u64,
    /// How long files that the state no longer needs stay for a copy of the directory, if there is
    /// ample space. While more of them follow, they stay twelve times as long. The default is zero.
    pub retired_for: Duration,
    /// Whether even [`Store::open`] waits while the process has no file descriptor left, as an open
    /// store always does. The default is false.
    pub waits_for_descriptors: bool,
    /// How fast the files are read in the background, to find damage. The default is 4 MiB. With 0,
    /// it is not even checked that they are still in their directory.
    pub scrub_bytes_per_second: u64,
    /// The memory for values that are not in the state file yet, in bytes. Above it, applying waits
    /// for the disk. On a full disk the limit is eight times as high. The default is 16 MiB.
    pub max_unwritten_bytes: usize,
    /// The index after which the log begins. A state that is missing or ends before is rejected,
    /// and not changed.
    pub log_start: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            retention: Retention::default(),
            retention_by_log: Retention::BY_LOG,
            cache_bytes: 8 << 20,
            read_cache_bytes: 8 << 20,
            segment_bytes: MIN_SEGMENT_BYTES,
            reserve_bytes: 16 << 20,
            retired_for: Duration::ZERO,
            waits_for_descriptors: false,
            scrub_bytes_per_second: 4 << 20,
            max_unwritten_bytes: 16 << 20,
            log_start: 0,
        }
    }
}

/// The result of an entry, for the client that proposed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The revision of the store after the entry, for the header of the reply. A command that
    /// changes nothing leaves it as it was. For a repeated write: that after its first copy.
    pub revision: Revision,
    /// The answer to the write, or the reason why nothing was changed. The result of a
    /// [`ClusterCommand`](kv_proto::ClusterCommand), for which no client waits, is that of a
    /// compaction.
    pub result: Result<RpcReply, RpcError>,
}

/// The size of the store, for metrics and for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats {
    /// The keys that exist now.
    pub live_keys: u64,
    /// The overwritten or deleted versions that are still retained.
    pub superseded_versions: u64,
    /// The approximate size of those, in memory and in the state file, in bytes.
    pub superseded_bytes: u64,
    /// Those of them whose revision is compacted and not pinned. They cannot be read any more, and
    /// each further entry removes a few of them.
    pub overdue_versions: u64,
}

impl Store {
    /// Creates an empty store in memory, before the first entry of the log. Every replica needs the
    /// same `limits`.
    pub fn new(limits: Limits) -> Self {
        Self::with_retention(limits, Retention::default())
    }

    /// As [`new`](Self::new), with another [`Options::retention`].
    pub fn with_retention(limits: Limits, retention: Retention) -> Self {
        Self {
            limits,
            index: Index::default(),
            ahead: vec::IntoIter::default(),
            links: Links::new(Revision::FRESH, 0),
            counts: Counts::default(),
            deferred_above: usize::MAX,
            slice_keys: crate::read::scan::SLICE_KEYS,
            owes_removal: false,
            is_short_of_space: false,
            pins: Pins::default(),
            retention,
            retention_by_log: Retention::BY_LOG,
            revision: Revision::FRESH,
            digest: Digest::EMPTY,
            leased_keys: LeasedKeys::default(),
            lease_counts: LeaseCounts::default(),
            changed_keys: ChangedKeys::default(),
            observer: Observer::default(),
            values: Values::Memory(BTreeMap::new()),
            next_seq: 0,
            first_seq: 0,
            deletes: 0,
            position: Position::default(),
            tables: Tables::default(),
            auth: Arc::default(),
            shared_auth: SharedAuth::default(),
            timed: TimedTables::default(),
            journal: Journal::default(),
            cluster: ClusterState::default(),
            alarms: Alarms::default(),
            member_records: Arc::default(),
            member_changes: 0,
            memory_limit_bytes: u64::MAX,
            memory_limit_member: 0,
            final_revision: None,
            is_cut_short: false,
        }
    }

    /// Opens the store whose files are in `dir`, or creates an empty one there. The next entry is
    /// the one after [`position`](Self::position).
    ///
    /// Reads all keys, which takes about half a second for a million of them, but few values. The
    /// state of an earlier release is [converted](released::convert) first.
    pub fn open(dir: &Path, options: &Options) -> Result<Self, StoreError> {
        let disk = value_log::directory(dir)?;
        let lock = value_log::lock(dir)?;
        if options.waits_for_descriptors {
            disk.wait_for_descriptors();
        }
        let mut store = Self::open_on(disk.clone(), options)?;
        disk.wait_for_descriptors();
        if let Values::Disk(disk) = &mut store.values {
            disk.lock = Some(lock);
        }
        Ok(store)
    }

    /// As [`open`](Self::open), for tests that simulate the disk. It is not locked.
    pub fn open_on(disk: impl StateDisk, options: &Options) -> Result<Self, StoreError> {
        Self::load(&Files::new(disk), options, None)
    }

    /// As [`open_on`](Self::open_on), for a simulator: the files are written only during a step of
    /// `steps`, which must belong to this store alone. There is no scrub.
    ///
    /// No call may wait for the writer, because it would never return. So
    /// [`Options::max_unwritten_bytes`] must be out of reach, and [`flush`](Self::flush) and
    /// [`snapshots`](Self::snapshots) must not be used.
    pub fn open_in_steps(
        disk: impl StateDisk,
        options: &Options,
        steps: &Steps,
    ) -> Result<Self, StoreError> {
        let options = Options { scrub_bytes_per_second: 0, ..*options };
        Self::load(&Files::new(disk), &options, Some(steps.clone()))
    }

    fn load(files: &Files, options: &Options, steps: Option<Steps>) -> Result<Self, StoreError> {
        let mut store = Self::with_retention(options.limits, options.retention);
        store.retention_by_log = options.retention_by_log;
        released::convert_files(files, |_| {})?;
        if !files.has(MANIFEST_FILE)? {
            // An empty state would hide that entries are missing, and would remove the segments.
            if options.log_start > 0 || !files.segment_names()?.is_empty() {
                return Err(StoreError::damaged(&files.path(MANIFEST_FILE), "it is missing"));
            }
            Draft::begin(files)?.finish(&store.state())?;
            Draft::put_in_place(files)?;
        }
        let mut builder = Builder::default();
        let mut loaded = value_log::load(files, MANIFEST_FILE, |state, records| {
            builder.add(&state.checkpoint, records)
        })?;
        // The records rebuild the index and the versions. The rest is in the manifest.
        let (state, file) = (&loaded.view.state, &loaded.view.manifest.file);
        // An old copy of the manifest must not make this store remove the newer segments.
        let (state_end, log_start) = (state.checkpoint.position.index, options.log_start);
        if state_end < log_start {
            return Err(StoreError::TooOld { file: file.path.clone(), state_end, log_start });
        }
        let built = builder.finish(&state.checkpoint);
        (store.index, store.links) = (built.index, built.links);
        // Before anything is written: this release might damage what it does not know.
        store.adopt_state(state, file)?;
        store.timed = std::mem::take(&mut loaded.journal.tables);
        store.journal = Journal::resume(loaded.journal.total_bytes);
        if built.has_leases {
            store.leased_keys = store.find_leased_keys();
        }
        let log = ValueLog::start(files, loaded, built.lineage, options, steps)?;
        store.values = Values::Disk(Box::new(log));
        Ok(store)
    }

    /// Takes over the position and the tables that the manifest `file` has.
    pub(crate) fn adopt_state(
        &mut self,
        state: &State,
        file: &StateFile,
    ) -> Result<(), StoreError> {
        let Checkpoint { position, revision, digest, next_seq, .. } = state.checkpoint;
        (self.position, self.revision, self.next_seq) = (position, revision, next_seq);
        self.digest = Digest::resume(digest);
        (self.first_seq, self.tables) = (next_seq, state.tables.clone());
        let cluster = self.tables.cluster();
        self.cluster = cluster.ok_or_else(|| file.damaged("its cluster table is invalid"))?;
        let records = MemberRecords::decode(self.tables.get(MEMBER_RECORDS));
        let records = records.ok_or_else(|| file.damaged("its member records are invalid"))?;
        self.member_records = Arc::new(records);
        if self.cluster.feature_level > FEATURE_LEVEL {
            return Err(StoreError::NeedsLevel(self.cluster.feature_level));
        }
        let alarms = Alarms::decode(self.tables.get(ALARMS));
        self.alarms = alarms.ok_or_else(|| file.damaged("its alarms are invalid"))?;
        self.load_auth().ok_or_else(|| file.damaged("its users and roles are invalid"))
    }

    fn find_leased_keys(&self) -> LeasedKeys {
        let all = self.index.live(Span::From(b""));
        all.filter_map(|found| Some((found.live.lease?, found.key.into()))).collect()
    }

    /// Searches for the keys of the next commands to [apply](Self::apply), in their order; best for
    /// [`AHEAD`] of them at a time. With many keys in the store, one search for all is faster than
    /// one after the other, because their cache misses overlap.
    ///
    /// This only saves time. The results of the commands are the same without it, even if other
    /// commands are applied than were given.
    pub fn look_ahead<'a>(&mut self, commands: impl Iterator<Item = &'a [u8]>) {
        let key = |command| match Command::decode(LogCommand::plain(command)) {
            Ok(Command::Put(put)) => put.key,
            Ok(Command::Delete(delete)) => delete.key,
            // A placeholder: no key is empty, so it finds nothing.
            Ok(Command::Compact(_)) => &[],
            Err(_) => first_key_of_transaction(command).unwrap_or_default(),
        };
        let keys: Vec<_> = commands.map(key).collect();
        self.ahead = match &*keys {
            [] | [_] => vec::IntoIter::default(),
            keys => self.index.hints(keys).into_iter(),
        };
    }

    /// Applies the command of the entry at `at`. Any bytes have a result, and it is the same on
    /// every replica. Commands are checked again, limits included, although the leader checked them
    /// before.
    ///
    /// Takes time in proportion to the keys that change, unless their deletion is
    /// [deferred](Self::defer_deletions), and a small multiple of that to remove old
    /// versions. Waits for the disk only if too much is unwritten
    /// ([`Options::max_unwritten_bytes`]), or to read a value that the command keeps or returns.
    ///
    /// # Errors
    ///
    /// If the state file failed, now or before: then the store must not be used any more. If `at`
    /// is not the index after that of [`position`](Self::position): then nothing was changed. If
    /// the command needs a later release ([`StoreError::NeedsLevel`]).
    pub fn apply(&mut self, at: Position, command: &[u8]) -> Result<Applied, StoreError> {
        self.begin(at)?;
        let first_seq = self.next_seq;
        let (mut admitted, mut repeated_at) = (None, None);
        let mut result = match self.execute(command, &mut admitted) {
            Ok(reply) => Ok(reply),
            Err(Failure::Refused(error)) => Err(error),
            Err(Failure::Repeated(first)) => {
                repeated_at = Some(first.revision);
                first.result
            }
            Err(Failure::Broken(error)) => return Err(error),
        };
        let changes = self.next_seq - first_seq;
        if changes > DIGESTED_CHANGES.into() && self.counts_deletions() {
            self.digest.number(changes);
        }
        self.digest.number(outcome_code(&result));
        self.digest.number(self.revision.get());
        self.forget(match &result {
            Ok(RpcReply::Compact(_) | RpcReply::Applied) => Links::steps_of_compaction(),
            // Every changed key has a record.
            _ => Links::steps(changes),
        });
        if let Ok(RpcReply::Compact(compact)) = &mut result {
            compact.overdue = self.links.overdue();
        }
        if let Some(identity) = admitted {
            self.keep_outcome(&identity, &result);
        }
        self.end_entry()?;
        Ok(Applied { revision: repeated_at.unwrap_or(self.revision), result })
    }

    /// For a replay that ends at `revision`: a tick that expires several leases, each with its own
    /// revision, stops there. Its digest then differs from that of the replicas.
    pub fn end_at(&mut self, revision: Revision) {
        self.final_revision = Some(revision);
    }

    /// Returns true if [`end_at`](Self::end_at) has cut an entry short.
    pub fn is_cut_short(&self) -> bool {
        self.is_cut_short
    }

    /// Copies one revision of another store, with no entry in any log: this builds the state with
    /// which a cluster begins. Unlike an import, it keeps the revisions from `compacted` on
    /// readable. The revisions must ascend, and each must be [valid](Import::validate).
    pub fn seed(
        &mut self,
        at: Position,
        import: &Import<'_>,
        compacted: Revision,
    ) -> Result<(), StoreError> {
        self.begin(at)?;
        self.revision = import.revision;
        self.links.jump_to(compacted.min(import.revision));
        import.changes.iter().for_each(|change| self.copy(change));
        self.digest.number(self.revision.get());
        self.forget(Links::steps(import.changes.len() as u64));
        self.end_entry()
    }

    /// Records the entry at `at` as applied, without a command.
    pub fn skip(&mut self, at: Position) -> Result<(), StoreError> {
        self.begin(at)?;
        self.end_entry()
    }

    /// Records the entry at `at` as applied, and the members of the cluster since that entry. The
    /// store keeps the bytes and does not interpret them.
    pub fn set_members(&mut self, at: Position, members: &[u8]) -> Result<(), StoreError> {
        self.begin(at)?;
        self.set_table(MEMBERS, members.to_vec());
        self.member_changes += 1;
        self.end_entry()
    }

    /// Sets the members of a state that has none, because it is that of a node which knew them from
    /// its start. This is no entry: the state then says what it always meant. Waits for the disk.
    pub fn adopt_members(&mut self, members: &[u8]) -> Result<(), StoreError> {
        self.set_table(MEMBERS, members.to_vec());
        self.end_entry()?;
        self.flush().map(|_| ())
    }

    /// The members that were added, removed or moved.
    pub fn member_records(&self) -> &Arc<MemberRecords> {
        &self.member_records
    }

    /// How often the members, their records or the settings have changed since the store was
    /// opened.
    pub fn member_changes(&self) -> u64 {
        self.member_changes
    }

    /// Records a change of the members, as part of the current entry.
    pub(crate) fn change_members(&mut self, command: MemberCommand) -> Result<(), RpcError> {
        let mut records = (*self.member_records).clone();
        records.apply(command)?;
        let bytes = records.encode()?;
        self.digest.bytes(&bytes);
        self.member_records = Arc::new(records);
        self.member_changes += 1;
        self.set_table(MEMBER_RECORDS, bytes);
        Ok(())
    }

    /// The settings that all nodes of the cluster follow.
    pub fn settings(&self) -> ClusterSettings {
        // Only an entry writes this table, so it is valid.
        ClusterSettings::decode(self.tables.get(SETTINGS)).unwrap_or_default()
    }

    /// Changes the settings, as part of the current entry.
    pub(crate) fn change_settings(&mut self, change: &SettingsChange) -> Result<(), RpcError> {
        let mut settings = self.settings();
        settings.apply(change);
        let bytes = settings.encode()?;
        self.digest.bytes(&bytes);
        self.set_table(SETTINGS, bytes);
        self.member_changes += 1;
        Ok(())
    }

    /// Sets how many revisions before the current one can be read, from the next entry on. `None`
    /// stands for the defaults.
    pub fn keep_revisions(&mut self, revisions: Option<u64>) {
        self.retention.revisions = revisions.unwrap_or(Retention::default().revisions);
        self.retention_by_log.revisions = revisions.unwrap_or(Retention::BY_LOG.revisions);
    }

    /// Sets the size of history beyond which [`excess`](Self::excess) asks for a compaction.
    pub fn keep_bytes(&mut self, history_bytes: u64) {
        self.retention_by_log.history_bytes = history_bytes;
    }

    /// Sets the [memory of the history](Self::history_memory_bytes) beyond which
    /// [`excess`](Self::excess) asks for a compaction. A store opens without such a limit.
    pub fn keep_memory(&mut self, memory_bytes: u64) {
        self.links.max_memory_bytes = memory_bytes;
    }

    /// The memory that finds old versions and deleted keys, approximately.
    pub fn history_memory_bytes(&self) -> u64 {
        self.links.memory_bytes()
    }

    /// Changes [`Options::cache_bytes`] and [`Options::read_cache_bytes`]. The first cache shrinks
    /// with the next entry.
    pub fn resize_caches(&mut self, cache_bytes: usize, read_cache_bytes: usize) {
        if let Values::Disk(disk) = &self.values {
            disk.resize_caches(cache_bytes, read_cache_bytes);
        }
    }

    /// Makes the store the initial state of a new cluster. Removes the members of the old cluster,
    /// as if they had never been [set](Self::set_members), and [awaits](Timeline::Awaited) a
    /// timeline. Waits for the disk.
    pub fn begin_cluster(&mut self) -> Result<(), StoreError> {
        self.tables.begin_cluster();
        self.cluster = self.tables.cluster().unwrap_or_default();
        (self.member_records, self.alarms) = Default::default();
        self.load_auth();
        self.values.set_tables(self.tables.clone());
        if self.timed.is_awaiting() {
            self.journal.push(&TableChange::AllRenewed);
            self.timed.apply(TableChange::AllRenewed);
        }
        self.end_entry()?;
        self.flush().map(|_| ())
    }

    /// The feature level and the timeline of the cluster.
    pub fn cluster(&self) -> ClusterState {
        self.cluster
    }

    /// Changes the state of the cluster, as part of the current entry.
    pub(crate) fn set_cluster(&mut self, cluster: ClusterState) {
        if cluster == self.cluster {
            return;
        }
        let bytes = cluster.encode();
        self.digest.bytes(&bytes);
        self.cluster = cluster;
        self.set_table(CLUSTER, bytes);
    }

    /// Changes the clock, a lease or an outcome, as part of the current entry.
    pub(crate) fn change_table(&mut self, change: TableChange) {
        self.digest.bytes(self.journal.push(&change));
        self.timed.apply(change);
    }

    /// Replaces a table, as part of the current entry. The state file and snapshots carry it from
    /// then on.
    pub(crate) fn set_table(&mut self, id: TableId, bytes: Vec<u8>) {
        self.tables.set(id, bytes);
        self.values.set_tables(self.tables.clone());
    }

    /// The members of the cluster as they were last [set](Self::set_members); empty before that.
    pub fn members(&self) -> &[u8] {
        self.tables.get(MEMBERS)
    }

    /// The last applied entry; index 0 before the first.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The position up to which the state file is durable. After a crash, the log is replayed from
    /// there. Index 0 for a store in memory.
    pub fn durable(&self) -> Position {
        self.values.durable()
    }

    /// Has everything that was applied committed in half a second, instead of within a minute. Does
    /// not wait for the disk.
    pub fn commit_soon(&self) {
        if let Some(disk) = self.disk() {
            disk.sources.queue.commit_soon();
        }
    }

    /// Returns whether applied entries may stay uncommitted for up to a minute, because nothing
    /// depends on their commit.
    pub fn is_commit_deferred(&self) -> bool {
        self.disk().is_some_and(|disk| disk.sources.queue.is_commit_deferred())
    }

    /// Returns what the listeners of [`on_full_disk`](Self::on_full_disk) were told last.
    pub fn is_disk_full(&self) -> bool {
        self.disk().is_some_and(|disk| disk.sources.listeners.is_short())
    }

    /// Waits until the state file holds everything that was applied, up to the first deletion that
    /// is not [swept](Self::sweep).
    ///
    /// # Errors
    ///
    /// If the state file failed, now or before.
    pub fn flush(&self) -> Result<Position, StoreError> {
        self.values.flush()
    }

    /// Returns a snapshot of the store at its [durable](Self::durable) position. `None` for a store
    /// in memory.
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.disk().map(|disk| Snapshot::new(&disk.sources))
    }

    /// Returns a handle for snapshots of this store, for another thread, which may wait for the
    /// disk. `None` for a store in memory.
    pub fn snapshots(&self) -> Option<Snapshots> {
        self.disk().map(|disk| Snapshots::new(&disk.sources, self.position))
    }

    /// Returns the changes of the store, for watches. `None` for a store in memory.
    pub fn feed(&self) -> Option<Feed> {
        self.disk().map(|disk| Feed::new(Arc::clone(&disk.sources), self.shared_auth.clone()))
    }

    /// The size of the files; 0 for a store in memory.
    pub fn size_on_disk(&self) -> u64 {
        self.disk().map_or(0, |disk| disk.sources.view().size_bytes())
    }

    /// The free space on the disk, as the writer has last seen it. Unlimited for a store in memory.
    pub fn free_bytes(&self) -> u64 {
        self.disk().map_or(u64::MAX, |disk| disk.sources.chores.free_bytes())
    }

    pub(crate) fn disk(&self) -> Option<&ValueLog> {
        if let Values::Disk(disk) = &self.values { Some(disk) } else { None }
    }

    /// Calls `listener` with `true` when the disk is short of space, with `false` when that is
    /// over, and once at the start with the current state. Later calls come from another thread. A
    /// store in memory never calls it.
    ///
    /// The caller should then accept only writes that free space, for which a reserve is left. If
    /// that is used up too, nothing is lost, and reads go on. But applying waits once eight times
    /// [`Options::max_unwritten_bytes`] are unwritten.
    pub fn on_full_disk(&self, listener: impl Fn(bool) + Send + 'static) {
        if let Some(disk) = self.disk() {
            disk.sources.listeners.on_space(listener);
        }
    }

    /// Adds a listener for the time that each batch takes to become durable. It runs on the thread
    /// that writes the files.
    pub fn on_commit(&self, listener: impl Fn(Duration) + Send + 'static) {
        if let Some(disk) = self.disk() {
            disk.sources.listeners.on_commit(listener);
        }
    }

    /// Makes a whole pass of the scrub at once, for a simulation. Returns whether segments are left
    /// to replace: they have damage that no client can read, or their copy is not checked yet.
    pub fn scrub(&self) -> Result<bool, StoreError> {
        self.disk().map_or(Ok(false), |disk| value_log::scrub_all(&disk.sources))
    }

    pub fn scrub_progress(&self) -> ScrubProgress {
        self.disk().map(|disk| disk.sources.chores.scrub_progress()).unwrap_or_default()
    }

    /// Has all garbage removed from the files, in the background. Returns `None` while compacted
    /// versions are not garbage yet: try again after some [sweeping](Self::sweep).
    pub fn defragment(&self) -> Option<Defragmentation> {
        let is_early =
            self.index.is_sweeping() || self.links.has_removable(self.releases_versions());
        self.disk().filter(|_| !is_early).map(|disk| Defragmentation::begin(&disk.sources))
    }

    /// Checks whether the state file has failed. A read returns such an error only to its client.
    pub fn check(&self) -> Result<(), StoreError> {
        self.values.check()
    }

    /// The index of the last applied entry; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.position.index
    }

    /// The current revision: that of the last command that changed something.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The oldest revision that can be read. Older versions are removed, or will be soon. Revision
    /// 1 in a new store, the empty one.
    pub fn compacted_revision(&self) -> Revision {
        self.links.compacted()
    }

    /// The pins that keep compacted revisions for [`find_pinned`](Self::find_pinned).
    pub fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Takes over the pins of the store that this one replaces, because other threads have them.
    pub fn adopt_pins(&mut self, pins: Pins) {
        self.pins = pins;
    }

    /// Returns the revision to compact to, if there is more history than
    /// [`Options::retention_by_log`] allows, or if it takes [too much memory](Self::keep_memory).
    /// A history with a limited size also takes at most half of the space that the current values
    /// leave: on the disk, below `quota_bytes`, and in memory.
    ///
    /// From feature level 3 on, only commands of the log compact history. So the leader has to
    /// propose one. Below that level, the store compacts by itself, and this returns `None`.
    pub fn excess(&self, quota_bytes: u64) -> Option<Revision> {
        // The size of the history is not known before a sweep has finished.
        if self.cluster.feature_level < HISTORY_LEVEL || self.index.is_sweeping() {
            return None;
        }
        let mut retention = self.retention_by_log;
        if retention.history_bytes < u64::MAX {
            let reachable = self.links.size_bytes().saturating_add(self.free_bytes());
            // A compaction is final and for all nodes, so it is not worth a little space.
            let of_disk = (reachable / 2).max(retention.history_bytes / 64);
            let holds = self.holds_alarm(self.size_in_use(), quota_bytes);
            let of_quota = history_share(quota_bytes, self.index.live_bytes(), holds);
            retention.history_bytes = retention.history_bytes.min(of_disk).min(of_quota);
        }
        self.links.excess(retention, self.history_memory_limit(), self.revision)
    }

    /// The applied index, and a digest of everything that was applied up to it. Two replicas at the
    /// same index have the same digest unless their states differ.
    ///
    /// The digest covers, in order: the index of every entry; for every command its success or
    /// error code, and the revision after it; for every changed key the key, whether it was put or
    /// deleted, and after a put its value, version, lease and create revision; and every change of
    /// the clock, of a lease and of an outcome. From feature level 5, deletions beyond the first
    /// thousand changes of a revision are only counted.
    ///
    /// It does not cover which old revisions were removed. Nor does it detect memory that is
    /// damaged after a write: it shows that replicas *did* the same.
    pub fn digest(&self) -> (u64, u64) {
        (self.position.index, self.digest.get())
    }

    pub fn stats(&self) -> Stats {
        Stats {
            live_keys: self.index.count(Span::From(&[])) as u64,
            superseded_versions: self.links.superseded(),
            superseded_bytes: self.links.size_bytes(),
            overdue_versions: self.links.overdue(),
        }
    }

    /// How many keys were put, and how many deleted, since the store was opened.
    pub fn change_counts(&self) -> (u64, u64) {
        (self.next_seq - self.first_seq - self.deletes, self.deletes)
    }

    fn begin(&mut self, at: Position) -> Result<(), StoreError> {
        let due = self.position.index + 1;
        if at.index != due {
            return Err(StoreError::OutOfOrder { due, came: at.index });
        }
        self.position = at;
        self.changed_keys.clear();
        self.digest.number(at.index);
        Ok(())
    }

    pub(crate) fn end_entry(&mut self) -> Result<(), StoreError> {
        if !self.journal.row.bytes.is_empty() {
            self.journal.end_entry(&self.timed);
            self.values.add_journal(&mut self.journal.row);
        }
        if self.index.is_sweeping() {
            return self.hold_entry();
        }
        let checkpoint = self.checkpoint();
        self.values.end_entry(checkpoint, self.links.oldest_changes())
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            position: self.position,
            revision: self.revision,
            compacted: self.compacted_revision(),
            digest: self.digest.get(),
            next_seq: self.next_seq,
        }
    }

    fn state(&self) -> State {
        State { checkpoint: self.checkpoint(), tables: self.tables.clone() }
    }

    /// Removes a limited number of versions that cannot be read any more.
    pub(crate) fn forget(&mut self, steps: u64) {
        self.limit_removal();
        if self.index.is_sweeping() {
            self.owes_removal = true;
            return;
        }
        // Every entry does a bounded part of the work, so that none takes long.
        let is_by_log = self.cluster.feature_level >= HISTORY_LEVEL;
        let retention = if is_by_log { Retention::ALL } else { self.retention };
        let history_bytes = self.links.size_bytes();
        let mut deletions = 0;
        for _ in 0..steps {
            let old = match self.links.pop(retention, self.revision) {
                None if self.releases_versions() => self.links.release(),
                old => old,
            };
            let Some(old) = old else { break };
            if let Some(seq) = old.seq {
                self.values.discard(seq);
            }
            if let Some(seq) = old.deletion {
                self.values.discard(seq);
                deletions += 1;
                if self.links.removes_oldest {
                    self.note_incomplete(self.links.intact());
                }
            }
        }

        if let Values::Disk(disk) = &mut self.values {
            disk.note_discarded(history_bytes.saturating_sub(self.links.size_bytes()));
        }
        if deletions > 0 {
            self.index.purge(&self.links, PURGED_PER_DELETION * deletions);
        }
    }

    /// Keeps watches from beginning at a revision that has lost a deletion.
    #[cold]
    fn note_incomplete(&mut self, revision: Revision) {
        if self.tables.incomplete_revision() < revision {
            let mut bytes = Vec::new();
            put_number(revision.get(), &mut bytes);
            self.set_table(INCOMPLETE_REVISION, bytes);
        }
    }

    /// Tells the links which compacted versions must stay for now.
    pub(crate) fn limit_removal(&mut self) {
        let pinned = self.pins.oldest(self.links.compacted());
        // A client that has abandoned a long read must not make the cluster reject writes.
        let pinned = pinned.filter(|_| !self.is_short_of_space && !self.is_near_memory_limit());
        self.links.pin(pinned, self.retention_by_log, self.index.is_sweeping());
        // An import checks its next changes against the deletions of the current revision.
        self.links.removes_oldest &= !self.cluster.is_importing;
    }

    pub(crate) fn releases_versions(&self) -> bool {
        self.cluster.feature_level >= RELEASE_LEVEL
    }
}

/// The number of a result in the digest: 0 for success, or the code of the error plus one.
fn outcome_code(result: &Result<RpcReply, RpcError>) -> u64 {
    match result {
        // Replicas may retain different revisions, so this error must not make their digests
        // differ.
        Ok(_) | Err(RpcError::Compacted { .. }) => 0,
        Err(error) => u64::from(error.code()) + 1,
    }
}
