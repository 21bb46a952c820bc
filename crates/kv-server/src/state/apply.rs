//! [`KvBackend`]: the store behind the apply thread of the node. Applies committed entries, and
//! answers the waiting requests.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use handoff::Sender;
use kv_proto::admin::{Health, Membership, ReportTopic, Trace};
use kv_proto::auth::{AUTH_LEVEL, AuthCall, AuthReply};
use kv_proto::keyring::{KeyringCall, KeyringReply};
use kv_proto::{
    AdminCall, AdminReply, AlarmCommand, BackupRequest, FEATURE_LEVEL, Header, RpcError, RpcReply,
    Setting,
};
use kv_store::{Auth, Clock as StoreClock, Store, StoreError};
use log::error;
use raft_core::{Entries, Index, NodeId, SendSnapshot, Snapshot};
use raft_node::replica::{LogRetention, Stage, StageEvent};
use raft_node::{Backend, Clock, ClusterVersion, Histogram, Problem, SyncTimes};

use crate::audit::{AuditThread, Client};
use crate::auth::{Job, Passwords, Tokens, random_key};
use crate::clients::{Replies, Reply};
use crate::cluster::peers::Peers;
use crate::cluster::settings::{CacheSizes, SettingsInForce};
use crate::replica::{
    Deadline, Event, Inspection, KvApplication, Notice, PendingQuery, Query, RequestId,
};
use crate::snapshots::{OutboundSnapshots, Pieces, Received, StateFile, offer, read_members};
use crate::state::auth_calls::{AuthCalls, Step};
use crate::state::backups::{Backups, Work};
use crate::state::change_log::ChangeLog;
use crate::state::completeness::Completeness;
use crate::state::history_reach::HistoryReach;
use crate::state::reads::{Keys, ReadRequest, Reads};
use crate::state::removals::{Removals, has_left};
use crate::state::revision_times::RevisionTimes;
use crate::state::state_machine::{StateMachine, member_names, version};
use crate::watches::WatchThread;

/// The most answers that are collected before they are sent.
const REPLIES_PER_BATCH: usize = 128;

/// The same in bytes.
const BYTES_PER_BATCH: usize = 1 << 20;

/// The time between two checks whether there is too much history.
const HISTORY_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which an idle thread checks the store.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// A deletion of more keys is swept in the background, this many at a time. That takes about a
/// millisecond.
const SWEPT_KEYS: usize = 1024;

/// The store of a node, with the threads that read from it.
#[derive(Debug)]
pub struct KvBackend {
    state_machine: StateMachine,
    file: StateFile,
    replies: Replies,
    batch: Vec<Reply>,
    removals: Removals,
    reads: Reads,
    backups: Backups,
    passwords: Passwords,
    audit: AuditThread,
    tokens: Tokens,
    /// The users and roles that other threads know.
    known_auth: Arc<Auth>,
    /// The encoded profiles whose names the network has.
    known_profiles: Vec<u8>,
    watches: Option<WatchThread>,
    outbound: OutboundSnapshots,
    events: Sender<Event>,
    peers: Peers,
    /// How many changes of the members the event loop knows.
    known_changes: u64,
    /// The term of the last applied entry, as the event loop knows it.
    known_term: u64,
    /// The clock of the store as the event loop knows it.
    known_clock: StoreClock,
    /// When the size of the history was last checked.
    history_checked_at: Instant,
    history_reach: HistoryReach,
    settings: Option<SettingsInForce>,
    /// How long it took to make batches durable in the store's file.
    commits: Arc<Histogram>,
    sync_times: Arc<SyncTimes>,
    keeps_alarms: bool,
    /// The minimum time between two reports of excess history, and when the last one was.
    compaction_interval: Duration,
    excess_reported_at: Instant,
    /// The change of the alarms that the event loop was last asked for.
    due_alarm: Option<AlarmCommand>,
    completeness: Completeness,
    change_log: ChangeLog,
    revision_times: RevisionTimes,
    reports: Option<crossbeam_channel::Sender<ReportRequest>>,
}

