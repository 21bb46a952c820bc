//! [`Status`]: what a node knows of itself, as plain data for people, metrics and tests.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::config::ClusterConfig;
use crate::node::Raft;
use crate::progress::{Mode, Progress};
use crate::role::Role;
use crate::types::{Index, NodeId, Position, Term, Time};

/// The four roles of a node, without their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    Follower,
    /// Checks whether it could win an election (pre-vote, thesis §9.6).
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Replicates its log to the other members.
    Leader,
}

/// A node's state at one moment. Together with [`Counters`](crate::Counters), it covers all
/// metrics.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Status {
    /// The id of this node.
    pub id: NodeId,
    /// The latest time passed to the node. No other time here is later.
    pub now: Time,
    /// The number of times it has started, including this one.
    pub boots: u64,

    /// Its role.
    pub role: RoleKind,
    /// Its term.
    pub term: Term,
    /// The candidate it voted for in this term.
    pub vote: Option<NodeId>,
    /// The leader of this term, if known.
    pub leader: Option<NodeId>,
    /// When it last heard from a leader other than itself. With lease reads, its own start counts
    /// too, because it may have heard from one just before.
    pub leader_heard_at: Option<Time>,
    /// The target of the leadership transfer in progress.
    pub transfer_to: Option<NodeId>,

    /// The membership according to the latest configuration in its log.
    pub cluster: Arc<ClusterConfig>,
    /// Whether a membership change is in progress: the configuration is joint, or not known to be
    /// committed. A leader accepts no other change until it completes.
    pub change_under_way: bool,
    /// Whether its log has lost entries that it has not yet recovered. If so, it neither votes nor
    /// campaigns.
    pub recovering: bool,
    /// The last position of the snapshot being installed.
    pub installing: Option<Position>,

    /// The position before the first entry of its log.
    pub start: Position,
    /// The position of the last entry of its log.
    pub last: Position,
    /// The last index that is durable here.
    pub durable: Index,
    /// The last index known to be committed.
    pub commit: Index,
    /// The last index passed to the state machine.
    pub handed_out: Index,
    /// Since when a write has been pending without any write completing. Sampled often enough, this
    /// gives the disk's latency.
    pub disk_stands_since: Option<Time>,

    /// Bytes of the log held in memory.
    pub cached_bytes: usize,
    /// Bytes that a leader has accepted but not committed; 0 on other nodes.
    pub uncommitted_bytes: usize,
    /// Messages held back until the state that they acknowledge is durable.
    pub held_messages: usize,
    /// Proposals of this node that await their outcome.
    pub pending_proposals: usize,
    /// Reads that await their outcome.
    pub pending_reads: usize,
    /// Invalid messages dropped since startup.
    pub dropped_messages: u64,

    /// The progress of each other member, in no particular order; empty except on the leader.
    pub peers: Vec<PeerStatus>,
}

/// A leader's view of one other member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PeerStatus {
    /// The id of the member.
    pub id: NodeId,
    /// Its replication state.
    pub state: PeerState,
    /// When it was last heard from in this term, or when this node was elected or the member was
    /// added, if that was later. A member that
    /// [awaits others](crate::Raft::awaited_members) helps no quorum, and counts as silent.
    pub heard_at: Time,
    /// The last index known to be durable there. Its lag is [`Status::last`] minus this.
    pub matched: Index,
    /// The next index to be sent.
    pub next: Index,
    /// Append messages that it has not acknowledged.
    pub inflight_messages: usize,
    /// The size of their entries in bytes; 0 while it is probed.
    pub inflight_bytes: usize,
    /// Whether entries for it are being read back from the log.
    pub reading_log: bool,
}

/// How a leader sends entries to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum PeerState {
    /// It is not known where the logs match: one message at a time, until one succeeds.
    Probing,
    /// The logs match: messages are pipelined, without waiting for replies.
    Replicating,
    /// The member needs entries that were compacted: it waits for a snapshot, and is sent no
    /// entries.
    AwaitingSnapshot,
}

/// Cheap accessors for single values of the status.
impl Raft {
    /// Returns the node's role.
    pub fn role(&self) -> RoleKind {
        self.role.kind()
    }

    /// Returns the candidate it voted for in the current term.
    pub fn vote(&self) -> Option<NodeId> {
        self.hard_state.vote
    }

    /// Returns the position of its last log entry.
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// Returns the term of the log entry at `index`, unless the log ends before it or has been
    /// compacted beyond it.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the last index that is durable on this node.
    pub fn durable(&self) -> Index {
        self.log.durable()
    }

    /// Returns the last index known to be committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the last index passed to the state machine.
    pub fn handed_out(&self) -> Index {
        self.applying
    }
}

impl Raft {
    /// Returns the node's status. It is computed on every call, in time that grows with the number
    /// of members.
    pub fn status(&self) -> Status {
        let (peers, uncommitted_bytes) = match &self.role {
            Role::Leader(leader) => (&leader.peers[..], leader.uncommitted.bytes()),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => (&[][..], 0),
        };
        let cluster = Arc::clone(self.log.cluster());
        let is_committed = self.log.config_index() <= self.commit;

        Status {
            id: self.config.id,
            now: self.now,
            boots: self.hard_state.starts(),
            role: self.role.kind(),
            term: self.term(),
            vote: self.hard_state.vote,
            leader: self.role.leader(self.config.id),
            leader_heard_at: self.leader_heard_at,
            transfer_to: self.transfer.as_ref().map(|transfer| transfer.to),
            change_under_way: cluster.outgoing.is_some() || !is_committed,
            cluster,
            recovering: self.hard_state.recovering,
            installing: self.installing.as_ref().map(|snapshot| snapshot.at),
            start: self.log.start(),
            last: self.log.last(),
            durable: self.log.durable(),
            commit: self.commit,
            handed_out: self.applying,
            disk_stands_since: self.log.disk_stands_since(),
            cached_bytes: self.log.cached_bytes(),
            uncommitted_bytes,
            held_messages: self.held.len(),
            pending_proposals: self.proposals.len(),
            pending_reads: self.pending_reads(),
            dropped_messages: self.dropped_messages,
            peers: peers.iter().map(|peer| self.peer_status(peer)).collect(),
        }
    }

    fn peer_status(&self, peer: &Progress) -> PeerStatus {
        PeerStatus {
            id: peer.id,
            state: match peer.mode {
                Mode::Probe { .. } => PeerState::Probing,
                Mode::Replicate(_) => PeerState::Replicating,
                Mode::Snapshot => PeerState::AwaitingSnapshot,
            },
            heard_at: peer.heard_at,
            matched: peer.matched,
            next: peer.next,
            inflight_messages: peer.inflight_messages(),
            inflight_bytes: peer.inflight_bytes(),
            reading_log: self.reading_for.contains(&peer.id),
        }
    }
}
