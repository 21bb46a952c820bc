//! [`Applier`]: the store behind the apply thread. It applies committed entries, and executes the
//! queries behind them; this order makes reads linearizable.
//!
//! `queries` executes the queries, `notices` keeps the event loop informed, `completeness` knows
//! whether the state may be shown, `removals` delays the response to a removal until it is final,
//! `archive` serves continuous backups, `extra_log` sizes the log for absent members, `log_space`
//! fits it to the disk, `replay_limit` requests commits of the state, and `host` is the way to
//! everything slow.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

mod archive;
mod change_log;
mod completeness;
mod extra_log;
mod host;
mod log_space;
mod notices;
mod queries;
mod removals;
mod replay_limit;
mod revision_times;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use handoff::Sender;
use kv_proto::admin::Membership;
use kv_proto::{Header, MemberRecords, RpcError, Setting};
use kv_store::{Auth, Store, StoreError, snapshot};
use log::error;
use raft_core::{ClusterConfig, Entries, Index, NodeId, SendSnapshot, Snapshot, Time};
use raft_driver::replica::LogRetention;
use raft_driver::{ClusterVersion, Histogram};

use self::archive::ArchiveProgress;
pub use self::archive::LogTask;
use self::change_log::ChangeLog;
pub use self::completeness::Completeness;
use self::extra_log::ExtraLog;
pub use self::host::{AuditSearch, BackupTask, CertificateTerms, Host, ReportTask, Task};
use self::notices::Notices;
use self::removals::Removals;
use self::replay_limit::ReplayLimit;
pub use self::revision_times::SavedTimes;
use self::revision_times::{Moment, RevisionTimes};
use crate::maintenance::{MemoryLimit, Policy, Reporting, Upkeep, state_memory_bytes};
use crate::peers::Peers;
use crate::reads::{ReadCounts, ReadLimits, Readers, Reads};
use crate::replica::{Event, Notice, RequestId};
use crate::reply::{Replies, Reply};
use crate::settings::CacheSizes;
use crate::shared::SharedState;
use crate::snapshots::{Received, offer, prepare, read_members};
use crate::state_machine::{StateMachine, command};
use crate::watches::Watches;

/// The maximum number of responses that are collected before they are sent, and their size.
const REPLIES_PER_BATCH: usize = 128;
const BYTES_PER_BATCH: usize = 1 << 20;

/// The time after which an idle thread checks the store.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The sizes above which work is divided or waits. No result depends on them, so a simulation makes
/// them tiny.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// A deletion of more keys is swept in the background, this many at a time.
    pub swept_keys: usize,
    /// A slice of a long read ends after this number of keys.
    pub slice_keys: usize,
    pub reads: ReadLimits,
}

impl Default for Thresholds {
    /// A sweep or a slice takes about a millisecond.
    fn default() -> Self {
        Self { swept_keys: 1024, slice_keys: kv_store::SLICE_KEYS, reads: ReadLimits::default() }
    }
}

/// Everything that an [`Applier`] is made of.
#[derive(Debug)]
pub struct Parts<H> {
    pub store: Store,
    /// The header of every response, without its revision and term.
    pub identity: Header,
    /// The members of the cluster while the state has none.
    pub bootstrap_members: ClusterConfig,
    pub completeness: Completeness,
    /// The end of the log at the start.
    pub logged: Index,
    pub policy: Policy,
    pub thresholds: Thresholds,
    pub shared: SharedState,
    pub events: Sender<Event>,
    pub watches: Watches,
    pub peers: Peers,
    pub replies: Replies,
    pub readers: Box<dyn Readers>,
    pub host: H,
}