/// An authorised request for a report, which another thread writes.
#[derive(Debug)]
pub(crate) struct ReportRequest {
    pub(crate) request_id: RequestId,
    pub(crate) header: Header,
    pub(crate) topic: ReportTopic,
}

/// See [`KvBackend::attach`].
pub(crate) struct ServerParts {
    pub(crate) watches: WatchThread,
    pub(crate) settings: SettingsInForce,
    pub(crate) sync_times: Arc<SyncTimes>,
    pub(crate) keeps_alarms: bool,
    pub(crate) compaction_interval: Duration,
    pub(crate) completeness: Completeness,
    pub(crate) peers: Peers,
    pub(crate) tokens: Tokens,
    pub(crate) reports: crossbeam_channel::Sender<ReportRequest>,
}

impl KvBackend {
    /// Starts the threads that read from `store`, whose file is `file`.
    ///
    /// - `identity` is the header of every answer, without its revision and term.
    /// - `clock` is the clock of the replica, which measures the timeouts of requests.
    /// - `replies` takes the answers.
    /// - `events` leads to the event loop, which hears when the disk has no space.
    /// - `outbound` has the progress of snapshots to other nodes.
    ///
    /// # Errors
    ///
    /// If the operating system refuses a thread.
    pub fn start(
        store: Store,
        file: StateFile,
        identity: Header,
        clock: Clock,
        replies: Replies,
        events: Sender<Event>,
        outbound: OutboundSnapshots,
    ) -> io::Result<Self> {
        let data_dir = file.dir.clone();
        let mut backend = Self {
            peers: Peers::new(identity.node_id, file.started_with.clone(), events.clone()),
            file,
            removals: Removals::new(replies.clone()),
            reads: Reads::start(replies.clone(), clock)?,
            audit: AuditThread::start(replies.audit.clone(), &data_dir, identity.node_id)?,
            backups: Backups::start(replies.clone(), clock, data_dir)?,
            passwords: Passwords::start(replies.clone(), clock)?,
            tokens: Tokens::default(),
            known_auth: Arc::default(),
            known_profiles: Vec::new(),
            state_machine: StateMachine::new(store, identity),
            replies,
            batch: Vec::new(),
            watches: None,
            outbound,
            events,
            known_changes: 0,
            known_term: 0,
            known_clock: StoreClock::default(),
            history_checked_at: Instant::now(),
            history_reach: HistoryReach::default(),
            settings: None,
            commits: Arc::default(),
            sync_times: Arc::default(),
            keeps_alarms: false,
            compaction_interval: Duration::ZERO,
            excess_reported_at: Instant::now(),
            due_alarm: None,
            completeness: Completeness::Complete,
            change_log: ChangeLog::default(),
            revision_times: RevisionTimes::default(),
            reports: None,
        };
        backend.listen_to_store();
        backend.publish();
        Ok(backend)
    }

    /// Connects the backend to the other parts of a running server, and makes it follow the
    /// settings and members of the cluster. Tests of the backend alone do without.
    pub(crate) fn attach(&mut self, parts: ServerParts) {
        (self.watches, self.settings) = (Some(parts.watches), Some(parts.settings));
        (self.sync_times, self.keeps_alarms) = (parts.sync_times, parts.keeps_alarms);
        self.compaction_interval = parts.compaction_interval;
        (self.completeness, self.peers) = (parts.completeness, parts.peers);
        (self.tokens, self.reports) = (parts.tokens, Some(parts.reports));
        self.notify(Notice::CompleteState(self.completeness.is_complete()));
        self.known_changes = u64::MAX;
        self.report_members();
        // After the settings, which may turn it off.
        self.state_machine.audit_to(self.replies.audit.clone());
    }

    fn notify(&self, notice: Notice) {
        // An error means that the loop has stopped; then the notice is not needed.
        let _ = self.events.send(Event::Notice(notice));
    }

    /// Lets stale reads and watches use the state from now on.
    fn finish_state(&mut self) {
        self.completeness.finish();
        self.notify(Notice::CompleteState(true));
        self.watches.iter().for_each(WatchThread::open);
        self.note_revision();
        self.log_changes();
    }

