//! What goes into the core and what comes out of it: [`Input`] and [`Action`].
//!
//! The whole contract is one sentence: **every action may be executed immediately, on any
//! thread.** Only two orders must be kept: that of the [`Persist`](Action::Persist) actions, and
//! that of the [`Apply`](Action::Apply) actions.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::command::Command;
use crate::config::{ClusterConfig, ConfigChange};
use crate::entry::Entries;
use crate::message::Message;
use crate::snapshot::{SendSnapshot, Snapshot};
use crate::status::RoleKind;
use crate::types::{Index, NodeId, PersistId, Position, Term, Ticket};

/// An external event, passed to [`Raft::step`](crate::Raft::step).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Input {
    /// Time has passed. Required by [`Raft::deadline`](crate::Raft::deadline) at the latest, and
    /// harmless at any other time.
    Wake,
    /// A message arrived. Any message is safe to pass in: invalid ones are counted and dropped.
    Message(Message),
    /// Append these commands to the log, in order (paper §5.3). Each ticket resolves separately: to
    /// [`Committed`](Outcome::Committed), to an immediate rejection, or, if leadership is lost
    /// first, to [`Overwritten`](Outcome::Overwritten) or [`Unknown`](Outcome::Unknown). A batch
    /// shares one allocation, one write and one message, so pass all pending commands together.
    Propose(Vec<(Ticket, Command)>),
    /// [`Input::Propose`] for a single command, without allocating.
    ProposeOne(Ticket, Command),
    /// Change the cluster membership (paper §6). Resolves to [`Outcome::Committed`] once the change
    /// is irreversible; a joint configuration is then left automatically. Only one change can be in
    /// progress.
    ChangeConfig(Ticket, ConfigChange),
    /// Transfer leadership to this voter (thesis §3.10). Resolves to [`Outcome::Transferred`] or a
    /// rejection within an election timeout. Until then, the leader rejects proposals and
    /// membership changes.
    TransferLeadership(Ticket, NodeId),
    /// Start an election now (paper §5.2), as if the election timeout had expired. Nodes that hear
    /// from a leader still deny their vote. Ignored by a leader, a non-voter, a node with a stalled
    /// disk or an incomplete log, and, with leases, a node that just heard from a leader.
    Campaign,
    /// Request a linearizable read, on any member. Resolves to [`Outcome::ReadAt`]. A follower asks
    /// the leader and retries until the leader changes; then, or if no leader is known, the read is
    /// rejected with [`NotLeader`](Rejection::NotLeader).
    Read(Ticket, ReadMode),
    /// Every [`Write`] up to this one is durable. Ids that were never issued or were already
    /// reported are ignored.
    Persisted(PersistId),
    /// The response to [`Action::ReadLog`].
    LogRead(LogRead),
    /// The connection to this node broke, so in-flight messages may be lost. This is only a hint,
    /// which saves waiting for the next heartbeat.
    Unreachable(NodeId),
    /// The state machine has durably stored everything up to `upto`, so the log may be compacted up
    /// to there (paper §7, [`Action::Compact`]). The last `keep` committed entries are retained, so
    /// that a slow follower needs no snapshot. May be sent at any time. A leader compacts nothing
    /// while a snapshot is in flight, so that the follower can continue from it.
    Compact {
        /// The last index that may be discarded. It is capped at the last index passed to
        /// [`Action::Apply`].
        upto: Index,
        /// The number of entries to retain before the commit index.
        keep: u64,
    },
    /// The response to [`Action::SendSnapshot`].
    SnapshotSent {
        /// The recipient.
        to: NodeId,
        /// The last position of the snapshot, if it arrived intact; `None` if the transfer failed
        /// or its outcome is unknown. After `None`, the core asks again as soon as the follower
        /// responds to a heartbeat, even if it is still receiving or installing this snapshot. So
        /// let the follower confirm each transfer.
        arrived: Option<Position>,
    },
    /// The response to [`Action::InstallSnapshot`]: `true` if the snapshot has durably replaced the
    /// state machine, `false` if the state machine is unchanged.
    SnapshotInstalled(bool),
}

