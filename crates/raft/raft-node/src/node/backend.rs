//! [`StateBackend`]: runs a [`StateStore`] on the apply thread, and decides when it is saved.
//!
//! A state in memory is saved to the state file, which is also the snapshot for other nodes. A
//! durable state is only synced, and the file exists while another node needs a snapshot.
//! Either way, the state is then *stored*: it survives a crash, so the log can be compacted.
//!
//! The [first state](super::first_state) is the application's state before any command. Replaying
//! the log gives a node the right state only if it begins with the same first state. Where that is
//! in doubt, the backend stores the state early, so that the first log entry can be compacted, and
//! a node with an empty log gets a snapshot instead.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use handoff::Sender;
use log::warn;
use raft_core::{Entries, Entry, Index, NodeId, Payload, SendSnapshot, Snapshot};
use raft_driver::replica::{ClusterVersion, Event, PendingQuery};
use raft_driver::{Backend, Problem, ProblemHandler};

use super::changes::Published;
use super::comparison::{DigestReport, Message, StateDigest, is_recent};
use super::dispatcher::{Dispatcher, Waiter};
use super::envelope::Envelope;
use super::in_loop::{InLoop, Notice, Query};
use super::job::Outcome;
use super::member::{Member, Tag};
use super::replicated::{Applied, Replicated};
use super::save::{ReadBack, Save, Saved};
use super::saved_state::{Pieces, StateFile};
use super::settings::Settings;
use super::status::Progress;
use super::{STOP_TIMEOUT, lock};
use crate::state::store::StateStore;
use crate::state::task::{Cancellation, Task};

/// How much an entry counts towards the next save, in addition to its size: its place in the log.
const BYTES_PER_ENTRY: u64 = 32;

/// How long to wait for space before the state is saved again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often an idle node checks whether a save has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of comparisons for which a node holds a view and a thread.
const MAX_COMPARISONS: usize = 64;

/// The other parts of the node that the backend reports to.
pub(super) struct Outlets<S: StateStore> {
    pub(super) events: Sender<Event<InLoop<S>>>,
    pub(super) dispatcher: Arc<Dispatcher<S>>,
    pub(super) published: Arc<Published>,
    pub(super) progress: Arc<Mutex<Progress>>,
}

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct StateBackend<S: StateStore> {
    replicated: Replicated<S>,
    own: NodeId,
    /// Whether the data directory replaces a lost one.
    has_rejoined: bool,
    started_with: BTreeMap<NodeId, Member>,

    /// The last index at which the state is durable.
    stored: Index,
    /// The last index at which the state changed.
    changed: Index,
    /// The size of the state when it was saved last.
    saved_bytes: u64,
    /// The size of the entries since the last save began.
    unsaved_bytes: u64,
    save_after_bytes: u64,
    file: StateFile,
    /// The data directory at the start.
    directory_id: Option<(u64, u64)>,
    /// `None` if the file is missing or damaged.
    contents: Option<Contents>,
    saver: Option<Task<io::Result<Saved>>>,
    checks_saves: bool,
    /// Whether the last save could not be read back. An immediate retry would fail in the same way,
    /// so only the growth of the log makes the next one due.
    was_unreadable: bool,
    /// The tasks that hash the state for a comparison, with the ids of their requests.
    comparisons: Vec<(u64, Task<()>)>,
    /// The file must be written, however little has changed.
    needs_file: bool,
    /// When to try again, after the disk had no space for the file.
    retry_at: Option<Instant>,
    /// The snapshot that was prepared for another node.
    prepared: Option<(Snapshot, Pieces)>,
    /// What the event loop was last told by [`Self::report_keys`].
    are_keys_full: bool,
    problems: ProblemHandler,
    outlets: Outlets<S>,
}

/// What the state file holds.
struct Contents {
    index: Index,
    /// Set by a thread that sends the file.
    is_damaged: Arc<AtomicBool>,
    /// A durable state removes the file at its next sync.
    is_expiring: bool,
}

impl Contents {
    fn at(index: Index) -> Self {
        Self { index, is_damaged: Arc::default(), is_expiring: false }
    }
}

