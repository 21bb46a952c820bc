//! The store as the log drives it: applies entries, and returns their results.
//!
//! The *journal* holds the changes of the clock, leases and write outcomes (`tables::journal`).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::vec;

use kv_proto::span::Span;
use kv_proto::standby::Standby;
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
use crate::old_data::{self, Rules};
use crate::quotas::{QuotaTable, Usage};
use crate::read::counts::Counts;
use crate::snapshot::{Snapshot, Snapshots};
use crate::tables::cluster::ClusterState;
#[cfg(doc)]
use crate::tables::cluster::Timeline;
use crate::tables::journal::Journal;
use crate::tables::timed::{TableChange, TimedTables};
use crate::tables::{
    ALARMS, CLUSTER, INCOMPLETE_REVISION, MEMBER_RECORDS, MEMBERS, QUOTAS, SETTINGS, STANDBY,
    TableId, Tables,
};
use crate::value_log::values::Values;
use crate::value_log::{
    self, Checkpoint, Defragmentation, Draft, Files, MANIFEST_FILE, MIN_SEGMENT_BYTES, Position,
    ReadAhead, ScrubProgress, StateDisk, StateFile, StateRow, Steps, ValueLog,
};

/// The best batch size for [`Store::look_ahead`]: as many cache misses as a processor can overlap,
/// and few enough that the first key is still cached after the last search.
pub const AHEAD: usize = 32;

/// How many deleted keys a purge visits per removed deletion. At least one in five can be purged.
const PURGED_PER_DELETION: usize = 8;

/// The state machine. See the [crate's documentation](crate) for its parts and invariants.
#[derive(Debug)]
pub struct Store {
    pub(crate) replicated: ReplicatedState,
    pub(crate) local: LocalState,

    // The keys and their versions. The log determines their content, but each replica sweeps
    // deleted keys and removes compacted versions at its own pace.
    pub(crate) index: Index,
    /// How to find the older versions of the keys.
    pub(crate) links: Links,
    pub(crate) leased_keys: LeasedKeys,

    // How this replica stores all of that.
    /// The encoded tables, as the manifest and snapshots carry them.
    pub(crate) tables: Tables,
    /// Encodes the changes of [`ReplicatedState::timed`] for the state file.
    journal: Journal,
    pub(crate) values: Values,
    /// The sequence number of the next record in `values`.
    pub(crate) next_seq: u64,
}

/// The state besides the keys that is equal on all replicas at the same log position.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    /// Not set by the log: every replica must be opened with the same [`Options::limits`].
    pub(crate) limits: Limits,
    /// The last applied entry.
    position: Position,
    pub(crate) revision: Revision,
    pub(crate) digest: Digest,
    /// The clock, the leases and the write outcomes. [`Store::change_table`] changes them.
    pub(crate) timed: TimedTables,

    // Decoded copies of tables.
    pub(crate) auth: Arc<Auth>,
    pub(crate) cluster: ClusterState,
    pub(crate) alarms: Alarms,
    pub(crate) member_records: Arc<MemberRecords>,
    pub(crate) standby: Option<Standby>,
    pub(crate) quotas: Arc<QuotaTable>,
}

impl ReplicatedState {
    /// Returns the state before the first log entry.
    fn new(limits: Limits) -> Self {
        Self {
            limits,
            position: Position::default(),
            revision: Revision::FRESH,
            digest: Digest::EMPTY,
            timed: TimedTables::default(),
            auth: Arc::default(),
            cluster: ClusterState::default(),
            alarms: Alarms::default(),
            member_records: Arc::default(),
            standby: None,
            quotas: Arc::default(),
        }
    }
}

/// The settings, caches and counters of one replica. None of them is stored.
#[derive(Debug)]
pub(crate) struct LocalState {
    // Lookups and reads.
    /// Hints for the keys of the next commands, in their order.
    pub(crate) key_hints: vec::IntoIter<KeyHint>,
    pub(crate) counts: Counts,
    /// See [`Store::slice_reads`].
    pub(crate) slice_keys: usize,

