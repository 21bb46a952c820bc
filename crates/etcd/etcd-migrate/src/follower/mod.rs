//! [`Follower`]: keeps a standby equal to its source, for a mirror or a switch.
//!
//! A watch supplies the revisions. Whenever it cannot, a [`copy`] catches up: at the start, after a
//! compaction, after a long absence, and if the standby rejects what the watch has brought.
//!
//! 1. A watch starts at the standby's revision, not after it. Some releases of etcd omit the
//!    deletions of the compacted revision, and the overlap shows whether the histories still agree.
//!    Only a copy, or a source whose history begins after that revision, does without it.
//! 2. A watch shares its connection with the linearizable reads that measure the lag. So a member
//!    that has lost its quorum loses the watch too.
//!
//! A follower only reads from the source. It neither retries nor schedules anything.

mod batch;
mod copy;
mod leases;
mod restores;
mod sorter;
mod spool;
mod users;
mod watch;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::kv_proto::standby::{SourceAuth, Step};
use kv_client::kv_proto::{Revision, RpcError};

use self::batch::Batch;
use self::leases::Leases;
use self::restores::LogPosition;
pub(crate) use self::users::Users;
use self::watch::{History, Watch};
use crate::compare::{self, Differences};
use crate::error::{Error, Result};
use crate::etcd::Etcd;
use crate::grpc::Status;
use crate::misfits::Misfits;
use crate::source::{Pair, Source};
use crate::writer::{self, Writer};

/// The maximum number of revisions that a watch replays. etcd reads the whole remaining backlog
/// for every thousand revisions that it sends, and blocks its writes meanwhile.
const MAX_BACKLOG: u64 = 25_000;

/// How long changes are collected for one step.
const BATCH_TIME: Duration = Duration::from_millis(50);

/// A busy follower writes at least this often, so that no other mirror takes over.
const MAX_SILENCE: Duration = Duration::from_secs(1);

/// How often the watch is emptied during a long read.
const STORE_INTERVAL: Duration = Duration::from_millis(20);

const MAX_SAMPLES: usize = 1000;

#[derive(Debug)]
pub struct Follower {
    pub source: Etcd,
    pub standby: Writer,
    pub(crate) misfits: Misfits,
    watch: Option<Watch>,
    is_history_lost: bool,
    leases: Leases,
    written_users: Option<SourceAuth>,
    /// The revision of the last copy.
    copied_revision: Option<u64>,
    source_revision: u64,
    /// How far the source's Raft log had got while the watch worked.
    log_position: Option<LogPosition>,
    /// The operator's statement, which counts only while the standby is at this revision.
    pub(crate) not_restored_since: Option<u64>,
    /// Revisions that the standby has yet to reach, each with a time when the source had no later.
    samples: VecDeque<(u64, Instant)>,
    /// The time of the newest sample that the standby has reached.
    current_at: Option<Instant>,
}

impl Follower {
    pub fn new(source: Etcd, standby: Writer) -> Self {
        Self {
            source,
            standby,
            misfits: Misfits::default(),
            watch: None,
            is_history_lost: false,
            leases: Leases::default(),
            written_users: None,
            copied_revision: None,
            source_revision: 0,
            log_position: None,
            not_restored_since: None,
            samples: VecDeque::new(),
            current_at: None,
        }
    }

    /// Adopts the standby's current position, and forgets what another writer may have changed.
    pub fn resume(&mut self) -> Result<()> {
        let position = self.standby.position();
        self.watch = None;
        self.is_history_lost = false;
        self.standby.refresh()?;

        if self.standby.position() != position {
            self.leases = Leases::default();
            self.written_users = None;
        }
        Ok(())
    }

    /// Applies everything that the source has now, and returns the standby's revision.
    pub fn catch_up(&mut self) -> Result<u64> {
        let target = self.sample()?;
        self.follow_to(target)?;
        Ok(self.standby.revision())
    }

    fn follow_to(&mut self, target: u64) -> Result<()> {
        loop {
            self.step(target)?;
            if self.has_reached(target) {
                return Ok(());
            }
        }
    }