impl<S: StateStore> StateBackend<S> {
    /// Starts with a state that is durable, and had this size in `file`.
    pub(super) fn new(
        replicated: Replicated<S>,
        saved_bytes: u64,
        has_rejoined: bool,
        settings: &Settings,
        file: StateFile,
        outlets: Outlets<S>,
    ) -> Self {
        let stored = replicated.checkpoint.index();
        let mut backend = Self {
            replicated,
            own: settings.id,
            has_rejoined,
            started_with: settings.members.clone(),
            stored,
            changed: stored,
            saved_bytes,
            unsaved_bytes: 0,
            save_after_bytes: settings.save_after_bytes,
            directory_id: directory_id(&file),
            file,
            contents: (!S::IS_DURABLE).then(|| Contents::at(stored)),
            saver: None,
            checks_saves: settings.checks_saves,
            was_unreadable: false,
            comparisons: Vec::new(),
            needs_file: false,
            retry_at: None,
            prepared: None,
            are_keys_full: false,
            problems: settings.problems.clone(),
            outlets,
        };

        backend.report_progress();
        backend.report_members();
        backend.report_keys();
        backend
    }

    fn notify(&self, event: Event<InLoop<S>>) {
        // An error means that the loop has stopped; then the event is not needed.
        let _ = self.outlets.events.send(event);
    }

    fn report_progress(&self) {
        let mut progress = lock(&self.outlets.progress);
        progress.applied = self.applied();
        progress.saved = self.stored;
    }

    /// Tells the subscribers who the members are, and the event loop to which nodes it connects.
    fn report_members(&self) {
        let records = &self.replicated.checkpoint.records;
        let cluster = &self.replicated.checkpoint.at.cluster;
        let members = records.members(cluster, &self.started_with);
        let known = self.outlets.published.current();
        if known.members != members || known.voters != cluster.voters {
            let voters = cluster.voters.clone();
            self.outlets.published.update(|it| {
                it.members = members;
                it.voters = voters;
            });
        }

        if self.delays_new_members() {
            return;
        }
        if self.needs_snapshots() && self.stored > Index::ZERO {
            self.notify(Event::Notice(Notice::NeedsSnapshots));
            self.notify(Event::Stored(self.stored));
        }
        self.notify(Event::PeersChanged(records.peers(self.own, cluster, &self.started_with)));
    }

    /// Tells the event loop when the idempotency keys of a [`TypedState`](crate::TypedState) fill
    /// or free their space.
    fn report_keys(&mut self) {
        let Some(typed) = S::TYPED else { return };
        let is_full = (typed.is_full)(&self.replicated.state);
        if std::mem::replace(&mut self.are_keys_full, is_full) != is_full {
            self.notify(Event::Notice(Notice::KeysFull(is_full)));
        }
    }

    /// Returns true if a node with an empty log must get a snapshot, because it may not know the
    /// first state. There are two cases:
    ///
    /// * A member was added or moved. An added one starts without the data with which a database
    ///   began, and the log has only a summary of that.
    /// * The log lacks the first state. That is certain only once the state has changed, because
    ///   the record of the first state precedes every command.
    fn needs_snapshots(&self) -> bool {
        let checkpoint = &self.replicated.checkpoint;
        checkpoint.records.has_members()
            || self.changed > Index::ZERO && !checkpoint.is_first_state_logged
    }

    /// Returns true while connections to new members must wait for the first save. Until then, the
    /// log cannot be compacted, so they would get the log instead of a snapshot.
    ///
    /// They do not wait if the save was unreadable and the log has the first state: a snapshot
    /// would be useless, and a replay is correct.
    fn delays_new_members(&self) -> bool {
        let checkpoint = &self.replicated.checkpoint;
        let must_replay = self.was_unreadable && checkpoint.is_first_state_logged;
        self.stored == Index::ZERO && checkpoint.records.has_members() && !must_replay
    }

    fn is_save_due(&self) -> bool {
        let limit_bytes = self.save_after_bytes.max(self.saved_bytes);
        let has_log_grown =
            self.unsaved_bytes > limit_bytes && self.unsaved_bytes > self.staggered(limit_bytes);
        has_log_grown || self.is_first_save_due()
    }