    // Sweeping and compaction.
    /// Deletions of more keys than this are [swept](Store::sweep) later.
    pub(crate) deferred_above: usize,
    /// Whether [`Store::sweep`] may have old versions to remove, in case no further entry does.
    pub(crate) owes_removal: bool,
    /// Whether the disk was short of space at the last [`Store::sweep_compacted`].
    pub(crate) is_short_of_space: bool,
    pins: Pins,
    retention: Retention,
    retention_by_log: Retention,
    /// See [`Store::limit_memory`].
    pub(crate) memory_limit_bytes: u64,
    pub(crate) memory_limit_member: u64,

    // What the store reports to the rest of the node.
    pub(crate) changed_keys: ChangedKeys,
    pub(crate) observer: Observer,
    pub(crate) usage: Usage,
    /// The current users and roles, for watches.
    pub(crate) shared_auth: SharedAuth,

    // Counters since the store was opened.
    pub(crate) lease_counts: LeaseCounts,
    /// The initial value of [`Store::next_seq`].
    first_seq: u64,
    /// How many of the records from `first_seq` on are deletions.
    pub(crate) deletes: u64,
    /// How often the members, their records or the settings have changed.
    pub(crate) member_changes: u64,

    // A replay up to a revision: see `Store::end_at`.
    pub(crate) final_revision: Option<Revision>,
    pub(crate) is_cut_short: bool,
}

