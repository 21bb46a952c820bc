//! [`KvBackend`]: gives the [`Applier`] its threads and files, and `raft-driver` its backend.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use handoff::Sender;
use kv_gateway::Gate;
use kv_node::apply::{
    Applier, CertificateTerms, Completeness, Host, Parts, ReportTask, SavedTimes, Task, Thresholds,
    member_names, version,
};
use kv_node::maintenance::Policy;
use kv_node::peers::Peers;
use kv_node::replica::{Event, KvApplication, PendingQuery, RequestId};
use kv_node::reply::Replies;
use kv_node::shared::SharedState;
use kv_node::snapshots::Received;
use kv_proto::auth::Secret;
use kv_proto::certificates::IssuedCertificate;
use kv_proto::keyring::{TokenHash, UserCertificate};
use kv_proto::{ClusterSettings, Header, Revision, RpcError, Sending};
use kv_store::{Auth, MANIFEST_FILE, Store, StoreError};
use log::{info, warn};
use raft_core::{Entries, Index, NodeId, SendSnapshot, Snapshot};
use raft_driver::{Backend, ClusterVersion, LogReader, Problem, ReservedThread, SyncTimes};
use raft_net_tcp::SnapshotSender;

use super::audit::AuditThread;
use super::backups::Backups;
use super::log_reads::LogReads;
use super::passwords::PasswordThread;
use super::readers::ReaderThreads;
use super::revision_times::{self, TimesThread};
use super::watches::WatchThread;
use crate::incomplete;
use crate::output::halt::Halt;
use crate::secure::calls;
use crate::snapshots::{OutboundSnapshots, Pieces, StateFile};
use crate::system::random_key;

/// How often a halting node checks whether its state is committed.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct KvBackend {
    /// Dropped first, because it keeps the state file open.
    _watch_thread: WatchThread,
    applier: Applier<ServerHost>,
    file: StateFile,
    /// The encoded profiles whose names the network has.
    known_profiles: Vec<u8>,
    thread: Option<ReservedThread>,
    halt: Halt,
    /// The data directory in which the node has started.
    directory_id: Option<(u64, u64)>,
}

/// What a backend needs besides the network.
pub(crate) struct BackendParts {
    pub(crate) store: Store,
    pub(crate) thread: ReservedThread,
    pub(crate) file: StateFile,
    pub(crate) identity: Header,
    pub(crate) completeness: Completeness,
    /// The end of the log at the start.
    pub(crate) logged: Index,
    pub(crate) policy: Policy,
    /// The settings that this node's flags give.
    pub(crate) flags: ClusterSettings,
    pub(crate) shared: SharedState,
    pub(crate) events: Sender<Event>,
    pub(crate) watch_thread: WatchThread,
    pub(crate) peers: Peers,
    pub(crate) replies: Replies,
    pub(crate) reports: crossbeam_channel::Sender<ReportTask>,
    pub(crate) gate: Gate,
    pub(crate) halt: Halt,
}

/// The threads and files to which the [`Applier`] delegates work.
#[derive(Debug)]
struct ServerHost {
    data_dir: PathBuf,
    passwords: PasswordThread,
    audit: AuditThread,
    times: TimesThread,
    backups: Backups,
    log_reads: LogReads,
    reports: crossbeam_channel::Sender<ReportTask>,
    outbound: OutboundSnapshots,
    gate: Gate,
    sync_times: Arc<SyncTimes>,
}

impl BackendParts {
    /// Starts the threads beside the apply thread.
    pub(crate) fn start(
        self,
        snapshots: SnapshotSender,
        sync_times: Arc<SyncTimes>,
    ) -> io::Result<KvBackend> {
        let Self { file, identity, shared, replies, watch_thread, .. } = self;
        let replies = shared.activity.sample_replies(replies);

        let host = ServerHost {
            data_dir: file.dir.clone(),
            passwords: PasswordThread::start(&shared, Arc::clone(&replies))?,
            audit: AuditThread::start(&shared, Arc::clone(&replies), &file.dir, identity.node_id)?,
            times: TimesThread::start(&file.dir)?,
            backups: Backups::start(&shared, Arc::clone(&replies), file.dir.clone())?,
            log_reads: LogReads::new(Arc::clone(&shared.clock), Arc::clone(&replies)),
            reports: self.reports,
            outbound: OutboundSnapshots::new(snapshots, self.flags),
            gate: self.gate,
            sync_times,
        };

        let applier = Applier::new(Parts {
            store: self.store,
            identity,
            bootstrap_members: file.bootstrap_members.clone(),
            completeness: self.completeness,
            logged: self.logged,
            policy: self.policy,
            thresholds: Thresholds::default(),
            events: self.events,
            watches: watch_thread.watches(),
            peers: self.peers,
            readers: Box::new(ReaderThreads::start(&shared.clock, &replies, &self.halt)?),
            shared,
            replies,
            host,
        });

        let directory_id = directory_id(&file.dir);
        Ok(KvBackend {
            _watch_thread: watch_thread,
            applier,
            file,
            known_profiles: Vec::new(),
            thread: Some(self.thread),
            halt: self.halt,
            directory_id,
        })
    }
}

