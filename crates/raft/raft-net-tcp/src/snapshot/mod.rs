//! Snapshots: large, in pieces, on a connection of their own, so that no heartbeat waits for one.
//!
//! ```text
//!   Source -- piece n --> sending thread --TCP--> reader thread -- piece n --> Sink
//!                         limits rate, resumes    asks for the next piece      verifies, installs
//! ```
//!
//! The content of a piece is opaque to this module. The two sides exchange:
//!
//! ```text
//!   sender    handshake  offer(id, message)          piece 4  piece 5 ...  end(9)
//!   receiver  handshake                     next(4)  next(5)  ...          next(9) ...  done
//! ```
//!
//! # Guarantees
//!
//! 1. Each call of [`SnapshotSender::send`] has one outcome:
//!    [`NetEvent::SnapshotSent`](crate::NetEvent::SnapshotSent). It reports an arrival only if the
//!    receiver's sink has finished successfully.
//! 2. A sink receives the pieces of one offer, each once, in order. If the connection breaks, the
//!    next one resumes at the first missing piece, as long as both sides remember the offer.
//! 3. At most one snapshot is sent to each peer at a time, and one received from it. A new one
//!    replaces the old one.
//! 4. At most [`MAX_UNCONFIRMED`] pieces are in flight without a confirmation of the receiver.
//!    No piece is larger than [`Snapshots::max_piece_bytes`](crate::Snapshots::max_piece_bytes).
//! 5. A rejected snapshot is reported after a pause, so that the application does not send the next
//!    one immediately.
//! 6. A transfer without progress for [`Snapshots::patience`](crate::Snapshots::patience) is
//!    abandoned.
//!
//! Reading order: `frames` encodes the exchange above; `outbound` manages the transfer to a peer,
//! and `send` runs it, no faster than `rate_limiter` allows; `receive` is the other end, and
//! `inbound` stores its progress from one connection to the next.

mod frames;
mod inbound;
mod outbound;
mod rate_limiter;
mod receive;
mod send;

use raft_core::Message;

pub(crate) use inbound::InboundSnapshot;
pub(crate) use outbound::OutboundSnapshot;
pub use outbound::SnapshotSender;
pub(crate) use receive::receive;

/// The maximum number of pieces in flight that the receiver has not confirmed.
pub(crate) const MAX_UNCONFIRMED: u64 = 4;

/// Provides the pieces of a snapshot. They are read on a thread of the network, no faster than they
/// are sent.
pub trait SnapshotSource: Send {
    /// Returns the piece with this number, starting at 0, or `None` after the last one. Pieces are
    /// requested in order, but an earlier one may be requested again and must be unchanged.
    ///
    /// # Errors
    ///
    /// A message for the log, if the piece cannot be read. The transfer is then aborted.
    fn piece(&mut self, number: u64) -> Result<Option<Vec<u8>>, String>;
}

/// Receives the pieces of a snapshot. It is dropped when no more will come.
pub trait SnapshotSink: Send {
    /// Returns the number of the next missing piece.
    fn next_piece(&self) -> u64;

    /// Receives the next missing piece. It may block on the disk, which slows the sender down.
    ///
    /// # Errors
    ///
    /// A message for both nodes' logs, if the piece is invalid or cannot be stored. The transfer is
    /// then aborted.
    fn take(&mut self, piece: &[u8]) -> Result<(), String>;

    /// Verifies the complete snapshot, and returns when it is installed. The sender waits that
    /// long.
    ///
    /// Network shutdown waits for this call. If it waits for another thread, which may have exited
    /// by then, it must poll `is_stopping` and return once that is true.
    ///
    /// # Errors
    ///
    /// A message for both nodes' logs, if the snapshot was not installed.
    fn finish(self: Box<Self>, is_stopping: &(dyn Fn() -> bool + Sync)) -> Result<(), String>;
}

/// Creates a sink for the snapshot that is offered with this message, whose body is
/// [`Body::Snapshot`](raft_core::Body::Snapshot). An error is a message for both nodes' logs.
pub type SnapshotReceiver = dyn Fn(Message) -> Result<Box<dyn SnapshotSink>, String> + Send + Sync;
