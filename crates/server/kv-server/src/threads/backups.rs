//! Backups while the node serves: a thread of its own makes the pieces of snapshots.
//!
//! Clients request each piece, so a slow client slows down its own backup only. The apply thread
//! fixes the state that a backup shows, and passes the requests on.
//!
//! Invariants:
//! 1. Neither the loop nor the apply thread waits for this thread: its queue is unbounded.
//! 2. At most [`MAX_BACKUPS`] are in progress, one for each connection. One more is told "busy".
//! 3. A backup prevents the state file from reusing space. So it ends if its client requests no
//!    piece within [`IDLE_TIMEOUT`], and the space is free again.
//! 4. Pieces are made in the order of their numbers. Every request gets exactly one response.
//! 5. A request never takes longer than its client waits, even if the disk has no space.
//! 6. All backups together use at most half of the node's processors, because other clients' writes
//!    would wait for them. With only one processor, the thread sleeps after each piece for as long
//!    as the piece took.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use kv_node::apply::BackupTask;
use kv_node::clock::SharedClock;
use kv_node::replica::{Deadline, read_error};
use kv_node::reply::{Replies, Reply};
use kv_node::shared::SharedState;
use kv_proto::{BackupPiece, Consistency, RpcError, RpcReply};
use kv_store::snapshot::{Snapshot, Snapshots};
use kv_store::{RevisionTime, StoreError};
use log::{debug, error};

use crate::timeline;

const MAX_BACKUPS: usize = 4;

/// How long a backup waits for the request for its next piece.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest sleep after a piece. A piece that took longer was waiting for the disk, not using
/// the processor.
const MAX_REST: Duration = Duration::from_millis(50);

/// Dropping this waits until the thread has handled everything in its queue.
#[derive(Debug)]
pub(super) struct Backups(Option<(Sender<BackupTask>, JoinHandle<()>)>);

impl Backups {
    pub(super) fn start(
        shared: &SharedState,
        replies: Replies,
        data_dir: PathBuf,
    ) -> io::Result<Self> {
        let (queue, work) = unbounded();
        let clock = Arc::clone(&shared.clock);
        // The count follows a container's CPU limit.
        let has_second_processor = thread::available_parallelism().is_ok_and(|it| it.get() > 1);
        let max_rest = if has_second_processor { Duration::ZERO } else { MAX_REST };
        let rest = Duration::ZERO;

        let worker = Worker { open: BTreeMap::new(), replies, clock, data_dir, rest, max_rest };
        let thread =
            thread::Builder::new().name("backups".into()).spawn(move || worker.run(&work))?;
        Ok(Self(Some((queue, thread))))
    }

    /// Returns false if the thread has ended. The queue needs no bound of its own: the number of
    /// requests in flight is limited for each connection, and the number of connections too.
    pub(super) fn submit(&self, task: BackupTask) -> bool {
        self.0.as_ref().is_some_and(|(queue, _)| queue.send(task).is_ok())
    }
}

impl Drop for Backups {
    fn drop(&mut self) {
        let Some((queue, thread)) = self.0.take() else { return };
        drop(queue);
        if thread.join().is_err() {
            error!("the backup thread panicked");
        }
    }
}

struct Worker {
    /// The backups in progress, by connection.
    open: BTreeMap<u64, OpenBackup>,
    replies: Replies,
    clock: SharedClock,
    data_dir: PathBuf,
    /// How long to sleep after the last piece.
    rest: Duration,
    max_rest: Duration,
}

struct OpenBackup {
    snapshot: Snapshot,
    asked_at: Instant,
}

