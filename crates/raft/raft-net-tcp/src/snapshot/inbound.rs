//! The progress of receiving a snapshot, which outlives a broken connection.

use std::fmt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::SnapshotSink;
use crate::sync::lock;

/// The one snapshot that a peer is sending to this node.
///
/// Invariants:
/// 1. One connection uses it at a time. A later connection waits until the earlier one has released
///    it.
/// 2. A sink waits here for its next connection only for a limited time, and only until another
///    snapshot is offered.
#[derive(Default)]
pub(crate) struct InboundSnapshot {
    state: Mutex<InboundState>,
    changed: Condvar,
}

#[derive(Default)]
struct InboundState {
    is_in_use: bool,
    is_stopped: bool,
    /// How often progress was saved: shows whether `saved` is still the same.
    generation: u64,
    /// The id of a snapshot, and its progress.
    saved: Option<(u64, SavedProgress)>,
}

/// The progress of a snapshot that was offered on an earlier connection.
pub(crate) enum SavedProgress {
    /// Some of its pieces have arrived.
    Part(Box<dyn SnapshotSink>),
    /// The snapshot is installed.
    Done,
}

/// Exclusive use of an [`InboundSnapshot`], until dropped.
pub(crate) struct InboundSnapshotGuard<'a>(&'a InboundSnapshot);

impl InboundSnapshot {
    /// Begins to receive the snapshot `id`, and returns its saved progress. Returns `None` if the
    /// earlier connection does not release it within `timeout`, or the network stops.
    pub(crate) fn acquire(
        &self,
        id: u64,
        timeout: Duration,
    ) -> Option<(InboundSnapshotGuard<'_>, Option<SavedProgress>)> {
        let state = lock(&self.state);
        let busy = |state: &mut InboundState| state.is_in_use && !state.is_stopped;
        let mut state = self.wait(state, timeout, busy);
        if state.is_in_use || state.is_stopped {
            return None;
        }

        state.is_in_use = true;
        let saved = state.saved.take();
        drop(state);

        // Progress of another snapshot is dropped here, after the lock is released: dropping a sink
        // runs the application's code.
        Some((
            InboundSnapshotGuard(self),
            saved.filter(|(of, _)| *of == id).map(|(_, saved)| saved),
        ))
    }

    /// Refuses all later connections, and drops the saved progress.
    pub(crate) fn stop(&self) {
        let mut state = lock(&self.state);
        state.is_stopped = true;
        let saved = state.saved.take();
        drop(state);
        self.changed.notify_all();
        drop(saved);
    }

    fn wait<'a>(
        &self,
        state: MutexGuard<'a, InboundState>,
        timeout: Duration,
        condition: impl FnMut(&mut InboundState) -> bool,
    ) -> MutexGuard<'a, InboundState> {
        let waited = self.changed.wait_timeout_while(state, timeout, condition);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

impl InboundSnapshotGuard<'_> {
    /// Releases the snapshot `id`, and saves its sink for the next connection. Returns when that
    /// connection has taken the sink, or after `timeout`, when the sink is dropped.
    pub(crate) fn save_part(self, id: u64, sink: Box<dyn SnapshotSink>, timeout: Duration) {
        let inbound_snapshot = self.0;
        let generation = self.save(id, SavedProgress::Part(sink));

        let is_here =
            |state: &mut InboundState| state.generation == generation && state.saved.is_some();
        let mut state = inbound_snapshot.wait(lock(&inbound_snapshot.state), timeout, is_here);
        let saved = if is_here(&mut state) { state.saved.take() } else { None };

        // Dropping a sink runs the application's code, so the lock is released first.
        drop(state);
        drop(saved);
    }

    /// Releases the snapshot `id`, and remembers that it is installed: if the reply to the sender
    /// gets lost, the sender asks again.
    pub(crate) fn save_done(self, id: u64) {
        self.save(id, SavedProgress::Done);
    }

    fn save(self, id: u64, saved: SavedProgress) -> u64 {
        let mut state = lock(&self.0.state);
        state.generation += 1;
        if !state.is_stopped {
            state.saved = Some((id, saved));
        }
        // Dropping `self` releases the snapshot; that locks the state again, after this lock.
        state.generation
    }
}

impl Drop for InboundSnapshotGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).is_in_use = false;
        self.0.changed.notify_all();
    }
}

impl fmt::Debug for InboundSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InboundSnapshot")
            .field("is_in_use", &lock(&self.state).is_in_use)
            .finish_non_exhaustive()
    }
}
