//! The apply thread: owns the [`Backend`], and executes its work in order.
//!
//! The thread works in rounds. After each round it flushes the backend, and tells the event loop
//! how much of the state is durable, so that the log can be compacted.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use handoff::{Receiver, RecvTimeoutError, Sender, unbounded};
use log::{error, info};
use raft_core::{Position, ReadLog, SendSnapshot, Snapshot};
use raft_net_tcp::{Progress, SnapshotSender};

use super::backend::Backend;
use super::reports::Reports;
use super::snapshots::{Guarded, SnapshotReceiver};
use crate::problem::{Problem, ProblemHandler};
use crate::replica::{Application, ApplyWork, Event};

/// How many more entries must be durable in the state before the loop is notified again.
const STORED_STEP: u64 = 1024;

/// The size of applied entries after which the loop is notified of fewer. Otherwise large entries
/// would leave a gigabyte in the log, and a follower with a full disk without budget.
const STORED_STEP_BYTES: u64 = 1 << 20;

/// How long the thread must be idle before the loop is notified of fewer.
const STORED_PAUSE: Duration = Duration::from_millis(500);

/// The maximum number of work items, and size of entries, between two flushes. The queue of a busy
/// node is never empty, but it must respond, and report what is stored, or its log is never cut.
const ROUND_ITEMS: usize = 4096;
const ROUND_BYTES: u64 = 4 << 20;

/// How long a halt waits for the state: enough for several very slow syncs.
const LAST_STORE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
enum Work<A: Application> {
    Apply(ApplyWork<A>),
    /// Stores the state, signals that, and halts the node.
    StoreAndHalt(Box<Problem>, Sender<()>),
}

/// The queue of an apply thread that has not started yet.
pub(crate) struct ApplyQueue<A: Application> {
    sender: Arc<Sender<Work<A>>>,
    receiver: Receiver<Work<A>>,
}

impl<A: Application> ApplyQueue<A> {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = unbounded();
        Self { sender: Arc::new(sender), receiver }
    }

    pub(crate) fn last_store(&self) -> LastStore<A> {
        LastStore(Arc::downgrade(&self.sender))
    }
}

/// Lets another thread have the state stored before a halt. It does not keep the queue open.
pub(crate) struct LastStore<A: Application>(Weak<Sender<Work<A>>>);

impl<A: Application> LastStore<A> {
    /// Waits for [`Backend::store_before_halt`], after which nothing is applied or acknowledged.
    pub(crate) fn run(&self, problem: &Problem) {
        let Some(queue) = self.0.upgrade() else { return };
        let (done, is_done) = unbounded();

        if queue.send(Work::StoreAndHalt(Box::new(problem.clone()), done)).is_ok() {
            // A hung state machine must not prevent the halt.
            let _ = is_done.recv_timeout(LAST_STORE_TIMEOUT);
        }
    }
}

/// A handle to the apply thread.
#[derive(Debug)]
pub(crate) struct Applier<B: Backend> {
    queue: Arc<Sender<Work<B::Application>>>,
    applied_bytes: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

/// The apply thread's connections to the other threads of the node.
pub(crate) struct Surroundings<B: Backend> {
    /// Sends events to the loop.
    pub(crate) events: Sender<Event<B::Application>>,
    /// Requests entries from the log.
    pub(crate) read_log: Box<dyn Fn(ReadLog) + Send>,
    /// Sends snapshots to other nodes.
    pub(crate) snapshots: SnapshotSender,
    /// Receives snapshots from other nodes.
    pub(crate) receiver: Arc<SnapshotReceiver<B>>,
    /// Tells the network how recent this node's members are.
    pub(crate) progress: Progress,
    /// Tells the log up to which index the state is durable.
    pub(crate) stored: Arc<AtomicU64>,
    pub(crate) problems: ProblemHandler,
}

impl<B: Backend> Applier<B> {
    /// Starts the thread.
    pub(crate) fn start(
        mut backend: B,
        queue: ApplyQueue<B::Application>,
        surroundings: Surroundings<B>,
    ) -> io::Result<Self> {
        let thread = backend.take_thread().map_or_else(crate::ReservedThread::start, Ok)?;
        let ApplyQueue { sender: queue, receiver: work } = queue;
        let reports = Reports::new(backend.version());
        surroundings.stored.store(backend.stored().get(), Ordering::Release);
        let applied_bytes = Arc::new(AtomicU64::new(0));
        let worker = Worker {
            backend,
            reports,
            surroundings,
            unreported: None,
            applied_bytes: Arc::clone(&applied_bytes),
            bytes_when_reported: 0,
            snapshot_requests: Vec::new(),
        };

        let thread = thread.finish_with(move || worker.run(&work));
        Ok(Self { queue, applied_bytes, thread })
    }