    /// Records when the revision was reached, unless the node is replaying the past.
    fn note_revision(&mut self) {
        let revision = self.state_machine.store().revision();
        if self.completeness.is_complete() && self.revision_times.is_new(revision) {
            self.revision_times.note(Instant::now(), revision);
        }
    }

    /// Logs changes of the members and settings, except those that a node replays from the past.
    fn log_changes(&mut self) {
        if self.completeness.is_complete()
            && let Ok(membership) = self.membership()
        {
            self.change_log.note(&membership, self.state_machine.store().settings());
        }
    }

    /// Notifies the loop from now on when the disk has no space for the store, and measures the
    /// commits of its file. Lets the store leave large deletions to [`work`](Self::work).
    fn listen_to_store(&mut self) {
        self.state_machine.store_mut().defer_deletions(SWEPT_KEYS);
        let commits = Arc::clone(&self.commits);
        self.state_machine.store().on_commit(move |took| commits.add(took));
        let events = self.events.clone();
        // An error means that the loop has stopped; then the event is not needed.
        let notify = move |waits| _ = events.send(Event::StateRoom(waits));
        self.state_machine.store().on_full_disk(notify);
    }

    /// Must be called whenever the state has changed, before any response from it is sent.
    fn publish(&mut self) {
        let store = self.state_machine.store();
        self.replies.timeline.follow(store.cluster(), store.revision());
        if !Arc::ptr_eq(&self.known_auth, store.auth()) {
            let before = std::mem::replace(&mut self.known_auth, Arc::clone(store.auth()));
            self.replies.auth.set(Arc::clone(store.auth()));
            if before.is_enabled() || store.auth().is_enabled() {
                self.offer_token_key();
            }
        }
    }

    /// Gives the loop a key for tokens if the cluster needs one, and takes it back otherwise.
    fn offer_token_key(&self) {
        let is_missing = self.known_auth.is_enabled() && self.known_auth.token_key().is_none();
        match is_missing.then(random_key).transpose() {
            Ok(key) => self.notify(Notice::TokenKey(key)),
            Err(why) => error!("nobody can log in: cannot generate a key for tokens: {why}"),
        }
    }

    /// Answers a login, or a question about users.
    fn auth(&mut self, request_id: RequestId, header: Header, deadline: Deadline, call: AuthCall) {
        let ttl = self.settings.as_ref().map(|it| it.get(Setting::AuthTokenTtl));
        let calls = AuthCalls {
            auth: self.state_machine.store().auth(),
            tokens: &self.tokens,
            token_ttl_millis: ttl.unwrap_or(u64::MAX),
            principal: request_id.principal,
        };
        let response = move |result: Result<AuthReply, RpcError>| {
            let reply = |it| (header, RpcReply::Admin(Box::new(AdminReply::Auth(it))));
            Reply { request_id, result: result.map(reply) }
        };
        let holder = match &call {
            AuthCall::Keyring(KeyringCall::Issue(user)) => Some(user.clone()),
            _ => None,
        };
        match calls.answer(call) {
            Ok(Step::Slow(task)) => {
                self.passwords.submit(Job { request_id, header, deadline, task });
            }
            Ok(Step::Search(query)) => {
                let replies = self.replies.clone();
                let respond = move |page: Result<_, _>| {
                    replies.send(vec![response(page.map(AuthReply::Audit))]);
                };
                self.audit.search(query, respond);
            }
            Ok(Step::Done(reply)) => {
                if let (Some(user), AuthReply::Keyring(KeyringReply::Issued(it))) = (holder, &reply)
                {
                    self.replies.audit.issued(self.client(request_id), &user, it.serial);
                }
                self.batch.push(response(Ok(reply)));
            }
            Err(error) => self.batch.push(response(Err(error))),
        }
    }

