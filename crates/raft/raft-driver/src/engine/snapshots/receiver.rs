//! [`SnapshotReceiver`]: receives one snapshot at a time from another node, in a file beside the
//! state.

use std::fmt;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use log::warn;
use raft_core::{Body, Message, Position, Snapshot, Term};
use raft_net_tcp::SnapshotSink;

use super::backoff::SnapshotBackoff;
use super::guarded::Guarded;
use crate::engine::backend::{Backend, SnapshotError, SnapshotFiles};
use crate::replica::Event;

/// How often a snapshot that waits for installation checks whether this node stops.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Assembles and verifies a snapshot, and holds it until it is installed.
///
/// Invariants:
/// 1. There is one incomplete snapshot at a time. A new one replaces it, unless the incomplete one
///    is from a leader of a later term. A snapshot that is being verified or installed is not
///    replaced.
/// 2. A thread that waits for the outcome of a snapshot always gets it: if the snapshot is
///    discarded, its channel is closed. In a node that stops, a thread waits only for an
///    installation that has begun.
/// 3. A snapshot for which the disk has no space is removed, and no other is accepted for a while
///    (`SnapshotBackoff`).
pub(crate) struct SnapshotReceiver<B: Backend> {
    files: Guarded<B::SnapshotFiles>,
    notify: Box<dyn Fn(Event<B::Application>) + Send + Sync>,
    state: Mutex<ReceiverState<B::SnapshotFiles>>,
}

struct ReceiverState<F: SnapshotFiles> {
    /// The number of the last offer.
    offer_number: u64,
    stage: ReceiverStage<F>,
    backoff: SnapshotBackoff,
}

#[derive(Default)]
enum ReceiverStage<F: SnapshotFiles> {
    #[default]
    Idle,
    /// Pieces are arriving.
    Receiving { term: Term, partial: F::Partial },
    /// All pieces have arrived, and are being verified; or the snapshot is being installed or
    /// removed.
    Busy,
    /// The snapshot is complete, and waits for the order to install it.
    Arrived { at: Position, complete: F::Complete, outcome: InstallOutcome },
}

/// Reports the outcome to the thread that received the snapshot. If this is dropped, the snapshot
/// was discarded.
#[derive(Debug)]
pub(crate) struct InstallOutcome(SyncSender<Result<(), String>>);

impl InstallOutcome {
    pub(crate) fn report(&self, outcome: Result<(), String>) {
        // The channel has space for one outcome. An error means that the thread no longer waits.
        let _ = self.0.try_send(outcome);
    }
}

impl<B: Backend> SnapshotReceiver<B> {
    /// Creates a receiver that keeps snapshots in `files`. `notify` sends events to the loop.
    pub(crate) fn new(
        files: Guarded<B::SnapshotFiles>,
        notify: impl Fn(Event<B::Application>) + Send + Sync + 'static,
    ) -> Self {
        let state = ReceiverState {
            offer_number: 0,
            stage: ReceiverStage::Idle,
            backoff: SnapshotBackoff::default(),
        };
        Self { files, notify: Box::new(notify), state: Mutex::new(state) }
    }

    /// Begins to receive the snapshot that this message announces.
    ///
    /// # Errors
    ///
    /// The reason as text, if the snapshot is rejected.
    pub(crate) fn open(
        self: &Arc<Self>,
        message: Message,
    ) -> Result<Box<dyn SnapshotSink>, String> {
        let Body::Snapshot(snapshot) = message.body.clone() else {
            return Err("this is not a snapshot".to_owned());
        };
        let term = message.term;

        let mut state = self.lock();
        match &state.stage {
            ReceiverStage::Busy | ReceiverStage::Arrived { .. } => {
                return Err("another snapshot is being installed: try again".to_owned());
            }
            ReceiverStage::Receiving { term: other, .. } if *other > term => {
                return Err(format!(
                    "a snapshot from the leader of term {other} is being received"
                ));
            }
            ReceiverStage::Receiving { .. } | ReceiverStage::Idle => {}
        }
        if let Some(why) = state.backoff.refusal(Instant::now()) {
            return Err(why.to_owned());
        }

        // Drop an incomplete snapshot before the file of the new one is created.
        state.stage = ReceiverStage::Idle;
        let partial = match self.files.begin() {
            Ok(partial) => partial,
            Err(error) => {
                self.remove_partial();
                return Err(self.reject(state, error));
            }
        };
        state.stage = ReceiverStage::Receiving { term, partial };
        state.offer_number += 1;

        let receiver = Arc::clone(self);
        let offer_number = state.offer_number;
        Ok(Box::new(InboundSnapshot { receiver, offer_number, next_piece: 0, message, snapshot }))
    }