    /// Raises a limit by up to a half, according to this node's rank among the members. With the
    /// same limit, all nodes would save after the same entry.
    fn staggered(&self, limit_bytes: u64) -> u64 {
        let cluster = &self.replicated.checkpoint.at.cluster;
        let rank = cluster.members().filter(|id| *id < self.own).count() as u64;
        let step_bytes = limit_bytes / (2 * cluster.members().count().max(1) as u64);
        limit_bytes.saturating_add(step_bytes * rank)
    }

    /// Returns true if the state must be stored for the first time, however short the log is, so
    /// that the first entry can be compacted. A durable state always does that, because a member
    /// that rejoins needs a snapshot of it.
    fn is_first_save_due(&self) -> bool {
        let is_needed = self.needs_snapshots() || S::IS_DURABLE && self.applied() > Index::ZERO;
        self.stored == Index::ZERO && is_needed && !self.was_unreadable
    }

    /// Finishes the save in progress, and begins the one that is due.
    fn advance_saves(&mut self) -> Result<(), Problem> {
        if self.replicated.is_abandoned {
            return Ok(());
        }

        if let Some(saver) = self.saver.take_if(|saver| saver.is_finished()) {
            self.on_file_written(saver.finish().flatten())?;
        }

        if S::IS_DURABLE && self.is_save_due() {
            self.sync_database()?;
        }

        let may_write = self.saver.is_none() && self.retry_at.is_none_or(|at| at <= Instant::now());
        if may_write && (self.needs_file && !self.was_unreadable || self.is_save_due()) {
            self.write_file()?;
        }
        Ok(())
    }

    /// Syncs a durable state, and removes a snapshot file that has expired.
    fn sync_database(&mut self) -> Result<(), Problem> {
        self.replicated.state.sync().map_err(|error| failed("synced", &error))?;
        self.unsaved_bytes = 0;
        self.on_stored(self.applied());

        // A new file outlasts one sync, so that the snapshot request finds it. It is kept no
        // longer, because that request may have been cancelled.
        if self.saver.is_none()
            && let Some(contents) = &mut self.contents
        {
            if contents.is_expiring {
                self.contents = None;
                // A transfer in progress has the file open, and can still read it.
                self.file.remove().map_err(|error| failed("removed", &error))?;
            } else {
                contents.is_expiring = true;
            }
        }
        Ok(())
    }

    /// Saves the state to its file. A slow save continues on another thread.
    fn write_file(&mut self) -> Result<(), Problem> {
        self.needs_file = false;
        if !S::IS_DURABLE {
            self.unsaved_bytes = 0;
        }
        lock(&self.outlets.progress).is_saving = true;

        let saved = match self.begin_save() {
            Ok(save) if save.is_slow() => {
                let saver = Task::start("save", |cancellation| save.finish(cancellation));
                self.saver = Some(saver.map_err(|error| failed("written", &error))?);
                return Ok(());
            }
            begun => begun.and_then(|save| save.finish(&Cancellation::default())),
        };
        self.on_file_written(saved)
    }

    fn begin_save(&self) -> io::Result<Save<S>> {
        let reads_back = self.checks_saves && !lock(&self.outlets.progress).has_readable_save;
        Save::begin(&self.replicated, self.file.clone(), reads_back)
    }

    /// Cancels all tasks, and stores the state on this thread if it has changed.
    fn store_last(&mut self) -> io::Result<()> {
        self.saver = None;
        self.comparisons.clear();
        if self.changed <= self.stored || self.replicated.is_abandoned {
            return Ok(());
        }

        if S::IS_DURABLE {
            return self.replicated.state.sync();
        }
        let saved = self.begin_save()?.finish(&Cancellation::default())?;
        self.on_read_back(&saved.read_back);
        Ok(())
    }