    /// Returns the sender of a request, for the audit log.
    fn client(&self, request_id: RequestId) -> Client<'_> {
        let name = self.state_machine.store().auth().name_of(request_id.principal);
        Client { name, source: request_id.source }
    }

    /// Passes the settings in force on to the parts of the node.
    fn follow_settings(&mut self) {
        let Some(settings) = &self.settings else { return };
        let values = settings.values(&self.state_machine.store().settings());
        // Except for this one, every setting has a value.
        self.state_machine.store_mut().keep_revisions(values.get(Setting::KeepRevisions));
        let value = |setting| values.get(setting).unwrap_or_default();
        self.state_machine.store_mut().keep_bytes(value(Setting::KeepSize));
        self.state_machine.store_mut().keep_memory(value(Setting::KeepMemory));
        let caches = CacheSizes::of(&values);
        self.state_machine.store_mut().resize_caches(caches.recent, caches.read);
        settings.follow(&values);
        self.replies.audit.set_size(value(Setting::AuditSize));
        self.replies.memory().set_limit(value(Setting::MaxAnswerMemory));
        self.watches.iter().for_each(|watches| watches.follow(values.clone()));
        let bytes = value(Setting::LogKeepSize);
        let retention = LogRetention { entries: value(Setting::LogKeepEntries), bytes };
        self.notify(Notice::LogRetention(retention));
        self.outbound.limit_rate(NonZeroU64::new(value(Setting::SnapshotRate)));
    }

    /// Answers a request of an operator.
    fn admin(&self, call: AdminCall) -> Result<AdminReply, RpcError> {
        match call {
            // The event loop has done it.
            AdminCall::TransferLeadership { .. } => Ok(AdminReply::LeadershipTransferred),
            AdminCall::Settings => {
                let set = self.state_machine.store().settings();
                let in_force = self.settings.as_ref().map(|settings| settings.values(&set));
                Ok(AdminReply::Settings { in_force: in_force.unwrap_or_default(), set })
            }
            AdminCall::Membership => self.membership().map(AdminReply::Membership),
            AdminCall::SyncTime { index } => {
                let took = self.sync_times.of(Index::new(index));
                let micros = took.and_then(|took| took.as_micros().try_into().ok());
                Ok(AdminReply::SyncTime { micros })
            }
            AdminCall::RevisionAgo { millis } => {
                let ago = Duration::from_millis(millis);
                Ok(AdminReply::RevisionAgo(self.revision_times.at(Instant::now(), ago)))
            }
            AdminCall::RevisionAge { revision } => {
                let age = self.revision_times.age(Instant::now(), revision);
                Ok(AdminReply::RevisionAge {
                    millis: age.and_then(|it| it.as_millis().try_into().ok()),
                })
            }
            other => Err(RpcError::Internal { reason: format!("{other:?} has no reply") }),
        }
    }

    /// Completes the event loop's part of the node's health.
    fn health(&self, mut health: Health) -> Health {
        let cluster = self.state_machine.store().cluster();
        health.timeline = cluster.timeline.id();
        health.feature_level = cluster.feature_level;
        health.supported_level = FEATURE_LEVEL;
        health.has_complete_state = self.completeness.is_complete();
        health.is_importing = cluster.is_importing;
        health.alarms = self.state_machine.store().alarms().iter().map(|(kind, _)| kind).collect();
        health.alarms.dedup();
        let store = self.state_machine.store();
        (health.revision, health.keys) = (store.revision(), store.stats().live_keys);
        health.size_in_use = store.size_in_use();
        health
    }

    fn membership(&self) -> Result<Membership, RpcError> {
        let store = self.state_machine.store();
        let members = read_members(store.members(), &self.file.bootstrap_members)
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

    /// Notifies the loop if the members or their addresses have changed, and follows the settings.
    fn report_members(&mut self) {
        let store = self.state_machine.store();
        if store.member_changes() == self.known_changes {
            return;
        }
        self.known_changes = store.member_changes();
        self.follow_settings();
        self.log_changes();
        let store = self.state_machine.store();
        let records = Arc::clone(store.member_records());
        self.notify(Notice::Members(records));
        // The members can be decoded, or this node would not have started.
        if let Ok(membership) = self.membership() {
            // First, because the request may have come through the node that is now disconnected.
            self.removals.release(&membership);
            self.peers.follow(&membership);
        }
    }

    /// Notifies the loop if an entry of a new term was applied. Follows the report of members.
    fn report_term(&mut self) {
        let term = self.state_machine.store().position().term;
        if std::mem::replace(&mut self.known_term, term) != term {
            self.notify(Notice::AppliedTerm(term));
        }
    }

    /// Notifies the loop if the clock of the store has advanced, or is needed from now on.
    fn report_clock(&mut self) {
        let clock = self.state_machine.store().clock();
        if clock != self.known_clock {
            self.known_clock = clock;
            self.notify(Notice::Clock(clock));
        }
    }

    /// Notifies the loop if the store has passed its quota, in either direction. With `repeats`, it
    /// does so again, because a leader change may have lost the command.
    fn report_quota(&mut self, repeats: bool) {
        let (Some(settings), store) = (&self.settings, self.state_machine.store()) else { return };
        // A state that is being replayed may be over a quota that no longer applies.
        if !self.completeness.is_complete() || store.cluster().feature_level < AUTH_LEVEL {
            return;
        }
        let own = self.state_machine.header(0).node_id;
        let due = store.due_alarm(settings.get(Setting::Quota), own, !self.keeps_alarms);
        if std::mem::replace(&mut self.due_alarm, due) != due || repeats && due.is_some() {
            self.notify(Notice::Alarm(due));
        }
    }

    /// Notifies the loop now and then if there is too much history, or no key for tokens.
    fn report_due_commands(&mut self) {
        if self.history_checked_at.elapsed() < HISTORY_INTERVAL {
            return;
        }
        self.history_checked_at = Instant::now();
        self.report_quota(true);
        self.state_machine.store_mut().sweep_compacted();
        let store = self.state_machine.store();
        self.history_reach.note(Instant::now(), store.revision(), store.compacted_revision());
        let is_due = self.excess_reported_at.elapsed() >= self.compaction_interval;
        if let Some(oldest) = store.excess().filter(|_| is_due) {
            self.excess_reported_at = Instant::now();
            self.notify(Notice::ExcessHistory(oldest));
        }
        // A change of the leader may have lost the last one.
        if self.known_auth.is_enabled() && self.known_auth.token_key().is_none() {
            self.offer_token_key();
        }
    }

    fn check_state(&mut self) -> Result<(), Problem> {
        self.state_machine.store().check().map_err(|error| failed(&error))?;
        self.report_due_commands();
        self.removals.expire();
        Ok(())
    }

    /// Does a slice of the work that no request has just asked for. The thread calls it whenever it
    /// has sent its responses, and again and again while it is idle.
    fn work(&mut self) -> Result<(), Problem> {
        if self.state_machine.store().has_sweeping() {
            self.state_machine.store_mut().sweep(SWEPT_KEYS).map_err(|error| failed(&error))?;
            self.wake_watches();
        }
        self.reads.resume(&self.state_machine).map_err(|error| failed(&error))
    }

    /// Returns when [`work`](Self::work) is needed, if it is.
    fn work_due_in(&self) -> Option<Duration> {
        let has_sweeping = self.state_machine.store().has_sweeping();
        has_sweeping.then_some(Duration::ZERO).or_else(|| self.reads.due_in())
    }

    fn wake_watches(&self) {
        if let Some(watches) = &self.watches {
            watches.applied(self.state_machine.store().position().term);
        }
    }

    fn read(
        &mut self,
        request_id: RequestId,
        keys: Keys,
        term: u64,
        deadline: Deadline,
    ) -> Result<(), Problem> {
        let request = ReadRequest { request_id, keys, term, deadline, long: None };
        self.reads.add(request, &self.state_machine, &mut self.batch).map_err(|it| failed(&it))
    }

    fn back_up(&self, request_id: RequestId, backup: BackupRequest, term: u64, deadline: Deadline) {
        let BackupRequest { piece, consistency } = backup;
        let store = self.state_machine.store();
        let snapshots = if piece == 0 { store.snapshots() } else { None };
        if piece == 0 {
            self.replies.audit.administered(self.client(request_id), "backup");
        }
        let header = self.state_machine.header(term);
        self.backups.submit(Work { request_id, piece, consistency, header, deadline, snapshots });
    }
}

