//! No election while a large message crosses a slow link.
//!
//! Heartbeats wait behind an append, and an append of a megabyte can take many election timeouts.
//! Meanwhile the follower gets no message, and the leader no response, although both are healthy.
//! Only the follower's driver sees that bytes arrive, so it reports them, and the follower tells
//! the leader.
//!
//! The protocol has no message for that. The follower rejects an append at index 0, where all logs
//! agree. The leader notes that the follower is alive, and ignores the rest. The
//! message names no heartbeat round, so it proves no read and extends no lease.
//!
//! Appends can also congest a link so that responses stall. Before a leader steps down for lack of
//! responses, it waits as long as its appends in flight would take on a slow link, up to
//! `MAX_CONGESTION`. An election would not help, because the next leader would send the same
//! entries over the same links.

use core::time::Duration;

use crate::message::{Body, Message};
use crate::node::Raft;
use crate::progress::Progress;
use crate::role::Role;
use crate::types::{Index, NodeId, Position, Time};

/// The time for one byte at 1 Mbit/s.
const SLOW_BYTE_TIME: Duration = Duration::from_micros(8);

/// Enough for TCP to recover from a few lost packets.
const MAX_CONGESTION: Duration = Duration::from_secs(2);

impl Raft {
    /// Returns how long a leader's own appends may hold up the responses of all followers. On a
    /// slow link, TCP's acknowledgements of those responses queue behind the appends, or are lost.
    pub(crate) fn congestion_timeout(&self) -> Duration {
        let Role::Leader(leader) = &self.role else {
            return Duration::ZERO;
        };

        // Appends to a member that is down use no bandwidth.
        let is_up = |peer: &&Progress| self.now.since(peer.heard_at) <= MAX_CONGESTION;
        let bytes: usize =
            leader.peers.iter().filter(is_up).map(Progress::unacknowledged_bytes).sum();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        (SLOW_BYTE_TIME * bytes).min(MAX_CONGESTION)
    }

    /// Reports that a part of a message from `peer` has arrived, and that the rest is on its way.
    /// Report it about once per heartbeat interval, for as long as the message makes progress.
    ///
    /// Unless this node follows another leader, its election timer restarts, which changes the
    /// [deadline](Self::deadline). Send the returned message: it keeps the leader from stepping
    /// down for lack of responses.
    #[must_use]
    pub fn note_arriving(&mut self, now: Time, peer: NodeId) -> Option<Message> {
        self.now = self.now.max(now);
        if matches!(self.role, Role::Leader(_)) {
            return None;
        }

        // A node that has timed out during a stall no longer knows who leads, and learns it only
        // from a complete message. But only a leader sends large messages.
        if self.role.leader(self.config.id).is_none_or(|leader| leader == peer) {
            self.leader_heard_at = Some(self.now);
            self.reset_election_timer();
        }

        // No message leaves before its term is durable.
        if self.writes.hard_state_pending().is_some() {
            return None;
        }

        let body = Body::AppendRejected { prev: Index::ZERO, hint: Position::ORIGIN };
        Some(Message { from: self.config.id, to: peer, term: self.term(), body })
    }
}