impl LocalState {
    fn new(retention: Retention) -> Self {
        Self {
            key_hints: vec::IntoIter::default(),
            counts: Counts::default(),
            slice_keys: crate::read::scan::SLICE_KEYS,
            deferred_above: usize::MAX,
            owes_removal: false,
            is_short_of_space: false,
            pins: Pins::default(),
            retention,
            retention_by_log: Retention::BY_LOG,
            memory_limit_bytes: u64::MAX,
            memory_limit_member: 0,
            changed_keys: ChangedKeys::default(),
            observer: Observer::default(),
            usage: Usage::default(),
            shared_auth: SharedAuth::default(),
            lease_counts: LeaseCounts::default(),
            first_seq: 0,
            deletes: 0,
            member_changes: 0,
            final_revision: None,
            is_cut_short: false,
        }
    }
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
    /// The maximum disk space that is reserved to recover from a full disk. A small state holds a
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
    /// changes nothing leaves it as it was. A duplicate write gets the revision of the original.
    pub revision: Revision,
    /// The reply to the write, or the reason why nothing was changed. The result of a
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
            replicated: ReplicatedState::new(limits),
            local: LocalState::new(retention),
            index: Index::default(),
            links: Links::new(Revision::FRESH, 0),
            leased_keys: LeasedKeys::default(),
            tables: Tables::default(),
            journal: Journal::default(),
            values: Values::Memory(BTreeMap::new()),
            next_seq: 0,
        }
    }

    /// Opens the store whose files are in `dir`, or creates an empty one there. The next entry is
    /// the one after [`position`](Self::position).
    ///
    /// Reads all keys, which takes about half a second for a million of them, but few values. The
    /// state in an old format is [converted](old_data::convert) first.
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
        store.local.retention_by_log = options.retention_by_log;

        old_data::convert_files(files, |_| {})?;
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
        let state = &loaded.view.state;
        let file = &loaded.view.manifest.file;

        // An old copy of the manifest must not make this store remove the newer segments.
        let state_end = state.checkpoint.position.index;
        let log_start = options.log_start;
        if state_end < log_start {
            return Err(StoreError::TooOld { file: file.path.clone(), state_end, log_start });
        }

        let built = builder.finish(&state.checkpoint);
        store.index = built.index;
        store.links = built.links;
        // Check the feature level before writing: this release might damage a newer state.

        store.adopt_state(state, file)?;
        store.replicated.timed = std::mem::take(&mut loaded.journal.tables);
        store.journal = Journal::resume(loaded.journal.total_bytes);
        if built.has_leases {
            store.leased_keys = store.find_leased_keys();
        }

        let log = ValueLog::start(files, loaded, built.ancestry, options, steps)?;
        store.values = Values::Disk(Box::new(log));
        Ok(store)
    }

    /// Adopts the checkpoint and the tables of `state`. Errors name its manifest, `file`.
    pub(crate) fn adopt_state(
        &mut self,
        state: &StateRow,
        file: &StateFile,
    ) -> Result<(), StoreError> {
        let Checkpoint { position, revision, digest, next_seq, .. } = state.checkpoint;
        self.replicated.position = position;
        self.replicated.revision = revision;
        self.replicated.digest = Digest::resume(digest);
        self.next_seq = next_seq;
        self.local.first_seq = next_seq;
        self.tables = state.tables.clone();

        let cluster = self.tables.cluster();
        self.replicated.cluster =
            cluster.ok_or_else(|| file.damaged("its cluster table is invalid"))?;

        let records = MemberRecords::decode(self.tables.get(MEMBER_RECORDS));
        let records = records.ok_or_else(|| file.damaged("its member records are invalid"))?;
        self.replicated.member_records = Arc::new(records);

        if self.replicated.cluster.feature_level > FEATURE_LEVEL {
            return Err(StoreError::NeedsLevel(self.replicated.cluster.feature_level));
        }

        self.replicated.standby = self.tables.standby();
        if self.replicated.standby.is_none() && !self.tables.get(STANDBY).is_empty() {
            return Err(file.damaged("its standby table is invalid"));
        }

        let quotas = QuotaTable::decode(self.tables.get(QUOTAS)).map(Arc::new);
        self.replicated.quotas = quotas.ok_or_else(|| file.damaged("its quotas are invalid"))?;
        self.local.usage.follow_rules(&self.replicated.quotas);

        let alarms = Alarms::decode(self.tables.get(ALARMS));
        self.replicated.alarms = alarms.ok_or_else(|| file.damaged("its alarms are invalid"))?;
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
        self.local.key_hints = match &*keys {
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

        let mut admitted = None;
        let mut original_revision = None;
        let mut result = match self.execute(command, &mut admitted) {
            Ok(reply) => Ok(reply),
            Err(Failure::Rejected(error)) => Err(error),
            Err(Failure::Duplicate(first)) => {
                original_revision = Some(first.revision);
                first.result
            }
            Err(Failure::Broken(error)) => return Err(error),
        };

        let changes = self.next_seq - first_seq;
        if changes > DIGESTED_CHANGES.into() && self.rules().counts_deletions() {
            self.replicated.digest.number(changes);
        }
        self.replicated.digest.number(outcome_code(&result));
        self.replicated.digest.number(self.replicated.revision.get());

        let removal_steps = match &result {
            Ok(RpcReply::Compact(_) | RpcReply::Applied) => {
                Links::steps_of_compaction().max(Links::steps(changes))
            }
            // Every changed key has a record.
            _ => Links::steps(changes),
        };
        self.remove_old_versions(removal_steps);
        if let Ok(RpcReply::Compact(compact)) = &mut result {
            compact.overdue = self.links.overdue();
        }

        if let Some(identity) = admitted {
            self.keep_outcome(&identity, &result);
        }
        self.end_entry()?;
        Ok(Applied { revision: original_revision.unwrap_or(self.replicated.revision), result })
    }

    /// For a replay that ends at `revision`: an entry with several revisions, such as a tick that
    /// expires leases, stops there. Its digest then differs from that of the replicas.
    pub fn end_at(&mut self, revision: Revision) {
        self.local.final_revision = Some(revision);
    }

    /// Returns true if [`end_at`](Self::end_at) has cut an entry short.
    pub fn is_cut_short(&self) -> bool {
        self.local.is_cut_short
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

        self.replicated.revision = import.revision;
        self.links.jump_to(compacted.min(import.revision));
        for change in &import.changes {
            self.copy(change);
        }

        self.replicated.digest.number(self.replicated.revision.get());
        self.remove_old_versions(Links::steps(import.changes.len() as u64));
        self.end_entry()
    }

    /// Lets a [seeded](Self::seed) state continue the counters of the other store: `at` may be any
    /// later position, and the users and roles get at least the revision `auth_revision`.
    pub fn seed_counters(&mut self, at: Position, auth_revision: u64) -> Result<(), StoreError> {
        self.replicated.position.index = self.applied_index().max(at.index.saturating_sub(1));

        self.begin(at)?;
        self.raise_auth_revision(auth_revision);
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
        self.local.member_changes += 1;
        self.end_entry()
    }

    /// Sets the members of a state that has none because its node was started with a member list.
    /// This is not a log entry, so the position stays the same. Waits for the disk.
    pub fn adopt_members(&mut self, members: &[u8]) -> Result<(), StoreError> {
        self.set_table(MEMBERS, members.to_vec());
        self.end_entry()?;
        self.flush().map(|_| ())
    }

    /// The members that were added, removed or moved.
    pub fn member_records(&self) -> &Arc<MemberRecords> {
        &self.replicated.member_records
    }

    /// How often the members, their records or the settings have changed since the store was
    /// opened.
    pub fn member_changes(&self) -> u64 {
        self.local.member_changes
    }

    /// Records a change of the members, as part of the current entry.
    pub(crate) fn change_members(&mut self, command: MemberCommand) -> Result<(), RpcError> {
        let mut records = (*self.replicated.member_records).clone();
        records.apply(command)?;
        let bytes = records.encode()?;

        self.replicated.digest.bytes(&bytes);
        self.replicated.member_records = Arc::new(records);
        self.local.member_changes += 1;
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

        self.replicated.digest.bytes(&bytes);
        self.set_table(SETTINGS, bytes);
        self.local.member_changes += 1;
        Ok(())
    }

    /// Sets how many revisions before the current one can be read, from the next entry on. `None`
    /// stands for the defaults.
    pub fn keep_revisions(&mut self, revisions: Option<u64>) {
        self.local.retention.revisions = revisions.unwrap_or(Retention::default().revisions);
        self.local.retention_by_log.revisions = revisions.unwrap_or(Retention::BY_LOG.revisions);
    }

    /// Sets the size of history beyond which [`excess`](Self::excess) asks for a compaction.
    pub fn keep_bytes(&mut self, history_bytes: u64) {
        self.local.retention_by_log.history_bytes = history_bytes;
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
        self.replicated.cluster = self.tables.cluster().unwrap_or_default();
        self.replicated.member_records = Arc::default();
        self.replicated.alarms = Alarms::default();
        self.replicated.standby = None;
        self.load_auth();
        self.values.set_tables(self.tables.clone());

        if self.replicated.timed.is_awaiting() {
            self.journal.push(&TableChange::AllRenewed);
            self.replicated.timed.apply(TableChange::AllRenewed);
        }

        self.end_entry()?;
        self.flush().map(|_| ())
    }

    /// The feature level and the timeline of the cluster.
    pub fn cluster(&self) -> ClusterState {
        self.replicated.cluster
    }

    /// Changes the state of the cluster, as part of the current entry.
    pub(crate) fn set_cluster(&mut self, cluster: ClusterState) {
        if cluster == self.replicated.cluster {
            return;
        }

        let bytes = cluster.encode();
        self.replicated.digest.bytes(&bytes);
        self.replicated.cluster = cluster;
        self.set_table(CLUSTER, bytes);
    }

    /// Changes the clock, a lease or an outcome, as part of the current entry.
    pub(crate) fn change_table(&mut self, change: TableChange) {
        self.replicated.digest.bytes(self.journal.push(&change));
        self.replicated.timed.apply(change);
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
        self.replicated.position
    }

    /// The position up to which the state file is durable. After a crash, the log is replayed from
    /// there. Index 0 for a store in memory.
    pub fn durable(&self) -> Position {
        self.values.durable()
    }

    /// Has everything that was applied committed in half a second, instead of within a minute. Does
    /// not wait for the disk.
    pub fn commit_soon(&self) {
        self.commit_for_log(0);
    }

    /// As [`commit_soon`](Self::commit_soon), because the log has grown by `log_bytes` since the
    /// last call. The commit begins immediately if much log waits for it.
    pub fn commit_for_log(&self, log_bytes: u64) {
        if let Some(disk) = self.disk() {
            disk.sources.queue.commit_soon(log_bytes);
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
        self.disk().map(|disk| Snapshots::new(&disk.sources, self.replicated.position))
    }

    /// Returns the changes of the store, for watches. `None` for a store in memory.
    pub fn feed(&self) -> Option<Feed> {
        self.disk().map(|disk| Feed::new(Arc::clone(&disk.sources), self.local.shared_auth.clone()))
    }

    /// Plans to read at most `max_bytes` of the files into the page cache.
    pub fn read_ahead(&self, max_bytes: u64) -> ReadAhead {
        self.disk().map_or_default(|disk| ReadAhead::new(&disk.sources.view(), max_bytes))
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

    /// Runs a full scrub pass immediately, for a simulation. Returns whether segments are left
    /// to replace: they have damage that no client can read, or their copy is not checked yet.
    pub fn scrub(&self) -> Result<bool, StoreError> {
        self.disk().map_or(Ok(false), |disk| value_log::scrub_all(&disk.sources))
    }

    pub fn scrub_progress(&self) -> ScrubProgress {
        self.disk().map_or_default(|disk| disk.sources.chores.scrub_progress())
    }

    /// Has all garbage removed from the files, in the background. Returns `None` while compacted
    /// versions are not garbage yet: try again after some [sweeping](Self::sweep).
    pub fn defragment(&self) -> Option<Defragmentation> {
        if self.index.is_sweeping() || self.links.has_removable(self.rules().releases_versions()) {
            return None;
        }
        self.disk().map(|disk| Defragmentation::begin(&disk.sources))
    }

    /// Checks whether the state file has failed. A read returns such an error only to its client.
    pub fn check(&self) -> Result<(), StoreError> {
        self.values.check()
    }

    /// The index of the last applied entry; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.replicated.position.index
    }

    /// The current revision: that of the last command that changed something.
    pub fn revision(&self) -> Revision {
        self.replicated.revision
    }

    /// The oldest revision that can be read. Older versions are removed, or will be soon. Revision
    /// 1 in a new store, the empty one.
    pub fn compacted_revision(&self) -> Revision {
        self.links.compacted()
    }

    /// The pins that keep compacted revisions for [`find_pinned`](Self::find_pinned).
    pub fn pins(&self) -> &Pins {
        &self.local.pins
    }

    /// Takes over the pins of the store that this one replaces, because other threads have them.
    pub fn adopt_pins(&mut self, pins: Pins) {
        self.local.pins = pins;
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
        if !self.rules().compacts_by_log() || self.index.is_sweeping() {
            return None;
        }

        let mut retention = self.local.retention_by_log;
        // Where applications compact by themselves, they compact only the source of a standby.
        if retention.history_bytes == u64::MAX && self.is_closed_standby() {
            retention.history_bytes = Retention::BY_LOG.history_bytes;
        }
        if retention.history_bytes < u64::MAX {
            let share = self.history_space(quota_bytes, retention.history_bytes);
            retention.history_bytes = retention.history_bytes.min(share);
        }

        self.links.excess(retention, self.history_memory_limit(), self.replicated.revision)
    }

    /// As [`excess`](Self::excess), but only for a history that takes more than its half of the
    /// space, even if no setting limits it. Returns `None` without quotas by prefix: with them, a
    /// client that rewrites its keys must not take the space of the others.
    pub fn excess_under_quotas(&self, quota_bytes: u64) -> Option<Revision> {
        if !self.has_quota_rules() || self.index.is_sweeping() {
            return None;
        }

        let history_bytes = self.history_space(quota_bytes, Retention::BY_LOG.history_bytes);
        let retention = Retention { history_bytes, ..Retention::ALL };
        self.links.excess(retention, self.history_memory_share(), self.replicated.revision)
    }

    /// Returns the history's share of the disk and of the quota, if `wanted_bytes` are asked for.
    fn history_space(&self, quota_bytes: u64, wanted_bytes: u64) -> u64 {
        let reachable = self.links.size_bytes().saturating_add(self.free_bytes());
        // A compaction is irreversible and affects all nodes, so the share has a minimum.
        let disk_share = (reachable / 2).max(wanted_bytes / 64);
        let pressure = self.pressure(self.size_in_use(), quota_bytes);
        disk_share.min(history_share(quota_bytes, self.index.live_bytes(), pressure))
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
        (self.replicated.position.index, self.replicated.digest.get())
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
        (self.next_seq - self.local.first_seq - self.local.deletes, self.local.deletes)
    }

    /// Begins the entry at `at`, which must directly follow the last applied entry.
    fn begin(&mut self, at: Position) -> Result<(), StoreError> {
        let due = self.replicated.position.index + 1;
        if at.index != due {
            return Err(StoreError::OutOfOrder { due, came: at.index });
        }

        self.replicated.position = at;
        self.local.changed_keys.clear();
        self.replicated.digest.number(at.index);
        Ok(())
    }

    /// Passes the table changes and the checkpoint of the current entry to the value log.
    pub(crate) fn end_entry(&mut self) -> Result<(), StoreError> {
        if !self.journal.row.bytes.is_empty() {
            self.journal.end_entry(&self.replicated.timed);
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
            position: self.replicated.position,
            revision: self.replicated.revision,
            compacted: self.compacted_revision(),
            digest: self.replicated.digest.get(),
            next_seq: self.next_seq,
        }
    }

    fn state(&self) -> StateRow {
        StateRow { checkpoint: self.checkpoint(), tables: self.tables.clone() }
    }

    /// Removes a limited number of versions that cannot be read any more.
    pub(crate) fn remove_old_versions(&mut self, steps: u64) {
        self.limit_removal();
        if self.index.is_sweeping() {
            self.local.owes_removal = true;
            return;
        }

        // Every entry does a bounded part of the work, so that none takes long.
        let is_by_log = self.rules().compacts_by_log();
        let retention = if is_by_log { Retention::ALL } else { self.local.retention };
        let history_bytes = self.links.size_bytes();
        let mut deletions = 0;
        for _ in 0..steps {
            let old = match self.links.pop(retention, self.replicated.revision) {
                None if self.rules().releases_versions() => self.links.release(),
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
        let pinned = self.local.pins.oldest(self.links.compacted());
        // A client that has abandoned a long read must not make the cluster reject writes.
        let pinned =
            pinned.filter(|_| !self.local.is_short_of_space && !self.is_near_memory_limit());
        self.links.pin(pinned, self.local.retention_by_log, self.index.is_sweeping());
        // An import checks its next changes against the deletions of the current revision.
        self.links.removes_oldest &= !self.replicated.cluster.is_importing;
    }

    /// Returns the rules under which the next entry is applied.
    #[inline]
    pub(crate) fn rules(&self) -> Rules {
        Rules::at(self.replicated.cluster.feature_level)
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