impl Backend for KvBackend {
    type Application = KvApplication;
    type SnapshotFiles = StateFile;
    type Pieces = Pieces;

    fn apply(
        &mut self,
        entries: &Entries,
        waiters: Vec<(Index, RequestId)>,
    ) -> Result<(), Problem> {
        let member_changes = self.state_machine.store().member_changes();
        self.state_machine.apply(entries, &waiters, &mut self.batch).map_err(|it| failed(&it))?;
        if self.state_machine.store().member_changes() != member_changes {
            self.removals.hold(entries, &waiters, &mut self.batch);
        }
        self.publish();
        Ok(())
    }

    fn query(&mut self, query: PendingQuery) -> Result<(), Problem> {
        let PendingQuery { waiter: request_id, query, term, deadline } = query;
        if let Err(error) = self.state_machine.authorize(request_id.principal, &query) {
            self.replies.audit.denied_query(self.client(request_id), &query, &error);
            self.batch.push(Reply { request_id, result: Err(error) });
            return Ok(());
        }
        match query {
            Query::Range(query) => {
                return self.read(request_id, Keys::Range(query), term, deadline);
            }
            Query::Lease(query, leader_time) => {
                self.batch.push(self.state_machine.lease(request_id, &query, leader_time, term));
            }
            Query::Transaction(bytes) => {
                return self.read(request_id, Keys::Transaction(bytes), term, deadline);
            }
            Query::Time => self.batch.push(self.state_machine.time(request_id, term)),
            Query::Status(Some(mut status)) => {
                status.node.sending = self.outbound.sending();
                if let Ok(membership) = self.membership() {
                    status.members.retain(|member| !has_left(member.id, &membership));
                }
                self.batch.push(self.state_machine.status(request_id, *status));
            }
            Query::Status(None) => {
                let reason = "the event loop did not fill in the status".to_owned();
                self.batch.push(Reply { request_id, result: Err(RpcError::Internal { reason }) });
            }
            Query::Backup(backup) => self.back_up(request_id, backup, term, deadline),
            Query::Digests(difference) => {
                self.batch.push(self.state_machine.digests(request_id, term, difference));
            }
            Query::Inspect(inspector, replica) => {
                let (store, commits) = (self.state_machine.store(), &*self.commits);
                let is_complete = self.completeness.is_complete();
                if let Some(replica) = &replica {
                    let history = self.history_reach.at(Instant::now(), store.compacted_revision());
                    inspector.0(Inspection { replica, store, is_complete, commits, history });
                }
            }
            Query::Admin(AdminCall::Report(topic)) => {
                let header = self.state_machine.header(term);
                let request = ReportRequest { request_id, header, topic };
                if self.reports.as_ref().is_none_or(|it| it.try_send(request).is_err()) {
                    self.batch.push(Reply { request_id, result: Err(RpcError::Busy) });
                }
            }
            Query::Admin(call) => {
                if matches!(call, AdminCall::TransferLeadership { .. }) {
                    self.replies.audit.administered(self.client(request_id), "transfer-leader");
                }
                let header = self.state_machine.header(term);
                let reply = self.admin(call).map(|it| (header, RpcReply::Admin(Box::new(it))));
                self.batch.push(Reply { request_id, result: reply });
            }
            Query::Health(health) => {
                let header = self.state_machine.header(term);
                let reply = RpcReply::Admin(Box::new(AdminReply::Health(self.health(*health))));
                self.batch.push(Reply { request_id, result: Ok((header, reply)) });
            }
            Query::Trace(index, stages) => {
                let header = self.state_machine.header(term);
                let trace = Trace::new(index.get(), stages.iter().map(proto_stage).collect());
                let reply = RpcReply::Admin(Box::new(AdminReply::Traced(trace)));
                self.batch.push(Reply { request_id, result: Ok((header, reply)) });
            }
            Query::Auth(call) => {
                self.auth(request_id, self.state_machine.header(term), deadline, *call);
            }
            // The node has the permission now. Every client retries this error immediately.
            Query::Denied(_) => {
                self.batch.push(Reply { request_id, result: Err(RpcError::Overwritten) });
            }
            Query::Redirect(error) => self.batch.push(Reply { request_id, result: Err(error) }),
            Query::CaughtUp => self.finish_state(),
        }
        Ok(())
    }