/// The state of the apply thread. Its methods are those of [`raft_driver::Backend`].
///
/// After an error, the store may hold a half-applied entry, so the node must stop.
#[derive(Debug)]
pub struct Applier<H> {
    /// Dropped before the host, because that ends the wait of a backup for space in its file.
    state: StateMachine,
    bootstrap_members: ClusterConfig,
    completeness: Completeness,
    thresholds: Thresholds,
    shared: SharedState,
    /// The users and roles that `shared` has.
    published_auth: Arc<Auth>,
    published_records: Arc<MemberRecords>,
    notices: Notices,
    watches: Watches,
    peers: Peers,
    /// The responses since the last flush.
    batch: Vec<Reply>,
    reads: Reads,
    removals: Removals,
    replay_limit: ReplayLimit,
    extra_log: ExtraLog,
    upkeep: Upkeep,
    memory_limit: MemoryLimit,
    change_log: ChangeLog,
    archive: ArchiveProgress,
    /// The index after which the event loop retains the log for a backup.
    retained_after: Option<u64>,
    revision_times: RevisionTimes,
    /// The end of the log at the start, until it is applied.
    logged: Option<Index>,
    /// Counts the requests for the sample of the activity, whose period ends at `period_ends_at`.
    requests: u64,
    period_ends_at: Time,
    /// How long it took to make batches durable in the store's file.
    commits: Arc<Histogram>,
    host: H,
}

impl<H: Host> Applier<H> {
    pub fn new(mut parts: Parts<H>) -> Self {
        let Parts { shared, replies, thresholds, .. } = parts;
        let mut applier = Self {
            state: StateMachine::new(parts.store, parts.identity, shared.audit.clone()),
            bootstrap_members: parts.bootstrap_members,
            completeness: parts.completeness,
            thresholds,
            published_auth: Arc::default(),
            published_records: Arc::default(),
            notices: Notices::new(parts.events),
            watches: parts.watches,
            peers: parts.peers,
            batch: Vec::new(),
            reads: Reads::new(&shared, Arc::clone(&replies), parts.readers, thresholds.reads),
            removals: Removals::new(replies, Arc::clone(&shared.clock)),
            replay_limit: ReplayLimit::default(),
            extra_log: ExtraLog::default(),
            upkeep: Upkeep::new(parts.policy, shared.settings.clone(), shared.clock.now()),
            memory_limit: MemoryLimit::new(parts.identity.node_id, parts.policy.memory_bytes),
            change_log: ChangeLog::default(),
            archive: ArchiveProgress::default(),
            retained_after: None,
            revision_times: RevisionTimes::new(parts.host.saved_times()),
            logged: Some(parts.logged),
            requests: 0,
            period_ends_at: Time::ZERO,
            commits: Arc::default(),
            shared,
            host: parts.host,
        };

        applier.notices.send(Notice::CompleteState(applier.completeness.is_complete()));
        applier.adopt_store();
        applier.follow_node_memory();
        applier.follow_cluster();
        applier.publish_completeness();
        applier
    }

    pub fn store(&self) -> &Store {
        self.state.store()
    }

    pub fn host_mut(&mut self) -> &mut H {
        &mut self.host
    }

    pub fn read_counts(&self) -> ReadCounts {
        self.reads.counts()
    }

    pub fn apply(
        &mut self,
        entries: &Entries,
        waiters: &[(Index, RequestId)],
    ) -> Result<(), StoreError> {
        let member_changes = self.store().member_changes();
        self.sample_writes(entries, waiters);

        let started = self.shared.clock.now();
        let Self { state, reads, batch, .. } = self;
        state.apply(entries, waiters, |reply, state| reads.add_written(reply, state, batch))?;
        let took = self.shared.clock.now().since(started);
        self.state.operations.note_apply(took);

        if let Some(log_bytes) = self.replay_limit.add(entries.len(), entries.size_bytes(), took) {
            self.store().commit_for_log(log_bytes);
        }

        if self.store().member_changes() != member_changes {
            self.removals.hold(entries, waiters, &mut self.batch);
        }
        self.publish();
        Ok(())
    }