impl Host for ServerHost {
    fn spawn(&mut self, task: Task) -> Result<(), RpcError> {
        let is_queued = match task {
            Task::Password(job) => self.passwords.submit(job),
            Task::Audit(search) => self.audit.submit(search),
            Task::Backup(task) => self.backups.submit(task),
            Task::Log(task) => self.log_reads.submit(task),
            Task::Report(task) => self.reports.try_send(task).is_ok(),
        };
        if is_queued { Ok(()) } else { Err(RpcError::Busy) }
    }

    fn random_key(&mut self) -> io::Result<Secret> {
        random_key()
    }

    fn caught_up(&mut self) {
        incomplete::unmark(&self.data_dir);
    }

    fn open_to_clients(&mut self) {
        self.gate.open();
    }

    fn join_token(&self, auth: &Auth) -> Result<(Secret, TokenHash), RpcError> {
        calls::join_token(auth)
    }

    fn issue_certificate(
        &self,
        auth: &Auth,
        user: &str,
        terms: CertificateTerms,
    ) -> Result<(UserCertificate, IssuedCertificate), RpcError> {
        calls::issue_certificate(auth, user, terms)
    }

    fn sync_time(&self, index: Index) -> Option<Duration> {
        self.sync_times.of(index)
    }

    fn sending(&mut self) -> Vec<Sending> {
        self.outbound.sending()
    }

    fn saved_times(&mut self) -> Vec<u8> {
        revision_times::read(&self.data_dir)
    }

    fn save_times(&mut self, times: SavedTimes) -> bool {
        self.times.submit(times)
    }

    fn follow_settings(&mut self, stored: &ClusterSettings) {
        self.outbound.follow_settings(stored);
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
        self.applier.apply(entries, &waiters).map_err(|error| failed(&self.halt, error))
    }

    fn query(&mut self, query: PendingQuery) -> Result<(), Problem> {
        self.applier.query(query).map_err(|error| failed(&self.halt, error))
    }

    fn take_thread(&mut self) -> Option<ReservedThread> {
        self.thread.take()
    }

    fn attach_log(&mut self, log: LogReader) {
        self.applier.host_mut().log_reads.attach(log);
    }

    fn must_flush(&self) -> bool {
        self.applier.must_flush()
    }

    fn flush(&mut self) -> Result<(), Problem> {
        self.applier.flush().map_err(|error| failed(&self.halt, error))
    }

    fn next_check_in(&self) -> Duration {
        self.applier.next_check_in()
    }

    fn check(&mut self) -> Result<(), Problem> {
        self.applier.check().map_err(|error| failed(&self.halt, error))
    }

    fn applied(&self) -> Index {
        self.applier.applied()
    }

    fn stored(&self) -> Index {
        self.applier.stored()
    }

    fn is_storing(&self) -> bool {
        self.applier.is_storing()
    }

    fn version(&self) -> ClusterVersion {
        version(self.applier.store())
    }

    fn changed_names(&mut self) -> Option<BTreeMap<NodeId, String>> {
        let store = self.applier.store();
        if self.known_profiles == store.encoded_member_profiles() {
            return None;
        }

        self.known_profiles = store.encoded_member_profiles().to_vec();
        Some(member_names(store))
    }

    fn is_unwritten(&self) -> bool {
        let store = self.applier.store();
        store.revision() == Revision::FRESH && store.auth().changes() == 0
    }

    fn prepare_snapshot(&mut self, request: &SendSnapshot) -> Result<bool, Problem> {
        Ok(self.applier.prepare_snapshot(request))
    }

    fn snapshot(&mut self, request: &SendSnapshot) -> Result<(Snapshot, Pieces), String> {
        let (snapshot, content) = self.applier.snapshot(request)?;
        let pieces = self.applier.host_mut().outbound.pieces(request.to, content);
        Ok((snapshot, pieces))
    }

    fn install(&mut self, received: Received) -> Result<(), Problem> {
        let open = |members: Option<&[u8]>| {
            let mut store = Store::open(&self.file.dir, &self.file.options)?;
            if let Some(members) = members {
                store.adopt_members(members)?;
            }
            Ok(store)
        };
        self.applier.install(received, open).map_err(|error| failed(&self.halt, error))
    }

    fn store_before_halt(&mut self, timeout: Duration) {
        // A commit may create files, which must not appear in an emptied or replaced directory.
        let dir = &self.file.dir;
        if directory_id(dir) != self.directory_id || !dir.join(MANIFEST_FILE).exists() {
            return;
        }

        // `Store::flush` would wait for ever on a full disk.
        let deadline = Instant::now() + timeout;
        self.applier.finish_sweeps();
        self.applier.store().commit_soon();
        while self.stored() < self.applied() && Instant::now() < deadline {
            if let Err(error) = self.applier.store().check() {
                return warn!("cannot commit the state: {error}");
            }
            thread::sleep(COMMIT_POLL_INTERVAL);
        }

        info!("the state is committed up to index {} of {}", self.stored(), self.applied());
    }

    fn stop(mut self) {
        self.applier.finish_sweeps();
        self.stop_after_halt();
    }

    fn stop_after_halt(mut self) {
        self.applier.reject_pending();
    }
}

/// Returns the device and the inode of a directory.
fn directory_id(dir: &Path) -> Option<(u64, u64)> {
    dir.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Nothing is lost when the store fails, because the log has all entries.
fn failed(halt: &Halt, error: StoreError) -> Problem {
    halt.restart_if_damaged(&error);
    match error {
        StoreError::Removed { file } => Problem::FileMissing(file.display().to_string()),
        other => Problem::StateFailed(other.to_string()),
    }
}