impl Worker {
    fn run(mut self, work: &Receiver<BackupTask>) {
        loop {
            match work.recv_timeout(self.time_until_idle()) {
                Ok(task) => {
                    let BackupTask { request_id, header, .. } = task;
                    let result =
                        self.next_piece(task).map(|piece| (header, RpcReply::Backup(piece)));
                    self.replies.send(vec![Reply { request_id, result }]);
                    thread::sleep(std::mem::take(&mut self.rest));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.close_idle();
        }
    }

    /// Returns the requested piece. A request for piece 0 begins a new backup.
    fn next_piece(&mut self, work: BackupTask) -> Result<BackupPiece, RpcError> {
        work.deadline.check(self.clock.now()).map_err(|why| read_error(&why))?;

        let connection = work.request_id.connection;
        if work.request.piece == 0 {
            let time = self.time_of(&work);
            self.begin(connection, work.snapshots, time, work.deadline)?;
        }

        let Some(open) = self.open.get_mut(&connection) else {
            return Err(none_in_progress(work.request.piece));
        };
        let due = open.snapshot.next_number();
        if due != work.request.piece {
            return Err(out_of_order(work.request.piece, due));
        }

        open.asked_at = Instant::now();
        let made = open.snapshot.next_piece().map_err(|error| cannot_be_read(&error));
        self.rest = open.asked_at.elapsed().min(self.max_rest);

        let (done, total) = open.snapshot.progress();
        let is_last = open.snapshot.is_over();
        if is_last || made.is_err() {
            self.open.remove(&connection);
        }

        let bytes = made?.ok_or_else(|| none_in_progress(work.request.piece))?;
        Ok(BackupPiece { bytes: bytes.into(), is_last, done, total })
    }

    /// Returns the time for a backup, from which a restore computes its first revision.
    fn time_of(&self, first: &BackupTask) -> Option<RevisionTime> {
        if first.request.consistency == Consistency::Stale {
            // The cluster may be far ahead of this node.
            return timeline::last_recorded(&self.data_dir);
        }

        let unix_micros = timeline::unix_micros(self.clock.now().since(first.deadline.asked_at));
        Some(RevisionTime { revision: first.header.revision, unix_micros })
    }

    fn begin(
        &mut self,
        connection: u64,
        snapshots: Option<Snapshots>,
        time: Option<RevisionTime>,
        deadline: Deadline,
    ) -> Result<(), RpcError> {
        self.open.remove(&connection);
        if self.open.len() >= MAX_BACKUPS {
            return Err(RpcError::Busy);
        }

        let Some(snapshots) = snapshots else { return Err(no_file()) };
        let rest = deadline.expires_at.since(self.clock.now());
        let taken = snapshots.take_within(rest).map_err(|error| cannot_be_read(&error))?;
        let Some(mut snapshot) = taken else {
            return Err(read_error(&deadline.timed_out(self.clock.now())));
        };

        snapshot.check_complete().map_err(|why| RpcError::invalid(why.to_string()))?;
        snapshot.remove_secrets();
        if let Some(time) = time {
            snapshot.set_time(time.including_source(snapshot.standby().as_ref()));
        }

        debug!("starting a client backup at index {}", snapshot.position().index);
        self.open.insert(connection, OpenBackup { snapshot, asked_at: Instant::now() });
        Ok(())
    }

    fn time_until_idle(&self) -> Duration {
        let oldest = self.open.values().map(|open| open.asked_at).min();
        oldest.map_or(IDLE_TIMEOUT, |at| (at + IDLE_TIMEOUT).duration_since(Instant::now()))
    }

    fn close_idle(&mut self) {
        self.open.retain(|_, open| open.asked_at.elapsed() < IDLE_TIMEOUT);
    }
}

fn none_in_progress(piece: u64) -> RpcError {
    RpcError::invalid(format!(
        "backup chunk {piece} was requested, but no backup is in progress on this connection (a \
         backup expires after {} s without a request): restart from chunk 0",
        IDLE_TIMEOUT.as_secs()
    ))
}

fn out_of_order(came: u64, due: u64) -> RpcError {
    RpcError::invalid(format!("backup chunk {came} was requested, but chunk {due} is next"))
}

fn no_file() -> RpcError {
    RpcError::invalid("this node keeps its state in memory only, so it cannot be backed up")
}

fn cannot_be_read(error: &StoreError) -> RpcError {
    error!("a backup failed: {error}");
    RpcError::Internal { reason: error.to_string() }
}