    fn on_read_back(&mut self, read_back: &ReadBack) {
        self.was_unreadable = matches!(read_back, ReadBack::Failed(_));
        match read_back {
            ReadBack::Skipped => return,
            ReadBack::Equal => {}
            ReadBack::Different => self.problems.report(&Problem::SaveDiffers),
            ReadBack::Failed(why) => {
                self.problems.report(&Problem::SaveUnreadable(why.to_string()));
            }
        }
        lock(&self.outlets.progress).has_readable_save = !self.was_unreadable;
    }

    /// Handles the result of a save. On a full disk, commands are rejected until there is space.
    fn on_file_written(&mut self, saved: io::Result<Saved>) -> Result<(), Problem> {
        lock(&self.outlets.progress).is_saving = false;
        match saved {
            Ok(Saved { index, .. }) if S::IS_DURABLE => {
                self.contents = Some(Contents::at(index));
                self.end_wait_for_space();
            }
            Ok(Saved { index, size_bytes, read_back }) => {
                self.saved_bytes = size_bytes;
                self.on_read_back(&read_back);
                if self.was_unreadable {
                    // A new member may have been waiting for this save.
                    self.report_members();
                } else {
                    self.contents = Some(Contents::at(index));
                    self.on_stored(index);
                }
                self.end_wait_for_space();
            }
            Err(error) if is_full(&error) => {
                let is_newly_full = self.retry_at.replace(Instant::now() + RETRY_PAUSE).is_none();
                self.needs_file = !S::IS_DURABLE;
                // The log does not grow while commands are rejected, so the retry must not wait.
                self.was_unreadable = false;
                if is_newly_full && S::IS_DURABLE {
                    warn!("no disk space for a snapshot: another node waits until space is freed");
                } else if is_newly_full {
                    warn!("no disk space to save the state: commands are rejected until there is");
                    // `true` means that the disk is full.
                    self.notify(Event::StateRoom(true));
                }
            }
            Err(error) => return Err(failed("written", &error)),
        }
        Ok(())
    }

    fn end_wait_for_space(&mut self) {
        if self.retry_at.take().is_some() && !S::IS_DURABLE {
            self.notify(Event::StateRoom(false));
        }
    }

    fn on_stored(&mut self, index: Index) {
        let is_first = self.stored == Index::ZERO;
        self.stored = index;
        lock(&self.outlets.progress).saves += 1;
        self.report_progress();
        if is_first {
            self.report_members();
        }
    }

    /// Opens the state file for another node, if it is intact and reaches this index.
    fn open_snapshot(&mut self, at_least: Index) -> bool {
        let Some(contents) = self.contents.as_mut().filter(|it| it.index >= at_least) else {
            return false;
        };

        match self.file.pieces(Arc::clone(&contents.is_damaged)) {
            Ok(prepared) if !contents.is_damaged.load(Ordering::Relaxed) => {
                self.prepared = Some(prepared);
                contents.is_expiring = true;
            }
            _ => {
                warn!("{} is missing or damaged: saving it again", self.file.path().display());
                self.contents = None;
            }
        }
        self.contents.is_some()
    }

    /// Takes part in a comparison of the states. A node that fails to do so has no digest in it.
    fn compare(&mut self, tag: Option<Tag>, message: Message) {
        let dispatcher = &self.outlets.dispatcher;
        if let Some(tag) = tag {
            // The message has no output, so its request learns only that it was applied.
            dispatcher.on_applied(tag, Outcome::Changed);
        }

        let id = match message {
            Message::Report(report) if report.is_cancellation() => {
                let tasks = self.comparisons.iter().filter(|(id, _)| *id == report.id);
                return tasks.for_each(|(_, task)| task.cancel());
            }
            Message::Report(report) => return dispatcher.on_report(report),
            Message::Request { id, unix_seconds } if is_recent(unix_seconds) => id,
            Message::Request { .. } => return,
        };
        if let Err(error) = self.begin_report(id) {
            warn_of_missing_digest(&error);
        }
    }