    fn has_reached(&self, revision: u64) -> bool {
        !self.needs_copy() && self.standby.revision() >= revision
    }

    /// Returns whether the standby has reached the last [`sample`](Self::sample).
    pub(crate) fn is_current(&self) -> bool {
        self.has_reached(self.source_revision)
    }

    /// Reads the source's revision.
    pub(crate) fn sample(&mut self) -> Result<u64> {
        let asked_at = Instant::now();
        let revision = self.source.revision()?;

        let reached = self.standby.revision();
        if revision < reached {
            let evidence = format!("it is at revision {revision}, and the standby at {reached}");
            return Err(Error::went_back(&evidence));
        }

        self.source_revision = revision;
        self.samples.truncate(MAX_SAMPLES - 1);
        self.samples.push_back((revision, asked_at));
        Ok(revision)
    }

    /// Records the lag in the standby, and clears its problem.
    pub fn report_progress(&mut self) -> Result<()> {
        while let Some(&(revision, at)) = self.samples.front()
            && self.has_reached(revision)
        {
            self.current_at = Some(at);
            self.samples.pop_front();
        }

        let source_revision = Revision::new(self.source_revision);
        let lag_millis = self.current_at.and_then(|at| at.elapsed().as_millis().try_into().ok());
        self.standby.send(Step::Progress { source_revision, lag_millis })
    }

    /// Sends an empty step if the last one is a while ago.
    pub(crate) fn keep_turn(&mut self) -> Result<()> {
        if self.standby.silence() < MAX_SILENCE {
            return Ok(());
        }
        self.assert_turn()
    }

    /// Keeps the watch from falling behind in the source while its changes cannot be applied.
    fn store_changes(&mut self) -> Result<()> {
        if let Some(mut watch) = self.watch.take()
            && let History::Available = watch.store(&mut self.source)?
        {
            self.watch = Some(watch);
        }
        Ok(())
    }

    /// Runs a long read on another thread, and keeps the turn and the watch meanwhile. If that
    /// fails, the read sees its flag set, and should stop.
    fn while_keeping_turn<T: Send>(
        &mut self,
        read: impl FnOnce(&AtomicBool) -> Result<T> + Send,
    ) -> Result<T> {
        let is_cancelled = &AtomicBool::new(false);
        let (sender, receiver) = mpsc::channel();

        thread::scope(|scope| {
            scope.spawn(move || sender.send(read(is_cancelled)).is_ok());
            loop {
                let kept = self.keep_turn().and_then(|()| self.store_changes());
                kept.inspect_err(|_| is_cancelled.store(true, Ordering::Relaxed))?;

                match receiver.recv_timeout(STORE_INTERVAL) {
                    Ok(result) => return result,
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => {
                        return Err(Error::other("a read has panicked"));
                    }
                }
            }
        })
    }

    /// Fails if another writer has taken over.
    fn assert_turn(&mut self) -> Result<()> {
        self.standby.send(Step::Leases { granted: Vec::new(), ended: Vec::new() })
    }

    /// Compares both stores at the standby's revision, and records the result. Returns `None` if
    /// that revision has been compacted.
    pub fn compare(&mut self) -> Result<Option<Differences>> {
        let mut client = writer::duplicate(self.standby.client())?;
        let found = compare::differences(&mut client, &mut self.source, self.standby.revision())?;
        if let Some(found) = &found {
            self.record(found)?;
        }
        Ok(found)
    }

    pub(crate) fn record(&mut self, found: &Differences) -> Result<()> {
        let revision = Revision::new(found.revision);
        self.standby.send(Step::Compared { revision, differences: found.count })
    }

    /// Returns whether the next step is a copy, which may take long.
    pub(crate) fn needs_copy(&self) -> bool {
        self.standby.is_copying() || self.is_history_lost
    }