/// How a read verifies that no newer leader has committed anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ReadMode {
    /// With a round of heartbeats (ReadIndex, thesis §6.4). Safe regardless of clocks.
    #[default]
    Confirmed,
    /// With the leader lease (thesis §6.4.1), if [`Config::lease_drift`](crate::Config) is set and
    /// the lease is valid; otherwise like [`ReadMode::Confirmed`]. Needs no message on the leader.
    Lease,
}

/// Something for the driver to do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Action {
    /// Send this message to [`Message::to`]; delivery is best effort. Drop the message rather than
    /// block on a slow network: Raft retransmits what matters (paper §5.5).
    Send(Message),
    /// Write this to disk, in order, and respond with [`Input::Persisted`] once it would survive a
    /// power loss. Several writes may be synced together and acknowledged with the last id. A
    /// failed write must terminate the process: never retry or acknowledge it.
    Persist(Write),
    /// Apply these committed entries to the state machine, in order (paper §5.3). They directly
    /// follow the previous ones, and are durable on this node. They are emitted as they commit: the
    /// core does not wait for the state machine.
    Apply(Entries),
    /// Read these entries from the log, and respond with [`Input::LogRead`].
    ReadLog(ReadLog),
    /// Send a snapshot to this follower, which needs entries that were compacted (paper §7).
    /// Respond with [`Input::SnapshotSent`]. Each follower has at most one transfer in progress. If
    /// there is no response for 6000 election timeouts, or the follower was removed and added
    /// again, the core requests another: cancel the old transfer, and respond to both requests.
    SendSnapshot(SendSnapshot),
    /// Replace the state machine with this snapshot, received with
    /// [`Body::Snapshot`](crate::Body::Snapshot), durably and atomically: a crash must leave the
    /// old state or the new one. Keep it in order with [`Action::Apply`], and respond with
    /// [`Input::SnapshotInstalled`]. No entries are applied until then, and those that the snapshot
    /// covers never are: respond to the clients waiting for them ([`Outcome::Committed`]).
    InstallSnapshot(Snapshot),
    /// The log may discard everything up to this index, now or later. After a restart,
    /// [`Boot::start`] may be before this index, but never after it.
    ///
    /// [`Boot::start`]: crate::Boot::start
    Compact(Index),
    /// The outcome of a ticket, reported exactly once. Committed proposals resolve in log order.
    /// A node that is removed while it is cut off [may report none](crate#guarantees).
    Resolved(Ticket, Outcome),
    /// This node's role, term or leader has changed.
    RoleChanged(RoleChange),
    /// The latest membership in the log has changed (paper §6). The change may not be committed
    /// yet. If it is rolled back, this action is emitted again with the old members. The
    /// [rules for members](crate#rules-for-members) say when to open and close connections.
    ConfigChanged(Arc<ClusterConfig>),
    /// A diagnostic event. No action is required.
    Trace(Event),
}

/// An atomic log write: all of it must become durable together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Write {
    /// The id of this write, one higher than that of the previous write.
    pub id: PersistId,
    /// The current term and vote.
    pub hard_state: HardState,
    /// The commit index at the time of the write: a hint that lets a restarted node apply
    /// immediately. Never beyond the last log entry, including `entries`.
    pub commit: Index,
    /// If set, the whole log is discarded first and restarts after this position, because a
    /// snapshot that ends here has replaced the state machine.
    pub reset: Option<Position>,
    /// Entries to store. If the log already holds an entry at the first index, that entry and
    /// all after it are replaced.
    pub entries: Entries,
}

/// What a node must persist besides its log (paper figure 2, "persistent state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The candidate it voted for in that term.
    pub vote: Option<NodeId>,
    /// The number of times this node has started. It keeps request ids unique across restarts, so
    /// that a reply to an earlier run is never mistaken for a current one. The upper 32 bits count
    /// rollbacks: see [`HardState::starts`] and [`HardState::is_rolled_back`]. It never decreases.
    pub boots: u64,
    /// Whether this node's log has lost entries that it may have acknowledged, and has not yet
    /// recovered them. Such a node neither votes nor campaigns. A driver that finds a corrupt log
    /// sets this before [`Raft::restore`](crate::Raft::restore); the core clears it in a later
    /// [`Write`]. The core also sets it, if a leader shows that the disk was rolled back.
    pub recovering: bool,
}