    /// Samples the writes that have a waiter, so that only the proposing node counts each.
    fn sample_writes(&mut self, entries: &Entries, waiters: &[(Index, RequestId)]) {
        let Some(first) = entries.first().map(|entry| entry.at.index.get()) else { return };
        for (index, request_id) in waiters {
            let offset = usize::try_from(index.get().wrapping_sub(first)).ok();
            let entry = offset.and_then(|offset| entries.get(offset));
            if let Some(command) = entry.and_then(command) {
                self.requests += 1;
                self.shared.activity.write(self.requests, request_id, command);
            }
        }
    }

    pub fn must_flush(&self) -> bool {
        self.batch.len() >= REPLIES_PER_BATCH || self.reads.batch_bytes() >= BYTES_PER_BATCH
    }

    /// Publishes the changes of the state, and then sends the collected responses.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        let now = self.shared.clock.now();
        // If the store has failed during a read, only that read's client has been told so far.
        self.check_state(now)?;

        self.follow_cluster();
        if self.completeness.is_replayed(self.applied()) {
            self.finish_state();
        }
        // Other threads trust the published users once the state is complete, so this comes second.
        self.publish_completeness();

        // Before the responses, so that the alarm precedes the next write of the same client.
        self.report_quota(Reporting::OnChange);
        self.notices.report_progress(self.state.store());
        self.note_revision(now);