    /// Returns the total size of the entries that the thread has applied.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }

    /// Adds work to the queue. The queue needs no bound of its own: the replica limits the entries
    /// in it, and the program its waiting requests.
    pub(crate) fn submit(&self, work: ApplyWork<B::Application>) {
        // An error means that the node has halted.
        let _ = self.queue.send(Work::Apply(work));
    }

    /// Waits until the thread has handled everything in its queue and has ended.
    pub(crate) fn stop(self) {
        drop(self.queue);
        if self.thread.join().is_err() {
            error!("the apply thread panicked");
        }
    }
}

/// The data that the apply thread owns.
struct Worker<B: Backend> {
    backend: B,
    reports: Reports,
    surroundings: Surroundings<B>,
    /// The last applied entry, if the network does not know it yet.
    unreported: Option<Position>,
    applied_bytes: Arc<AtomicU64>,
    /// `applied_bytes` when the loop was last told what is stored.
    bytes_when_reported: u64,
    /// The requests for which the backend is preparing a snapshot.
    snapshot_requests: Vec<SendSnapshot>,
}

impl<B: Backend> Worker<B> {
    fn run(mut self, work: &Receiver<Work<B::Application>>) {
        let Ok(served) = catch_unwind(AssertUnwindSafe(|| self.serve(work))) else {
            // The state may be half changed, and every later response could be wrong.
            let problem = Problem::StateFailed("the state machine panicked".to_owned());
            return self.surroundings.problems.halt(&problem);
        };
        if let Err(problem) = served {
            self.surroundings.problems.halt(&problem);
        }

        // The node is ending already, and its log has all entries, so a panic here is not fatal.
        let problems = &self.surroundings.problems;
        let stop = if problems.fatal().is_some() { B::stop_after_halt } else { B::stop };
        let _ = problems.report_panic("the state machine's shutdown", || stop(self.backend));
    }

    /// Executes work until the queue is closed, or the node has halted.
    fn serve(&mut self, work: &Receiver<Work<B::Application>>) -> Result<(), Problem> {
        while let Some(first) = self.next(work)? {
            let round_end = self.applied_bytes.load(Ordering::Relaxed) + ROUND_BYTES;
            for next in std::iter::once(first).chain(work.try_iter()).take(ROUND_ITEMS) {
                if self.surroundings.problems.fatal().is_some() {
                    return Ok(());
                }
                match next {
                    Work::Apply(next) => self.execute(next)?,
                    Work::StoreAndHalt(problem, done) => {
                        self.backend.store_before_halt(LAST_STORE_TIMEOUT);
                        let _ = done.send(());
                        return Err(*problem);
                    }
                }
                if self.backend.must_flush()
                    || self.applied_bytes.load(Ordering::Relaxed) >= round_end
                {
                    break;
                }
            }

            self.flush()?;
            let bytes = self.applied_bytes.load(Ordering::Relaxed) - self.bytes_when_reported;
            let may_wait = self.backend.is_storing() && bytes < STORED_STEP_BYTES;
            self.report_stored(if may_wait { STORED_STEP } else { 1 });
        }
        Ok(())
    }