impl HardState {
    /// Returns this state with one more start counted. 2^32 starts do not happen in practice.
    pub(crate) fn started_again(mut self) -> Self {
        // Releases before 0.1.3 end a recovery without removing the mark of a rollback.
        self.set_rolled_back(self.is_rolled_back());
        Self { boots: self.boots.saturating_add(1), ..self }
    }
}

/// A request for entries that are no longer in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReadLog {
    /// What the entries are for. Copy this into the response.
    pub purpose: ReadPurpose,
    /// The first index wanted.
    pub first: Index,
    /// The last index wanted.
    pub last: Index,
    /// The driver may stop once it has read this many bytes, but must read at least one entry.
    pub max_bytes: usize,
}

/// The response to a [`ReadLog`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LogRead {
    /// As in the request.
    pub purpose: ReadPurpose,
    /// The first index that was requested.
    pub first: Index,
    /// The entries that were read, starting at `first`. If the log could not be read, this is empty
    /// and the core retries later.
    pub entries: Entries,
}

/// Why entries are read from the log. At most one read per purpose is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ReadPurpose {
    /// To be applied here.
    Apply,
    /// To be sent to this follower.
    Replicate(NodeId),
}

/// The outcome of a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Outcome {
    /// The proposal or change is committed at this position. The [`Action::Apply`] that carries it
    /// comes later, with one exception: after a leader change, a snapshot that covers the entry may
    /// come first ([`Action::InstallSnapshot`]), and no `Apply` ever carries it. A driver that
    /// responds to clients on apply must therefore also respond to those waiting at or before
    /// [`Snapshot::at`]: their commands took effect, but this node does not know the results.
    Committed(Position),
    /// The target of the leadership transfer is now the leader.
    Transferred,
    /// Every entry up to this index was emitted in an [`Action::Apply`] *before* this outcome.
    /// Reading the state machine after applying them is linearizable (thesis §6.4).
    ReadAt(Index),
    /// The request was rejected and will never take effect.
    Rejected(Rejection),
    /// The proposal was in this node's log when it lost leadership, and another leader's entry was
    /// committed in its place. It will never take effect.
    Overwritten,
    /// The proposal was in this node's log when it lost leadership, and a snapshot then replaced
    /// that part of the log. This node cannot tell whether it was committed or overwritten.
    Unknown,
}

/// The reason why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Rejection {
    /// Only the leader can handle this request.
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The [`Limits`](crate::Limits) on uncommitted bytes or pending reads are reached. Retry
    /// later.
    Busy,
    /// A membership change is in progress: it is not yet committed or not yet complete.
    ChangeUnderWay,
    /// The leader has not yet committed an entry in its own term, so a membership change is not yet
    /// safe. Retry shortly.
    NotReady,
    /// A new voter has not caught up: add it as a learner first, and wait. Or a voter needed for
    /// the quorum is recovering from a corrupt log: wait until it has recovered.
    NotCaughtUp {
        /// The node that is behind.
        node: NodeId,
        /// How many entries it lacks, as far as the leader knows; 0 if it is only unresponsive.
        behind: u64,
    },
    /// A change names a node that is not a member, or a leadership transfer targets a non-voter.
    UnknownMember {
        /// The node that was named.
        node: NodeId,
    },
    /// The change would leave no voters.
    NoVoters,
    /// The cluster already has this configuration.
    NoChange,
    /// A leadership transfer is in progress.
    TransferUnderWay {
        /// The target of the transfer.
        to: NodeId,
    },
    /// A membership change in progress removes this leader's vote. It accepts no more proposals, so
    /// that none are pending when it steps down. A new leader will be elected soon.
    Leaving,
    /// The transfer timed out, another node was elected, or the target is no longer eligible.
    TransferFailed {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The proposal or change is larger than [`Limits`](crate::Limits) allow.
    TooLarge {
        /// Its size in bytes.
        size_bytes: usize,
        /// The limit in bytes.
        limit_bytes: usize,
    },
}

