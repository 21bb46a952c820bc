//! [`Backend`]: a replicated state that keeps its own files, and responds to its clients itself.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raft_core::{Entries, Index, NodeId, SendSnapshot, Snapshot};
use raft_net_tcp::SnapshotSource;

use crate::problem::Problem;
use crate::replica::{Application, ClusterVersion, PendingQuery};

/// A replicated state machine that manages its own files, responses and threads. If your state fits
/// in memory, `raft-node`'s `StateMachine` is simpler.
///
/// A single thread calls all methods, in the order in which the event loop queued the work. This
/// makes queries linearizable: a query is queued behind every entry that it must see. Any error is
/// a fatal problem for the node; nothing is lost, because the log has all entries.
pub trait Backend: Send + 'static {
    /// The part of the program that runs in the event loop.
    type Application: Application;
    /// Receives snapshots from other nodes.
    type SnapshotFiles: SnapshotFiles;
    /// The pieces of an outgoing snapshot.
    type Pieces: SnapshotSource + 'static;

    /// Applies entries and responds to the clients waiting for them. `waiters` is sorted by index.
    /// Responses may be buffered until [`flush`](Self::flush).
    ///
    /// # Errors
    ///
    /// If the state machine has failed permanently.
    fn apply(
        &mut self,
        entries: &Entries,
        waiters: Vec<(Index, <Self::Application as Application>::Waiter)>,
    ) -> Result<(), Problem>;

    /// Serves a query from the current state, or pins its result for another thread to read.
    ///
    /// # Errors
    ///
    /// If the state machine has failed permanently.
    fn query(&mut self, query: PendingQuery<Self::Application>) -> Result<(), Problem>;

    /// Returns the thread that should call the other methods, if it exists already. Called once,
    /// when the node starts.
    fn take_thread(&mut self) -> Option<crate::ReservedThread> {
        None
    }

    /// Passes a reader of the node's log. Called once, when the node starts.
    fn attach_log(&mut self, _log: crate::LogReader) {}

    /// Returns true if buffered responses should be sent before more work is done.
    fn must_flush(&self) -> bool {
        false
    }

    /// Sends the buffered responses. Also called when the work queue is empty.
    ///
    /// # Errors
    ///
    /// If the state machine has failed permanently.
    fn flush(&mut self) -> Result<(), Problem> {
        Ok(())
    }

    /// Returns how long the backend may be idle before [`check`](Self::check) is due.
    fn next_check_in(&self) -> Duration {
        Duration::MAX
    }

    /// Checks the state files while the backend is idle.
    ///
    /// # Errors
    ///
    /// If the state machine has failed permanently.
    fn check(&mut self) -> Result<(), Problem> {
        Ok(())
    }

    /// Returns the last applied index.
    fn applied(&self) -> Index;

    /// Returns the index up to which the state is durable. The log is never compacted beyond it.
    fn stored(&self) -> Index;

    /// Returns true if applied entries are being made durable in the background.
    fn is_storing(&self) -> bool {
        false
    }

    /// Returns the cluster version set by the applied entries.
    fn version(&self) -> ClusterVersion {
        ClusterVersion::default()
    }

    /// Returns the names that the members have announced, if they have changed since the last call.
    /// An empty node with another name does not take a member's place.
    fn changed_names(&mut self) -> Option<BTreeMap<NodeId, String>> {
        None
    }

    /// Returns true if it is certain that no client has ever written to the state.
    fn is_unwritten(&self) -> bool {
        false
    }

    /// Returns true if [`snapshot`](Self::snapshot) can serve this request now. A backend that
    /// writes a snapshot in the background returns false, and is asked again after every
    /// [`flush`](Self::flush) and [`check`](Self::check).
    ///
    /// # Errors
    ///
    /// If the state machine has failed permanently.
    fn prepare_snapshot(&mut self, _request: &SendSnapshot) -> Result<bool, Problem> {
        Ok(true)
    }

    /// Returns a snapshot of the durable state for another node: its metadata and its pieces.
    ///
    /// # Errors
    ///
    /// A message, if no snapshot reaches [`SendSnapshot::at_least`].
    fn snapshot(&mut self, request: &SendSnapshot) -> Result<(Snapshot, Self::Pieces), String>;

    /// Replaces the state with a received snapshot. This must be atomic: a crash leaves either the
    /// old state or the new one. The new state must be durable on return.
    ///
    /// # Errors
    ///
    /// If the state machine has failed permanently. [`Problem::SnapshotRejected`] if the state is
    /// unchanged: then the node continues.
    fn install(
        &mut self,
        complete: <Self::SnapshotFiles as SnapshotFiles>::Complete,
    ) -> Result<(), Problem>;

    /// Is called before the node halts because a file of its log is missing, and after no other
    /// problem. The state may now be the only copy of the applied entries, so a backend can make it
    /// durable, unless its own files are affected too. The node halts after `timeout` in any case.
    fn store_before_halt(&mut self, _timeout: Duration) {}

    /// Stops the backend's threads. No work remains, and all responses have been sent, unless a
    /// fatal problem has halted the node.
    fn stop(self)
    where
        Self: Sized,
    {
    }

    /// Is called in place of [`stop`](Self::stop) after a fatal problem, and calls it by default.
    /// Nothing should be stored now: the state may be half changed, or its directory replaced.
    fn stop_after_halt(self)
    where
        Self: Sized,
    {
        self.stop();
    }
}

/// Receives snapshots from other nodes, separately from the state. Called on network threads.
pub trait SnapshotFiles: Send + Sync + 'static {
    /// A snapshot that is still being received.
    type Partial: Send + 'static;
    /// A snapshot that can be installed.
    type Complete: Send + 'static;

    /// Begins a new snapshot, replacing any unfinished one.
    ///
    /// # Errors
    ///
    /// If the disk is full or a write fails.
    fn begin(&self) -> Result<Self::Partial, SnapshotError>;

    /// Appends a piece and returns the number of the next one.
    ///
    /// # Errors
    ///
    /// If the piece is corrupt, the disk is full or a write fails.
    fn take(&self, partial: &mut Self::Partial, piece: &[u8]) -> Result<u64, SnapshotError>;

    /// Verifies that a fully received snapshot is the announced one, and makes it durable.
    ///
    /// # Errors
    ///
    /// If it is corrupt, incomplete or not the announced snapshot, or a write fails.
    fn finish(
        &self,
        partial: Self::Partial,
        announced: &Snapshot,
    ) -> Result<Self::Complete, SnapshotError>;

    /// Removes the files of a snapshot that was not installed.
    ///
    /// # Errors
    ///
    /// A message, if the disk fails.
    fn remove_partial(&self) -> Result<(), String>;
}

/// The reason why an incoming snapshot was not accepted.
#[derive(Debug)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The disk is full. The next snapshot is accepted after a backoff.
    NoRoom {
        /// The file that could not grow.
        file: PathBuf,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// Any other reason, as a message that both nodes log.
    Refused(String),
}
