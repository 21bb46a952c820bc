//! [`Storage`]: what the user implements.

use raft_core::{Boot, Entries, Index, ReadLog, Snapshot, Write};

/// The result of a call of a [`Storage`]. `?` converts any error to it.
pub type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

/// Everything that one node keeps on disk: its log, its hard state, and the position and members
/// of its state machine.
///
/// Implement it in your tests, as a thin layer over the code that your driver calls. The calls come
/// one at a time, in the order of the core's actions. An asynchronous storage blocks in each call
/// until the work is done.
#[expect(clippy::missing_errors_doc, reason = "any error fails the test, except as `read` says")]
pub trait Storage: Sized {
    /// Set this if your driver delays an installation until the writes of the same step are
    /// durable. Otherwise, a crash can leave a snapshot of a later term than the stored one, and
    /// [`reopen`](Self::reopen) must [raise the term](crate::rules::TERM_COVERS_STATE).
    const INSTALL_WAITS_FOR_WRITES: bool = false;

    /// Restarts as after a crash: forgets everything in memory, opens the stored data, and returns
    /// what the core starts with. This is also the first call of a new storage.
    ///
    /// Skip any graceful shutdown. If your disk is simulated, discard its unsynced data here.
    fn reopen(self) -> Result<(Self, Boot)>;

    /// Stores one or more writes, in order, and returns when your driver would report
    /// [`Persisted`](raft_core::Input::Persisted) for the last one.
    fn write(&mut self, writes: &[Write]) -> Result<()>;

    /// Returns entries from `read.first` on. It may return fewer than requested.
    ///
    /// An error counts as a response without entries, which the core retries. The test fails if 20
    /// attempts in a row return nothing of an entry that the log must hold.
    fn read(&mut self, read: ReadLog) -> Result<Entries>;

    /// Durably stores a state machine that has applied the log up to `state.at`, and has these
    /// members there. Its contents are up to you, and may be empty.
    fn save(&mut self, state: &Snapshot) -> Result<()>;

    /// Durably replaces the state machine with a leader's snapshot, whose position is not in the
    /// log. A write with a [`reset`](Write::reset) follows, unless the node crashes first.
    fn install(&mut self, snapshot: &Snapshot) -> Result<()> {
        self.save(snapshot)
    }

    /// Allows the log to discard the entries up to and including `upto`. It may discard fewer, do
    /// it later, or do nothing.
    fn compact(&mut self, upto: Index) -> Result<()>;
}
