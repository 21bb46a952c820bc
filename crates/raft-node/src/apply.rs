//! The apply thread: owns the [`Backend`], and carries out its work in order.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use handoff::{Receiver, RecvTimeoutError, Sender, unbounded};
use log::{error, info};
use raft_core::{Position, ReadLog, SendSnapshot, Snapshot};
use raft_net_tcp::{Progress, SnapshotSender};

use crate::backend::Backend;
use crate::problem::{Problem, ProblemHandler};
use crate::replica::{ApplyWork, Event};
use crate::reports::Reports;
use crate::snapshots::SnapshotReceiver;

/// How many more entries must be durable in the state before the loop is notified again.
const STORED_STEP: u64 = 1024;

/// How long the thread must be idle before the loop is notified of fewer.
const STORED_PAUSE: Duration = Duration::from_millis(500);

/// A handle to the apply thread.
#[derive(Debug)]
pub(crate) struct Applier<B: Backend> {
    queue: Sender<ApplyWork<B::Application>>,
    thread: JoinHandle<()>,
}

/// The surroundings of the thread.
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
    pub(crate) problems: ProblemHandler,
}

impl<B: Backend> Applier<B> {
    /// Starts the thread.
    pub(crate) fn start(backend: B, surroundings: Surroundings<B>) -> io::Result<Self> {
        let (queue, work) = unbounded();
        let reports = Reports::new(backend.version());
        let worker = Worker { backend, reports, surroundings, unreported: None };
        let thread =
            std::thread::Builder::new().name("apply".into()).spawn(move || worker.run(&work))?;
        Ok(Self { queue, thread })
    }

    /// Adds work to the queue. The queue needs no bound of its own: the number of waiting requests
    /// and of uncommitted entries is bounded, and the log is read in one step at a time.
    pub(crate) fn submit(&self, work: ApplyWork<B::Application>) {
        // The thread ends only after this sender is gone.
        let _ = self.queue.send(work);
    }

    /// Waits until the thread has handled everything in its queue and has ended.
    pub(crate) fn stop(self) {
        drop(self.queue);
        if self.thread.join().is_err() {
            error!("the apply thread panicked");
        }
    }
}

struct Worker<B: Backend> {
    backend: B,
    reports: Reports,
    surroundings: Surroundings<B>,
    /// The last applied entry, if the network does not know it yet.
    unreported: Option<Position>,
}

impl<B: Backend> Worker<B> {
    fn run(mut self, work: &Receiver<ApplyWork<B::Application>>) {
        let _guard = HaltOnPanic(self.surroundings.problems.clone());
        while let Some(first) = self.next(work) {
            self.execute(first);
            for next in work.try_iter() {
                self.execute(next);
                if self.backend.must_flush() {
                    self.flush();
                }
            }
            self.flush();
            self.report_stored(if self.backend.is_storing() { STORED_STEP } else { 1 });
        }
        self.backend.stop();
    }

    /// Waits for work. Returns `None` if the queue is closed. While idle, checks the state and
    /// notifies the loop when everything is durable.
    fn next(
        &mut self,
        work: &Receiver<ApplyWork<B::Application>>,
    ) -> Option<ApplyWork<B::Application>> {
        loop {
            let is_storing = self.backend.is_storing();
            let pause = if is_storing { STORED_PAUSE } else { self.backend.next_check_in() };
            match work.recv_timeout(pause) {
                Ok(next) => return Some(next),
                Err(RecvTimeoutError::Timeout) => {
                    let checked = self.backend.check();
                    self.surroundings.problems.or_halt(checked);
                    self.report_stored(1);
                }
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    fn flush(&mut self) {
        // First, so that no client or notice of the backend is ahead of the loop.
        if let Some(version) = self.reports.changed_version(self.backend.version()) {
            self.notify(Event::ClusterChanged(version));
        }
        let flushed = self.backend.flush();
        self.surroundings.problems.or_halt(flushed);
        // Only now has the backend reported the members up to there.
        if let Some(applied) = self.unreported.take() {
            self.surroundings.progress.note_applied(applied);
        }
    }

    fn report_stored(&mut self, step: u64) {
        if let Some(stored) = self.reports.newly_stored(self.backend.stored(), step) {
            self.notify(Event::Stored(stored));
        }
    }

    fn notify(&self, event: Event<B::Application>) {
        // An error means that the loop has stopped; then the event is not needed.
        let _ = self.surroundings.events.send(event);
    }

    fn execute(&mut self, work: ApplyWork<B::Application>) {
        let done = match work {
            ApplyWork::Entries { entries, waiters } => {
                self.unreported = entries.last_position().or(self.unreported);
                self.backend.apply(&entries, waiters)
            }
            ApplyWork::Query(query) => self.backend.query(query),
            ApplyWork::ReadLog(read) => {
                (self.surroundings.read_log)(read);
                Ok(())
            }
            ApplyWork::SendSnapshot(request) => {
                self.send_snapshot(&request);
                Ok(())
            }
            ApplyWork::CancelSnapshots => {
                self.surroundings.snapshots.cancel_all();
                Ok(())
            }
            ApplyWork::InstallSnapshot(snapshot) => return self.install(&snapshot),
        };
        self.surroundings.problems.or_halt(done);
    }

    fn send_snapshot(&mut self, request: &SendSnapshot) {
        match self.backend.snapshot(request) {
            Ok((snapshot, source)) => {
                self.surroundings.snapshots.send(request.message(snapshot), source);
            }
            Err(why) => {
                error!("cannot send a snapshot to {}: {why}", request.to);
                self.notify(Event::SnapshotSent { to: request.to, arrived: None });
            }
        }
    }

    /// Replaces the state with the snapshot that has arrived.
    fn install(&mut self, snapshot: &Snapshot) {
        let at = snapshot.at;
        let Some((complete, outcome)) = self.surroundings.receiver.take_arrived(at) else {
            error!("cannot install the snapshot that ends at {at}: it was discarded");
            return self.notify(Event::SnapshotInstalled(None));
        };
        let installed = self.backend.install(complete);
        self.surroundings.problems.or_halt(installed);
        self.unreported = Some(at);
        self.reports.replaced(self.backend.stored());
        info!("this node has installed a snapshot up to {}", at.index);
        self.notify(Event::SnapshotInstalled(Some(at.index)));
        outcome.report(Ok(()));
    }
}

/// Ends the process if the thread panics: the state may be half changed, and every later answer
/// could be wrong.
struct HaltOnPanic(ProblemHandler);

impl Drop for HaltOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.halt(&Problem::StateFailed("the state machine panicked".to_owned()));
        }
    }
}