    fn must_flush(&self) -> bool {
        self.batch.len() >= REPLIES_PER_BATCH || self.reads.batch_bytes() >= BYTES_PER_BATCH
    }

    fn flush(&mut self) -> Result<(), Problem> {
        // A failure of the store behind a read was only answered to the client so far: it must also
        // end the process.
        self.check_state()?;
        self.report_members();
        if self.completeness.is_replayed(self.applied()) {
            self.finish_state();
        }
        self.report_term();
        self.report_clock();
        self.note_revision();
        // Before the responses, so that the alarm precedes the next write of the same client.
        self.report_quota(false);
        self.reads.send(std::mem::take(&mut self.batch));
        self.wake_watches();
        self.work()
    }

    fn next_check_in(&self) -> Duration {
        self.work_due_in().unwrap_or(IDLE_INTERVAL)
    }

    fn check(&mut self) -> Result<(), Problem> {
        self.check_state()?;
        self.work()
    }

    fn applied(&self) -> Index {
        self.state_machine.applied()
    }

    fn stored(&self) -> Index {
        self.state_machine.stored()
    }

    fn is_storing(&self) -> bool {
        // The pause while storing is too long for work that is due, and replaces `next_check_in`.
        self.stored() < self.applied() && self.work_due_in().is_none()
    }