    /// Takes the snapshot that has arrived, if it ends at this position. Its file stays until the
    /// receiving thread has the outcome.
    pub(crate) fn take_arrived(
        &self,
        at: Position,
    ) -> Option<(<B::SnapshotFiles as SnapshotFiles>::Complete, InstallOutcome)> {
        match self.take() {
            Some((end, complete, outcome)) if end == at => Some((complete, outcome)),
            _ => None,
        }
    }

    fn take(
        &self,
    ) -> Option<(Position, <B::SnapshotFiles as SnapshotFiles>::Complete, InstallOutcome)> {
        let mut state = self.lock();
        match std::mem::take(&mut state.stage) {
            ReceiverStage::Arrived { at, complete, outcome } => {
                state.stage = ReceiverStage::Busy;
                Some((at, complete, outcome))
            }
            other => {
                state.stage = other;
                None
            }
        }
    }

    /// Discards the snapshot that has arrived: its entries are not needed, or its leader is
    /// outdated.
    pub(crate) fn discard_arrived(&self) {
        if let Some((_, _, outcome)) = self.take() {
            outcome.report(Err("it is no longer needed".to_owned()));
        }
    }

    /// Removes the remains of a snapshot when its receiving thread has finished.
    fn clean_up(&self, offer_number: u64) {
        let mut state = self.lock();
        if state.offer_number == offer_number {
            state.stage = ReceiverStage::Idle;
            // After an installation, the file has been renamed, and nothing is removed.
            self.remove_partial();
        }
    }

    fn remove_partial(&self) {
        if let Err(error) = self.files.remove_partial() {
            warn!("cannot remove a partial snapshot: {error}");
        }
    }

    /// Returns the reason for rejecting a snapshot, for the logs of both nodes. If the disk is
    /// full, this notifies the event loop, after releasing the lock that the loop may need.
    fn reject(
        &self,
        mut state: MutexGuard<'_, ReceiverState<B::SnapshotFiles>>,
        error: SnapshotError,
    ) -> String {
        let (file, source) = match error {
            SnapshotError::NoRoom { file, source } => (file, source),
            SnapshotError::Refused(why) => return why,
        };

        let why = format!(
            "not enough disk space for it in {}: {source}; free some disk space, and the leader \
             will retry; the existing state is unchanged",
            file.display()
        );
        state.backoff.failed(Instant::now(), why.clone());

        drop(state);
        (self.notify)(Event::SnapshotHasNoRoom);
        why
    }

    fn lock(&self) -> MutexGuard<'_, ReceiverState<B::SnapshotFiles>> {
        // Poisoning is ignored: the state is valid between any two statements.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A snapshot that is being received.
struct InboundSnapshot<B: Backend> {
    receiver: Arc<SnapshotReceiver<B>>,
    offer_number: u64,
    next_piece: u64,
    message: Message,
    snapshot: Snapshot,
}

impl<B: Backend> SnapshotSink for InboundSnapshot<B> {
    fn next_piece(&self) -> u64 {
        self.next_piece
    }

    fn take(&mut self, piece: &[u8]) -> Result<(), String> {
        let mut state = self.receiver.lock();
        let is_current = state.offer_number == self.offer_number;
        let taken = match &mut state.stage {
            ReceiverStage::Receiving { partial, .. } if is_current => {
                self.receiver.files.take(partial, piece)
            }
            _ => return Err("a newer snapshot has replaced it".to_owned()),
        };
        self.next_piece = taken.map_err(|error| self.receiver.reject(state, error))?;
        Ok(())
    }

    fn finish(self: Box<Self>, is_stopping: &(dyn Fn() -> bool + Sync)) -> Result<(), String> {
        let outcome = self.verify()?;
        (self.receiver.notify)(Event::SnapshotArrived(self.message.clone()));

        loop {
            match outcome.recv_timeout(STOP_CHECK_INTERVAL) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Disconnected) => return Err("it was discarded".to_owned()),
                // The loop may have stopped, and then it never orders the installation. If the
                // installation has begun, this call does nothing, and the wait continues.
                Err(RecvTimeoutError::Timeout) if is_stopping() => self.receiver.discard_arrived(),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }
}

impl<B: Backend> InboundSnapshot<B> {
    /// Verifies the complete snapshot. Returns the channel for the outcome of its installation.
    fn verify(&self) -> Result<Receiver<Result<(), String>>, String> {
        let mut state = self.receiver.lock();
        if state.offer_number != self.offer_number
            || !matches!(state.stage, ReceiverStage::Receiving { .. })
        {
            return Err("a newer snapshot has replaced it".to_owned());
        }

        // The verification runs without the lock. `Busy` keeps other snapshots out meanwhile.
        let before = std::mem::replace(&mut state.stage, ReceiverStage::Busy);
        drop(state);
        let ReceiverStage::Receiving { partial, .. } = before else {
            return Err("it is not being received".to_owned());
        };
        let finished = self.receiver.files.finish(partial, &self.snapshot);
        let complete =
            finished.map_err(|error| self.receiver.reject(self.receiver.lock(), error))?;

        let (sender, outcome) = sync_channel(1);
        let mut state = self.receiver.lock();
        state.backoff.clear();
        state.stage = ReceiverStage::Arrived {
            at: self.snapshot.at,
            complete,
            outcome: InstallOutcome(sender),
        };
        Ok(outcome)
    }
}

impl<B: Backend> Drop for InboundSnapshot<B> {
    fn drop(&mut self) {
        self.receiver.clean_up(self.offer_number);
    }
}

impl<B: Backend> fmt::Debug for SnapshotReceiver<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotReceiver").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc::channel;