    /// Starts a task that hashes the current state, and submits the digest for a comparison.
    fn begin_report(&mut self, id: u64) -> io::Result<()> {
        self.comparisons.retain(|(_, task)| !task.is_finished());
        if self.comparisons.len() >= MAX_COMPARISONS {
            return Err(io::Error::other("too many comparisons are in progress"));
        }

        let pending = self.replicated.state.pending_digest()?;
        let member = self.own.get();
        let index = self.applied().get();
        let dispatcher = Arc::clone(&self.outlets.dispatcher);
        let problems = self.problems.clone();

        let task = Task::start("digest", move |cancellation| {
            let computed = problems.report_panic("a digest", || pending.compute(cancellation));
            let Ok(computed) = computed else { return };
            let digest = match computed {
                Ok(value) => StateDigest { version: S::VERSION, value },
                Err(_) if cancellation.is_cancelled() => return,
                Err(error) => return warn_of_missing_digest(&error),
            };
            DigestReport { id, member, index, digest }.submit(&dispatcher);
        })?;
        self.comparisons.push((id, task));
        Ok(())
    }
}

impl<S: StateStore> Backend for StateBackend<S> {
    type Application = InLoop<S>;
    type SnapshotFiles = StateFile;
    type Pieces = Pieces;

    fn apply(
        &mut self,
        entries: &Entries,
        waiters: Vec<(Index, Waiter<S>)>,
    ) -> Result<(), Problem> {
        if skips_work(&self.outlets.dispatcher) {
            return Ok(());
        }

        self.unsaved_bytes += entries.size_bytes() as u64 + BYTES_PER_ENTRY * entries.len() as u64;
        let mut waiters = waiters.into_iter().peekable();
        // A comparison needs the state at its own index.
        for entries in entries.split_inclusive(is_comparison) {
            let Applied { outputs, changes_members, comparisons, warning } =
                self.replicated.apply(entries)?;
            if let Some(problem) = warning {
                self.problems.report(&problem);
            }
            if changes_members || !outputs.is_empty() {
                self.changed = self.applied();
            }

            // The reports precede the responses, so that the status is never behind a result.
            self.report_progress();
            self.report_keys();
            if changes_members {
                self.report_members();
            }

            for (index, tag, output) in outputs {
                // A submitted command carries a tag, by which the dispatcher finds its request.
                // Any other request has a waiter at the index of its entry.
                if let Some(tag) = tag {
                    self.outlets.dispatcher.on_applied(tag, Outcome::Applied(output));
                    continue;
                }
                while let Some((_, waiter)) = waiters.next_if(|(at, _)| *at < index) {
                    waiter.succeed(Outcome::Changed);
                }
                // A command that another node has proposed has no waiter here.
                if let Some((_, waiter)) = waiters.next_if(|(at, _)| *at == index) {
                    waiter.succeed(Outcome::Applied(output));
                }
            }
            for (tag, message) in comparisons {
                self.compare(tag, message);
            }
        }

        for (_, waiter) in waiters {
            waiter.succeed(Outcome::Changed);
        }
        self.outlets.dispatcher.on_term_applied(self.replicated.checkpoint.at.at.term);
        Ok(())
    }

    fn query(&mut self, query: PendingQuery<InLoop<S>>) -> Result<(), Problem> {
        // A request that has timed out ignores its outcome, so its closure does not run.
        match query.query {
            Query::Transferred => query.waiter.succeed(Outcome::Changed),
            // The state may lack entries that the read must see.
            _ if skips_work(&self.outlets.dispatcher) => {}
            Query::Read | Query::Status => query.waiter.succeed(Outcome::State(&self.replicated)),
        }
        Ok(())
    }

    fn must_flush(&self) -> bool {
        self.saver.as_ref().map_or_else(|| self.is_save_due(), Task::is_finished)
    }

    fn flush(&mut self) -> Result<(), Problem> {
        self.advance_saves()
    }

    fn next_check_in(&self) -> Duration {
        match (&self.saver, self.retry_at) {
            (Some(_), _) => POLL_INTERVAL,
            (None, Some(_)) => RETRY_PAUSE,
            (None, None) => Duration::MAX,
        }
    }

    fn check(&mut self) -> Result<(), Problem> {
        self.advance_saves()
    }

    fn applied(&self) -> Index {
        self.replicated.checkpoint.index()
    }

