//! No election while a large message crosses a slow link.
//!
//! Heartbeats wait behind an append, and an append of a megabyte can take many election timeouts.
//! Meanwhile the follower gets no message, and the leader no response, although both are healthy.
//! Only the follower's driver sees that bytes arrive, so it reports them, and the follower tells
//! the leader.
//!
//! The protocol has no message for that. The follower rejects an append at index 0, where all logs
//! agree. A leader of any release notes that the follower is alive, and ignores the rest. The
//! message names no heartbeat round, so it proves no read and extends no lease.

use crate::message::{Body, Message};
use crate::node::Raft;
use crate::role::Role;
use crate::types::{Index, NodeId, Position, Time};

impl Raft {
    /// Reports that a part of a message from `peer` has arrived, and that the rest is on its way.
    /// Report it about once per heartbeat interval, for as long as the message makes progress.
    ///
    /// If this node follows `peer`, its election timer restarts, which changes the
    /// [deadline](Self::deadline). Send the returned message: it keeps the leader from stepping
    /// down for lack of responses.
    #[must_use]
    pub fn note_arriving(&mut self, now: Time, peer: NodeId) -> Option<Message> {
        self.now = self.now.max(now);
        if matches!(self.role, Role::Leader(_)) {
            return None;
        }

        // A node that has timed out no longer knows who leads. It still responds below, because
        // the leader may need it for a quorum.
        if self.role.leader(self.config.id) == Some(peer) {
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