    /// Applies one batch or one copy. A batch ends at `target`.
    pub(crate) fn step(&mut self, target: u64) -> Result<()> {
        if self.needs_copy() {
            let copy = self.read_copy()?;
            self.sync_users()?;
            return self.apply_copy(copy);
        }

        // The source may compact new changes before the stored ones have been applied.
        if self.watch.as_ref().is_some_and(Watch::has_stored_changes) {
            self.store_changes()?;
        }

        // A failure drops the watch, because it may be ahead of the standby.
        let mut watch = match self.watch.take() {
            Some(watch) if watch.has_stored_changes() => watch,
            Some(watch) if watch.connection_number == self.source.connection_number() => watch,
            _ => {
                // The read also renews an expired login.
                let reached = self.standby.revision();
                let backlog = self.sample()? - reached;
                // The backlog of a slow copy must not cause the next copy.
                if backlog > MAX_BACKLOG && self.copied_revision != Some(reached) {
                    self.is_history_lost = true;
                    return Ok(());
                }
                Watch::open(&mut self.source, reached)?
            }
        };

        match self.follow(&mut watch, target)? {
            History::Available => self.watch = Some(watch),
            History::Lost => self.is_history_lost = true,
        }
        Ok(())
    }

    fn follow(&mut self, watch: &mut Watch, target: u64) -> Result<History> {
        let reached = self.standby.revision();
        let started = Instant::now();
        let mut batch = Batch::default();
        let mut overlap = None;

        loop {
            let last = batch.revision().max(reached);
            let deadline = if last >= target { started } else { started + BATCH_TIME };
            let next = match watch.peek(deadline) {
                Ok(next) => next,
                // A promoted or restored Quorate can read its first revision, but not watch it.
                Err(Status { code: Status::OUT_OF_RANGE, .. })
                    if watch.first_revision == reached
                        && batch.is_empty()
                        && self.source.is_readable(reached)? =>
                {
                    *watch = Watch::open(&mut self.source, reached + 1)?;
                    continue;
                }
                // gRPC cannot send a response of more than 2 GiB.
                Err(Status { code: Status::OUT_OF_RANGE | Status::RESOURCE_EXHAUSTED, .. }) => {
                    return Ok(History::Lost);
                }
                Err(status) => return Err(self.source.failed(&status)),
            };

            let is_due = batch.is_full() || (!batch.is_empty() && started.elapsed() >= BATCH_TIME);
            let is_past_target = last >= target && next > Some(last);
            if is_past_target || (is_due && next != Some(last)) {
                break;
            }
            match watch.pop() {
                Some(change) if change.modified <= reached => overlap = Some(change),
                Some(change) if self.misfits.check(&change) => self.add(&mut batch, &change)?,
                // The copy skips a key that has been deleted again.
                Some(_) => return Ok(History::Lost),
                None => break,
            }
        }

        if let Some(change) = overlap {
            self.check_overlap(change)?;
        }
        if batch.is_empty() {
            watch.check_alive(!self.is_current()).map_err(|status| self.source.failed(&status))?;
            return Ok(History::Available);
        }

        match self.commit(&mut batch, |part| Step::Follow { part }) {
            // The copy skips a revision that changes a key twice, and explains any other cause.
            Err(Error::Standby(error)) if is_rejected_change(&error) => Ok(History::Lost),
            result => result.map(|()| History::Available),
        }
    }

    /// Fails unless the standby has the source's last change at the standby's revision.
    fn check_overlap(&mut self, change: Pair) -> Result<()> {
        let stored = self.standby.call(|client| client.get(&change.key));
        let stored = match stored {
            Err(Error::Standby(error)) if is_rejected_change(&error) => None,
            stored => stored?.reply.map(Pair::from),
        };

        let revision = change.modified;
        if stored == Some(change).filter(|change| !batch::is_deletion(change)) {
            return Ok(());
        }

        // The difference means nothing if another writer has advanced the standby.
        self.assert_turn()?;
        Err(Error::went_back(&format!("its revision {revision} differs from the standby's")))
    }
}

fn is_rejected_change(error: &kv_client::Error) -> bool {
    matches!(error.rpc_error(), Some(RpcError::InvalidArgument { .. } | RpcError::TooLarge { .. }))
}