    /// Waits for work. Returns `None` if the queue is closed. While idle, checks the state and
    /// notifies the loop when everything is durable.
    fn next(
        &mut self,
        work: &Receiver<Work<B::Application>>,
    ) -> Result<Option<Work<B::Application>>, Problem> {
        loop {
            let is_storing = self.backend.is_storing();
            let pause = if is_storing { STORED_PAUSE } else { self.backend.next_check_in() };
            match work.recv_timeout(pause) {
                Ok(next) => return Ok(Some(next)),
                Err(RecvTimeoutError::Timeout) => {
                    self.backend.check()?;
                    self.send_snapshots()?;
                    self.report_stored(1);
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(None),
            }
        }
    }

    fn flush(&mut self) -> Result<(), Problem> {
        // The version goes first, so that no response or notice is ahead of the event loop.
        if let Some(version) = self.reports.changed_version(self.backend.version()) {
            self.notify(Event::ClusterChanged(version));
        }
        if let Some(names) = self.backend.changed_names() {
            self.surroundings.progress.note_names(names);
        }
        self.surroundings.progress.note_unwritten(self.backend.is_unwritten());

        self.backend.flush()?;
        // The network learns the position only after the flush has reported its members.
        if let Some(applied) = self.unreported.take() {
            self.surroundings.progress.note_applied(applied);
        }
        self.send_snapshots()
    }

    /// Tells the log what is durable, and the event loop too if that has advanced by at least
    /// `step` entries.
    fn report_stored(&mut self, step: u64) {
        let stored = self.backend.stored();
        self.surroundings.stored.store(stored.get(), Ordering::Release);

        if let Some(stored) = self.reports.newly_stored(stored, step) {
            self.bytes_when_reported = self.applied_bytes.load(Ordering::Relaxed);
            self.notify(Event::Stored(stored));
        }
    }

    fn notify(&self, event: Event<B::Application>) {
        // An error means that the loop has stopped; then the event is not needed.
        let _ = self.surroundings.events.send(event);
    }

    fn execute(&mut self, work: ApplyWork<B::Application>) -> Result<(), Problem> {
        match work {
            ApplyWork::Entries { entries, waiters } => {
                self.unreported = entries.last_position().or(self.unreported);
                self.backend.apply(&entries, waiters)?;
                self.applied_bytes.fetch_add(entries.size_bytes() as u64, Ordering::Relaxed);
            }
            ApplyWork::Query(query) => self.backend.query(query)?,
            ApplyWork::ReadLog(read) => (self.surroundings.read_log)(read),
            ApplyWork::SendSnapshot(request) => {
                self.snapshot_requests.push(request);
                self.send_snapshots()?;
            }
            ApplyWork::CancelSnapshots => {
                self.surroundings.snapshots.cancel_all();
                for SendSnapshot { to, .. } in std::mem::take(&mut self.snapshot_requests) {
                    self.notify(Event::SnapshotSent { to, arrived: None });
                }
            }
            ApplyWork::InstallSnapshot(snapshot) => self.install(&snapshot)?,
        }
        Ok(())
    }

    /// Sends the requested snapshots that are ready.
    fn send_snapshots(&mut self) -> Result<(), Problem> {
        if self.snapshot_requests.is_empty() {
            return Ok(());
        }

        for request in std::mem::take(&mut self.snapshot_requests) {
            if !self.backend.prepare_snapshot(&request)? {
                self.snapshot_requests.push(request);
                continue;
            }
            match self.backend.snapshot(&request) {
                Ok((snapshot, source)) => {
                    let source = Guarded::new(source, &self.surroundings.problems);
                    self.surroundings.snapshots.send(request.message(snapshot), source);
                }
                Err(why) => {
                    error!("cannot send a snapshot to {}: {why}", request.to);
                    self.notify(Event::SnapshotSent { to: request.to, arrived: None });
                }
            }
        }
        Ok(())
    }

    /// Replaces the state with the snapshot that has arrived.
    fn install(&mut self, snapshot: &Snapshot) -> Result<(), Problem> {
        let at = snapshot.at;
        let Some((complete, outcome)) = self.surroundings.receiver.take_arrived(at) else {
            error!("cannot install the snapshot that ends at {at}: it was discarded");
            self.notify(Event::SnapshotInstalled(None));
            return Ok(());
        };

        match self.backend.install(complete) {
            Ok(()) => {
                self.unreported = Some(at);
                self.reports.replaced(self.backend.stored());
                info!("this node has installed a snapshot up to {}", at.index);
                self.notify(Event::SnapshotInstalled(Some(at.index)));
                outcome.report(Ok(()));
            }
            Err(Problem::SnapshotRejected(why)) => {
                let is_running =
                    self.surroundings.events.send(Event::SnapshotInstalled(None)).is_ok();
                outcome.report(Err(format!("its state machine cannot restore it: {why}")));
                // A node that stops may abandon the restore on purpose, and waits for no other.
                if is_running {
                    self.surroundings.problems.report(&Problem::SnapshotRejected(why));
                }
            }
            Err(problem) => return Err(problem),
        }
        Ok(())
    }
}