    fn stored(&self) -> Index {
        self.stored
    }

    fn version(&self) -> ClusterVersion {
        self.replicated.checkpoint.version()
    }

    fn prepare_snapshot(&mut self, request: &SendSnapshot) -> Result<bool, Problem> {
        if self.open_snapshot(request.at_least) {
            return Ok(true);
        }
        self.needs_file |= self.saver.is_none();
        self.advance_saves()?;
        Ok(self.open_snapshot(request.at_least))
    }

    fn snapshot(&mut self, _request: &SendSnapshot) -> Result<(Snapshot, Pieces), String> {
        self.prepared.take().ok_or_else(|| "no state has been saved yet".to_owned())
    }

    fn install(&mut self, (): ()) -> Result<(), Problem> {
        let rejected = |error: io::Error| Problem::SnapshotRejected(error.to_string());
        let mut reader = self.file.open_incoming().map_err(rejected)?;

        // An added member knows no members before its first snapshot.
        if self.replicated.checkpoint.at.cluster.is_member(self.own) && !self.has_rejoined {
            self.replicated.check_replaceable(&reader.checkpoint)?;
        }

        // A large restore may take minutes. After a stop, the next start gets another snapshot.
        let is_stopping = || S::STOP_INTERRUPTS_LOAD && skips_work(&self.outlets.dispatcher);
        self.replicated.load_unless(&mut reader, is_stopping).map_err(rejected)?;

        // Cancel a save in progress: its older state must not replace the snapshot in the file.
        self.saver = None;
        lock(&self.outlets.progress).is_saving = false;
        let index = self.applied();

        if S::IS_DURABLE {
            self.replicated.state.sync().map_err(|error| failed("synced", &error))?;
        } else {
            let read = format!("read from {}", self.file.incoming().display());
            self.saved_bytes = reader.finish().map_err(|error| failed(&read, &error))?;
            self.file.install_incoming().map_err(|error| failed("replaced", &error))?;
            self.contents = Some(Contents::at(index));
            self.needs_file = false;
            self.was_unreadable = false;
            // The cancelled save may have been the retry after a full disk.
            self.end_wait_for_space();
        }

        self.stored = index;
        self.changed = index;
        self.unsaved_bytes = 0;

        self.report_progress();
        self.report_members();
        self.report_keys();
        self.outlets.dispatcher.on_snapshot(self.replicated.checkpoint.at.at.term);
        Ok(())
    }

    /// Saves the state, so that [`recover`](crate::recover) has the commands that the log has lost.
    fn store_before_halt(&mut self, _timeout: Duration) {
        // A state file in an emptied or replaced directory would pass for a restored backup.
        let is_in_place =
            directory_id(&self.file) == self.directory_id && self.file.path().exists();
        if (S::IS_DURABLE || is_in_place)
            && let Err(error) = self.store_last()
        {
            warn!("cannot save the state, which the log no longer has: {error}");
        }
    }

    /// Saves the state, so that the next start has it without waiting for a leader.
    fn stop(mut self) {
        if let Err(error) = self.store_last() {
            warn!("cannot save the state, so the next start will replay the log: {error}");
        }
    }

    /// Saves nothing: the state may be half changed, or its directory replaced.
    fn stop_after_halt(self) {}
}

/// Returns the device and the inode of the directory that holds `file`.
fn directory_id(file: &StateFile) -> Option<(u64, u64)> {
    let metadata = file.path().parent()?.metadata().ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// Returns true if the node has stopped long enough ago. A slow state machine may have hours of
/// work in its queue, which the log keeps for the next start.
fn skips_work<S: StateStore>(dispatcher: &Dispatcher<S>) -> bool {
    dispatcher.closed_for().is_some_and(|time| time > STOP_TIMEOUT)
}

fn is_comparison(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Command(command) if Envelope::has_comparison(command))
}

fn warn_of_missing_digest(error: &io::Error) {
    warn!("cannot hash the state for a comparison: {error}");
}

fn failed(what: &str, error: &io::Error) -> Problem {
    Problem::StateFailed(format!("the saved state cannot be {what}: {error}"))
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