        self.reads.send(std::mem::take(&mut self.batch));
        self.wake_watches();
        self.work(now)
    }

    pub fn next_check_in(&self) -> Duration {
        self.work_due_in().or_else(|| self.revision_times.due_in()).unwrap_or(IDLE_INTERVAL)
    }

    pub fn check(&mut self) -> Result<(), StoreError> {
        let now = self.shared.clock.now();
        self.check_state(now)?;
        // No entry may follow the sweep or the count that changes the usage.
        if self.store().has_quota_rules() {
            self.report_prefixes(Reporting::OnChange);
        }
        self.note_revision(now);
        self.work(now)
    }

    pub fn applied(&self) -> Index {
        Index::new(self.store().applied_index())
    }

    pub fn stored(&self) -> Index {
        Index::new(self.store().durable().index)
    }

    pub fn is_storing(&self) -> bool {
        // The pause while storing is too long for work that is due, and replaces `next_check_in`.
        self.stored() < self.applied()
            && !self.store().is_commit_deferred()
            && self.work_due_in().is_none()
    }

    /// Returns false while the request must wait for a commit of the state.
    pub fn prepare_snapshot(&self, request: &SendSnapshot) -> bool {
        prepare(request, self.store())
    }

    pub fn snapshot(
        &self,
        request: &SendSnapshot,
    ) -> Result<(Snapshot, snapshot::Snapshot), String> {
        offer(request, self.store(), &self.bootstrap_members)
    }

    /// Replaces the state by a snapshot. `open` opens the new files, and makes them
    /// [adopt](Store::adopt_members) the members that it is given.
    pub fn install<E: From<StoreError>>(
        &mut self,
        received: Received,
        open: impl FnOnce(Option<&[u8]>) -> Result<Store, E>,
    ) -> Result<(), E> {
        self.state.replace(|| open(received.put_in_place()?.as_deref()))?;

        self.adopt_store();
        self.revision_times.interrupt();
        self.archive.forget_states();
        self.watches.replaced(self.store());
        Ok(())
    }

    /// Finishes the sweeps before a graceful stop. Otherwise the state file would end before their
    /// deletions; the log has them in either case.
    pub fn finish_sweeps(&mut self) {
        let store = self.state.store_mut();
        while store.has_sweeping() && store.sweep(self.thresholds.swept_keys).is_ok() {}
    }

    /// Responds to every read and removal that is still pending.
    pub fn reject_pending(&mut self) {
        self.reads.stop();
        self.removals.give_up();
        self.save_times();
    }

    /// Configures a newly opened store, at the start and after a snapshot.
    fn adopt_store(&mut self) {
        let store = self.state.store_mut();
        store.defer_deletions(self.thresholds.swept_keys);
        store.slice_reads(self.thresholds.slice_keys);
        let commits = Arc::clone(&self.commits);
        store.on_commit(move |took| commits.add(took));

        self.notices.follow(store);
        self.sample_changes();
        self.publish();
        self.follow_settings();
        // After the settings, which may turn the audit log off.
        self.state.resume_audit();
    }

    /// Lets the store report its changes, unless the node is replaying the past.
    fn sample_changes(&mut self) {
        if self.completeness.is_complete() {
            let activity = self.shared.activity.clone();
            self.state.store_mut().on_change(move |change| activity.change(change));
        }
    }

    fn publish_completeness(&self) {
        self.shared.has_complete_state.store(self.completeness.is_complete(), Ordering::Release);
    }

    /// Publishes the timeline, the alarm, the members and the users. Must be called whenever the
    /// state has changed, before any response from it is sent.
    fn publish(&mut self) {
        let store = self.state.store();
        self.shared.timeline.follow(store.cluster(), store.revision());
        self.notices.report_alarm(store);
        self.notices.report_quotas(store);

        if !Arc::ptr_eq(&self.published_records, store.member_records()) {
            self.published_records = Arc::clone(store.member_records());
            self.shared.member_records.set(Arc::clone(store.member_records()));
            self.shared.audit.note_member_change();
        }

        if !Arc::ptr_eq(&self.published_auth, store.auth()) {
            let before = std::mem::replace(&mut self.published_auth, Arc::clone(store.auth()));
            self.shared.auth.set(Arc::clone(store.auth()));
            if before.is_enabled() || store.auth().is_enabled() {
                self.offer_token_key();
            }
        }
    }

    fn lacks_token_key(&self) -> bool {
        self.published_auth.is_enabled() && self.published_auth.token_key().is_none()
    }

    /// Gives the loop a key for tokens if the cluster needs one, and takes it back otherwise.
    fn offer_token_key(&mut self) {
        match self.lacks_token_key().then(|| self.host.random_key()).transpose() {
            Ok(key) => self.notices.send(Notice::TokenKey(key)),
            Err(why) => error!("nobody can log in: cannot generate a key for tokens: {why}"),
        }
    }

    /// Passes changes of the members and the settings on.
    fn follow_cluster(&mut self) {
        if !self.notices.report_members(self.state.store()) {
            return;
        }

        self.follow_settings();
        self.log_changes();
        // The members can be decoded, or this node would not have started.
        if let Ok(membership) = self.membership() {
            // Respond first: the request may have come through the node that is disconnected next.
            self.removals.release(&membership);
            self.peers.follow(&membership);
            self.follow_memory_limit(&membership.voters);
        }
    }

    /// Follows the node's memory with its own limit, and with the defaults that depend on it.
    fn follow_node_memory(&mut self) {
        let Some(node_bytes) = self.shared.settings.memory_bytes() else { return };
        if self.memory_limit.resize(state_memory_bytes(node_bytes)) {
            self.follow_settings();
        }
    }

    fn follow_memory_limit(&mut self, voters: &[u64]) {
        let store = self.state.store_mut();
        self.shared.request_memory.set_state_bytes(store.memory_bytes());
        let (member, bytes) = self.memory_limit.of_cluster(store, voters, &self.shared.running);

        // A follower would otherwise compact for the lower limit when it is elected.
        if bytes > store.memory_limit_bytes() {
            self.notices.send(Notice::ExcessHistory(None));
        }
        store.limit_memory(member, bytes);
    }

    fn follow_settings(&mut self) {
        let store = self.state.store_mut();
        let stored = store.settings();
        let values = self.shared.settings.values(&stored);

        // Every setting except `keep-revisions` has a value.
        store.keep_revisions(values.get(Setting::KeepRevisions));
        let value = |setting| values.get(setting).unwrap_or_default();
        store.keep_bytes(value(Setting::KeepSize));
        store.keep_memory(value(Setting::KeepMemory));
        let caches = CacheSizes::of(&values);
        store.resize_caches(caches.recent, caches.read);

        self.shared.settings.follow(&values);
        self.shared.audit.set_size(value(Setting::AuditSize));
        self.shared.memory.set_limit(value(Setting::MaxAnswerMemory));
        self.shared.request_memory.follow_settings();

        let entries = value(Setting::LogKeepEntries);
        let bytes = value(Setting::LogKeepSize);
        self.archive.configure(self.shared.clock.now(), value(Setting::BackupMaxAge));
        self.replay_limit.retention = LogRetention { entries, bytes };
        self.retain_log(self.shared.clock.now());

        let is_count_set = stored.get(Setting::LogKeepEntries).is_some();
        let is_alone = self.membership().is_ok_and(|it| it.voters.len() + it.learners.len() == 1);
        self.extra_log.is_enabled =
            self.upkeep.policy.keeps_extra_log && !is_count_set && !is_alone;
        self.retain_for_absent_members();

        // A follower keeps the last excess until it leads, but the limits may have changed.
        self.notices.send(Notice::ExcessHistory(None));

        self.host.follow_settings(&stored);
        self.watches.follow(values);
    }

    fn retain_for_absent_members(&mut self) {
        let store = self.state.store();
        if self.extra_log.update(store.size_in_use(), store.free_bytes()) {
            self.notices.send(Notice::ExtraLog(self.extra_log.bytes));
        }
    }

    /// Retains the log that the settings and a continuous backup ask for, if the disk has space.
    fn retain_log(&mut self, now: Time) {
        let free_bytes = self.store().free_bytes();
        let retention = log_space::retention_within(self.replay_limit.retention, free_bytes);
        self.notices.report_log_retention(retention);

        let after = self.archive.retained_after(now, free_bytes);
        if std::mem::replace(&mut self.retained_after, after) != after {
            self.notices.send(Notice::Archived(after));
        }
    }

    /// Logs changes of the members and settings, except those that a node replays from the past.
    fn log_changes(&mut self) {
        if self.completeness.is_complete()
            && let Ok(membership) = self.membership()
        {
            self.change_log.note(&membership, self.state.store().settings());
        }
    }

    fn membership(&self) -> Result<Membership, RpcError> {
        membership(self.store(), &self.bootstrap_members)
    }

    /// Lets stale reads and watches use the state from now on.
    fn finish_state(&mut self) {
        // After a crash, the log may not show that the entries of the catch-up are committed.
        self.store().commit_soon();

        if std::mem::take(&mut self.completeness) == Completeness::CatchingUp {
            self.host.caught_up();
        }
        self.notices.send(Notice::CompleteState(true));
        self.watches.open();
        self.sample_changes();
        self.note_revision(self.shared.clock.now());
        self.log_changes();
    }

    /// Records when the revision was reached, unless the node is replaying the past.
    fn note_revision(&mut self, now: Time) {
        // After a crash, entries that were acknowledged long ago may be committed only now.
        if let Some(logged) = self.logged {
            self.revision_times.interrupt();
            self.logged = (self.applied() < logged).then_some(logged);
        }

        let revision = self.store().revision();
        let timeline = self.store().cluster().timeline.id();
        if self.completeness.is_complete() && self.revision_times.is_new(timeline, revision) {
            let now = Moment { time: now, unix_millis: self.shared.clock.unix_millis() };
            self.revision_times.note(now, timeline, revision);
        }

        if self.revision_times.is_due(now) {
            self.save_times();
        }
    }

    fn save_times(&mut self) {
        self.revision_times.save(self.shared.clock.now(), |times| self.host.save_times(times));
    }

    fn report_quota(&mut self, reporting: Reporting) {
        // A state that is being replayed may be over a quota that no longer applies.
        if self.completeness.is_complete()
            && let Some(notice) =
                self.upkeep.due_alarm(self.state.store(), self.state.node_id(), reporting)
        {
            self.notices.send(notice);
        }

        // The removal of the last rule may leave a command with the event loop. That is harmless,
        // because the store ignores the states of prefixes without a limit.
        if self.store().has_quota_rules() {
            self.report_prefixes(reporting);
        }
    }

    /// Advances the count of the limited prefixes, and reports what their usage calls for.
    #[inline(never)]
    fn report_prefixes(&mut self, reporting: Reporting) {
        self.state.store_mut().count_usage(self.thresholds.swept_keys);
        if !self.completeness.is_complete() {
            return;
        }

        let store = self.state.store();
        if let Some(notice) = self.upkeep.due_prefix_states(store, reporting) {
            self.notices.send(notice);
        }
        if let Some(oldest) = self.upkeep.urgent_compaction(store) {
            self.notices.send(Notice::ExcessHistory(Some(oldest)));
        }
    }

    /// Tells the event loop how far the state is, if no commit is about to tell it.
    fn report_applied(&mut self) {
        if self.store().is_commit_deferred() {
            // The loop concludes that it has the member records up to this index.
            self.follow_cluster();
            self.notices.send(Notice::AppliedIndex(self.applied()));
        }
    }

    /// Fails if the store has failed. Otherwise runs the periodic work that is due.
    fn check_state(&mut self, now: Time) -> Result<(), StoreError> {
        self.store().check()?;
        self.removals.expire(now);
        if now >= self.period_ends_at {
            self.period_ends_at = self.shared.activity.begin_period(now);
        }
        self.retain_log(now);

        if self.upkeep.starts_round(now) {
            self.follow_node_memory();

            // No log entry tells that a voter has stopped or returned.
            if let Ok(membership) = self.membership() {
                self.follow_memory_limit(&membership.voters);
            }

            self.report_applied();
            self.report_quota(Reporting::Repeat);
            self.retain_for_absent_members();

            self.state.store_mut().sweep_compacted();
            if let Some(oldest) = self.upkeep.due_compaction(now, self.state.store()) {
                self.notices.send(Notice::ExcessHistory(Some(oldest)));
            }

            // A leader change may have lost the proposal of the last key.
            if self.lacks_token_key() {
                self.offer_token_key();
            }
        }
        Ok(())
    }

    /// Does a slice of the background work: sweeps and waiting reads. The thread calls this
    /// whenever it has sent its responses, and repeatedly while it is idle.
    fn work(&mut self, now: Time) -> Result<(), StoreError> {
        if self.store().has_sweeping() {
            self.state.store_mut().sweep(self.thresholds.swept_keys)?;
            self.wake_watches();
        }
        self.reads.resume(now, &self.state)
    }

    /// Returns when [`work`](Self::work) is needed, if it is.
    fn work_due_in(&self) -> Option<Duration> {
        let has_work = self.store().has_sweeping() || self.store().is_counting_usage();
        if has_work { Some(Duration::ZERO) } else { self.reads.due_in() }
    }

    fn wake_watches(&self) {
        self.watches.applied(self.store().position().term);
    }
}

/// Returns the feature level and timeline of the cluster, as the store has them.
pub fn version(store: &Store) -> ClusterVersion {
    let cluster = store.cluster();
    ClusterVersion { feature_level: cluster.feature_level, timeline: cluster.timeline.id() }
}

/// Returns the members of a state, which are `bootstrap_members` until they change.
pub fn membership(
    store: &Store,
    bootstrap_members: &ClusterConfig,
) -> Result<Membership, RpcError> {
    let members = read_members(store.members(), bootstrap_members)
        .map_err(|reason| RpcError::Internal { reason })?;
    let voters = members.members().filter(|id| !members.learners.contains(id));
    let learners = members.learners.iter().copied();

    Ok(Membership::new(
        store.applied_index(),
        voters.map(NodeId::get).collect(),
        learners.map(NodeId::get).collect(),
        store.member_records().as_ref().clone(),
    ))
}

pub fn member_names(store: &Store) -> BTreeMap<NodeId, String> {
    let profiles = store.member_profiles().0.into_iter();
    profiles.map(|(id, profile)| (NodeId::new(id), profile.name)).collect()
}