    fn version(&self) -> ClusterVersion {
        version(self.state_machine.store())
    }

    fn changed_names(&mut self) -> Option<BTreeMap<NodeId, String>> {
        let store = self.state_machine.store();
        if self.known_profiles == store.encoded_member_profiles() {
            return None;
        }
        self.known_profiles = store.encoded_member_profiles().to_vec();
        Some(member_names(store))
    }

    fn is_unwritten(&self) -> bool {
        let store = self.state_machine.store();
        store.revision() == kv_proto::Revision::FRESH && store.auth().changes() == 0
    }

    fn snapshot(&mut self, request: &SendSnapshot) -> Result<(Snapshot, Pieces), String> {
        let store = self.state_machine.store();
        let (snapshot, content) = offer(request, store, &self.file.bootstrap_members)?;
        Ok((snapshot, self.outbound.pieces(request.to, content)))
    }

    fn install(&mut self, received: Received) -> Result<(), Problem> {
        let file = &self.file;
        self.state_machine
            .replace(|store| file.install(store, received))
            .map_err(|error| failed(&error))?;
        self.listen_to_store();
        self.publish();
        // The members of the snapshot may be others.
        self.known_changes = u64::MAX;
        self.watches.iter().for_each(|watches| watches.replaced(self.state_machine.store()));
        Ok(())
    }

    fn stop(mut self) {
        // Otherwise the state file would end before the deletion. The log has it in either case.
        let store = self.state_machine.store_mut();
        while store.has_sweeping() && store.sweep(SWEPT_KEYS).is_ok() {}
        self.stop_after_halt();
    }

    fn stop_after_halt(self) {
        let Self { state_machine, reads, backups, watches, .. } = self;
        reads.stop();
        // They keep the state file open.
        drop(watches);
        // The store is dropped first, because that ends the wait of a backup for space in its file.
        drop(state_machine);
        backups.stop();
    }
}

/// Returns a stage of a write as clients get it.
fn proto_stage(stage: &Stage) -> kv_proto::admin::Stage {
    let event = match stage.event {
        StageEvent::Durable(node) => kv_proto::admin::StageEvent::Durable { node: node.get() },
        StageEvent::Committed => kv_proto::admin::StageEvent::Committed,
        StageEvent::Applied => kv_proto::admin::StageEvent::Applied,
    };
    let after_micros = u64::try_from(stage.after.as_micros()).unwrap_or(u64::MAX);
    kv_proto::admin::Stage::new(event, after_micros)
}

/// The store has failed. Its memory may hold a half-applied entry, so the node must not answer from
/// it. Nothing is lost, because the log has all entries.
fn failed(error: &StoreError) -> Problem {
    match error {
        StoreError::Removed { file } => Problem::FileMissing(file.display().to_string()),
        other => Problem::StateFailed(other.to_string()),
    }
}