/// A change of role, term or leader, for metrics, client redirection and logging.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct RoleChange {
    /// The new role.
    pub role: RoleKind,
    /// The new term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
}

/// Infrequent diagnostic events that explain the protocol's decisions. Drivers may ignore them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Event {
    /// The election timeout expired without contact from a leader: the node requests pre-votes.
    ElectionTimeout {
        /// The term in which it would campaign.
        next_term: Term,
    },
    /// The node won the pre-vote and starts an election.
    Campaign {
        /// The term it campaigns in.
        term: Term,
    },
    /// A candidate requested this node's vote or pre-vote.
    VoteAsked {
        /// The candidate.
        candidate: NodeId,
        /// The term of the request.
        term: Term,
        /// Whether it was only a pre-vote.
        pre: bool,
        /// The decision, with the reason for a denial.
        answer: VoteAnswer,
    },
    /// The leader asked this node to take over: it campaigns without a pre-vote.
    AskedToLead {
        /// The leader.
        by: NodeId,
    },
    /// The leader's disk has completed no write for an election timeout, or has lagged behind the
    /// commit index for four. It steps down, so that a node with a healthy disk can lead.
    DiskStalled {
        /// The term it led.
        term: Term,
    },
    /// A configuration in which this leader is not a voter was committed: it steps down (thesis
    /// §4.2.2).
    LeftOut {
        /// The term it led.
        term: Term,
    },
    /// A majority voted for this node.
    Elected {
        /// The term it leads.
        term: Term,
    },
    /// This leader has not heard from a majority for an election timeout (check-quorum, thesis
    /// §6.2) and steps down.
    QuorumLost {
        /// The term it led.
        term: Term,
    },
    /// Entries that conflicted with the leader's log were removed.
    Truncated {
        /// The first index that was removed.
        from: Index,
    },
    /// A follower's log did not match; the leader retries from an earlier index.
    Backtracked {
        /// The follower.
        peer: NodeId,
        /// The next index to be sent to it.
        next: Index,
    },
    /// A follower needs a snapshot, because the entries it lacks were compacted.
    SnapshotNeeded {
        /// The follower.
        peer: NodeId,
        /// The next index that it would need.
        next: Index,
    },
    /// The log was replaced by a snapshot.
    SnapshotInstalled {
        /// The last position in the snapshot.
        at: Position,
    },
    /// This node has recovered every entry that it could have acknowledged before its log was
    /// corrupted, and votes again.
    Recovered {
        /// The end of the leader's log, up to which it recovered.
        last: Position,
    },
    /// An invalid message was dropped.
    MessageDropped {
        /// The claimed sender.
        from: NodeId,
        /// Why it is invalid.
        reason: DropReason,
    },
}

/// A node's decision on a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum VoteAnswer {
    /// The vote was granted.
    Granted,
    /// Denied: the candidate's log is less up to date than this node's (paper §5.4.1).
    LogBehind,
    /// Denied: this node already voted for another candidate in this term.
    AlreadyVoted,
    /// Denied: this node is in contact with a live leader (thesis §4.2.3).
    LeaderAlive,
    /// Denied: the candidate's term is stale.
    OldTerm,
    /// Denied: this node's log has lost entries and has not yet recovered them.
    Recovering,
}

/// Why a message was dropped. A correct member never causes any of these, but a former member may
/// not know yet that it was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum DropReason {
    /// The message is addressed to another node, or claims to come from this one.
    WrongAddress,
    /// The message is a vote, an acknowledgement or a read request from a node that is not a
    /// member.
    UnknownSender,
    /// Its entries are not consecutive, do not follow `prev`, or have a higher term than the
    /// message.
    MalformedEntries,
    /// Its snapshot has no voters or an impossible position.
    MalformedSnapshot,
    /// The message shows that the leader's log lacks entries that are committed here. Some node has
    /// lost data, and the driver should stop this one, whose state belongs to another history.
    ConflictsWithCommitted,
    /// Another node is already the leader of its term.
    SecondLeader,
    /// The message acknowledges entries or heartbeats that were never sent.
    ImpossibleMatch,
    /// Its term is too far ahead of ours to be the result of elections.
    ImpossibleTerm,
}
