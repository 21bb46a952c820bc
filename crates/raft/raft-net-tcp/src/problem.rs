//! [`Problem`]: the key by which repeated log messages are throttled.

use std::time::Duration;

use crate::event::RefusalCode;

/// The minimum time between two log messages about the same problem with the same peer.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// A problem that the network logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Problem {
    /// The peer cannot be connected to.
    Dial,
    /// The peer refused this node.
    RefusedByPeer(RefusalCode),
    /// This node refused the peer that it called.
    NotAdmitted(RefusalCode),
    /// An open connection to or from the peer broke.
    Lost,
    /// The peer is too far away for the timing of this node.
    Distant,
    /// Two processes run as the peer.
    Duplicate,
    /// This node refused a connection.
    Refused(RefusalCode),
    /// The handshake of an unknown caller failed.
    Stranger,
    /// TLS with the peer, or with an unknown caller, failed.
    Tls,
    /// There were too many connections.
    TooManyConnections,
    /// The peer sent invalid bytes.
    Garbage,
    /// The peer sent messages in the name of another node.
    Spoofed,
    /// A message that can never be sent.
    Unsendable,
    /// Messages were dropped because the queue was full.
    QueueFull,
    /// The peer did not install a snapshot.
    SnapshotSent,
    /// This node did not install a snapshot of the peer.
    SnapshotReceived,
    /// The system refused a connection or a thread.
    System,
}

impl Problem {
    /// Returns whether a new connection with the peer shows that the problem is solved.
    pub(crate) fn is_solved_by_connection(self) -> bool {
        !matches!(self, Self::Lost | Self::Distant | Self::Duplicate)
    }
}