    use raft_core::{ClusterConfig, Entries, Index, NodeId, SendSnapshot};
    use raft_net_tcp::SnapshotSource;

    use super::*;
    use crate::problem::Problem;
    use crate::replica::{Application, PendingQuery, RequestError};

    /// Takes in any piece.
    struct Anything;

    impl SnapshotFiles for Anything {
        type Partial = u64;
        type Complete = ();

        fn begin(&self) -> Result<u64, SnapshotError> {
            Ok(0)
        }

        fn take(&self, pieces: &mut u64, _piece: &[u8]) -> Result<u64, SnapshotError> {
            *pieces += 1;
            Ok(*pieces)
        }

        fn finish(&self, _pieces: u64, _announced: &Snapshot) -> Result<(), SnapshotError> {
            Ok(())
        }

        fn remove_partial(&self) -> Result<(), String> {
            Ok(())
        }
    }

    #[derive(Debug)]
    struct Nothing;

    impl Application for Nothing {
        type Waiter = ();
        type Query = ();
        type Error = ();
        type Notice = ();

        fn explain(&self, _why: RequestError) {}
    }

    impl SnapshotSource for Nothing {
        fn piece(&mut self, _number: u64) -> Result<Option<Vec<u8>>, String> {
            Ok(None)
        }
    }

    impl Backend for Nothing {
        type Application = Self;
        type SnapshotFiles = Anything;
        type Pieces = Self;

        fn apply(&mut self, _entries: &Entries, _waiters: Vec<(Index, ())>) -> Result<(), Problem> {
            Ok(())
        }

        fn query(&mut self, _query: PendingQuery<Self>) -> Result<(), Problem> {
            Ok(())
        }

        fn applied(&self) -> Index {
            Index::ZERO
        }

        fn stored(&self) -> Index {
            Index::ZERO
        }

        fn snapshot(&mut self, _request: &SendSnapshot) -> Result<(Snapshot, Self), String> {
            Err("there is none".to_owned())
        }

        fn install(&mut self, (): ()) -> Result<(), Problem> {
            Ok(())
        }
    }

    /// The order to install a snapshot comes from the loop. In a node that stops, the loop may have
    /// ended before, and the network waits for the receiving thread: it must not wait for that
    /// order.
    #[test]
    fn a_stopping_node_does_not_wait_for_the_order_to_install() {
        let (sender, events) = channel();
        let notify = move |event| _ = sender.send(event);
        let files = Guarded::new(Anything, &crate::ProblemHandler::default());
        let receiver = Arc::new(SnapshotReceiver::<Nothing>::new(files, notify));
        let [from, to] = [1, 2].map(NodeId::new);
        let at = Position::new(Term::new(1), Index::new(1));
        let cluster = Arc::new(ClusterConfig::of_voters([from, to]));
        let body = Body::Snapshot(Snapshot { at, cluster });
        let offer = Message { from, to, term: Term::new(1), body };
        let mut sink = receiver.open(offer.clone()).expect("there is room");
        sink.take(b"a piece").expect("it is whole");
        assert_eq!(sink.next_piece(), 1);
        let is_stopping = AtomicBool::new(false);
        let outcome = std::thread::scope(|scope| {
            let receiving = scope.spawn(|| sink.finish(&|| is_stopping.load(Ordering::SeqCst)));
            // The loop gets the event, but has stopped handling events.
            events.recv().expect("it sends the event");
            is_stopping.store(true, Ordering::SeqCst);
            receiving.join().expect("it does not panic")
        });
        outcome.expect_err("it was not installed");
        assert!(receiver.take_arrived(at).is_none());
        receiver.open(offer).expect("the place is free again");
    }
}
