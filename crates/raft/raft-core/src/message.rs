//! The messages that nodes exchange.

use crate::api::ReadMode;
use crate::entry::Entries;
use crate::snapshot::Snapshot;
use crate::types::{Index, NodeId, Position, Term};

/// A message between two nodes. The network may lose, duplicate, delay and reorder messages, but
/// must not corrupt them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Message {
    /// The sender.
    pub from: NodeId,
    /// The recipient.
    pub to: NodeId,
    /// The sender's term. (In a pre-vote and in a granted pre-vote reply: the term the candidate
    /// *would* campaign in, which nobody has entered yet.)
    pub term: Term,
    /// The contents.
    pub body: Body,
}

/// The contents of a [`Message`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Body {
    /// "Would you vote for me in this term?" It changes nothing at the receiver
    /// (thesis §9.6).
    PreVote {
        /// The last entry of the sender's log.
        last: Position,
    },
    /// The reply to [`Body::PreVote`].
    PreVoteReply {
        /// Whether the vote would be granted.
        granted: bool,
    },
    /// RequestVote (paper §5.2).
    Vote {
        /// The last entry of the candidate's log.
        last: Position,
    },
    /// The reply to [`Body::Vote`]. A granted vote is sent only once it is durable.
    VoteReply {
        /// Whether the vote was granted.
        granted: bool,
    },
    /// AppendEntries (paper §5.3). Without entries, it probes whether `prev` matches.
    Append {
        /// The position right before the first entry.
        prev: Position,
        /// The entries to store.
        entries: Entries,
        /// The leader's commit index.
        commit: Index,
    },
    /// The reply to [`Body::Append`] when the logs match: everything up to `matched` is equal to
    /// the leader's log *and durable* at the sender.
    Appended {
        /// The last index that is known to be equal and durable.
        matched: Index,
    },
    /// The reply to [`Body::Append`] when the receiver's log has no entry at `prev`, or one of
    /// another term. With a `prev` of 0, it only shows that the sender is alive: see
    /// [`Raft::note_arriving`](crate::Raft::note_arriving).
    AppendRejected {
        /// The index of the `prev` that did not match.
        prev: Index,
        /// The last position at which the two logs may match: at or before `prev` in both index and
        /// term. The leader can skip everything between it and `prev` (backtracking by term, paper
        /// §5.3).
        hint: Position,
    },
    /// InstallSnapshot (paper §7). The driver, not the core, sends it together with the snapshot
    /// contents when [`Action::SendSnapshot`](crate::Action::SendSnapshot) asks for it. The
    /// receiving driver passes it in once the contents are complete and verified. The reply is
    /// [`Body::Appended`].
    Snapshot(Snapshot),
    /// "I lead this term." Sent at every heartbeat interval and whenever a read needs proof of
    /// leadership. It says nothing about logs, so its reply never waits for a disk.
    Heartbeat {
        /// The leader's commit index, capped at what this follower is known to hold.
        commit: Index,
        /// Increases with every broadcast; the reply echoes it. A
        /// [commit notice](crate::Raft::announce_commit) repeats an earlier round.
        round: u64,
    },
    /// The reply to [`Body::Heartbeat`]: "you led when I received round `round`". Round 0
    /// confirms nothing, and only gives the sender's term.
    HeartbeatReply {
        /// The round of the heartbeat being acknowledged.
        round: u64,
    },
    /// The leader asks the receiver to campaign immediately (thesis §3.10).
    TimeoutNow {
        /// The last entry of the leader's log. The receiver campaigns only if its own log ends
        /// there, so a late message has no effect once the leader has appended more.
        last: Position,
    },
    /// [`Body::Vote`] during a leadership transfer. Nodes consider it even if they are in contact
    /// with the current leader.
    TransferVote {
        /// The last entry of the candidate's log.
        last: Position,
    },
    /// A follower asks at which index a linearizable read may be served (thesis §6.4).
    ReadIndex {
        /// A unique id that the follower chose for this request.
        id: u64,
        /// Whether the leader may rely on its lease.
        mode: ReadMode,
    },
    /// The reply to [`Body::ReadIndex`], sent only after the leader has confirmed its leadership.
    ReadIndexReply {
        /// As in the request.
        id: u64,
        /// The leader's commit index when the request arrived.
        index: Index,
    },
    /// "My log lost everything after `last`. Where does yours end?" A node recovering from a
    /// corrupt log sends this to the leader. With `id` 0 it is a reply to a candidate: "I vote for
    /// no other node in this term, but cannot tell whether your log is up to date."
    Recover {
        /// A unique id that the recovering node chose for this request.
        id: u64,
        /// The last entry of its log.
        last: Position,
    },
    /// The reply to [`Body::Recover`]. With `id` 0 it is no reply, but the leader's notice to a
    /// follower that seems to have lost entries: "you have acknowledged `last`".
    RecoverReply {
        /// As in the request.
        id: u64,
        /// The last entry of the leader's log when the request arrived.
        last: Position,
    },
}

impl Body {
    /// Whether this message establishes its sender as the leader of its term.
    pub(crate) fn is_of_leader(&self) -> bool {
        matches!(self, Self::Append { .. } | Self::Heartbeat { .. } | Self::Snapshot(_))
    }
}
