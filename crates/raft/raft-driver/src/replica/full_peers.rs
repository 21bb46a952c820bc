//! [`FullPeers`]: followers tell their leader that their disks are full.
//!
//! The protocol has no message for that. The report is a read index reply with the id 0, and the
//! [`Space`] as its index. No read has that id.
//!
//! A report can be lost, so the follower repeats it while its disk is full, and the leader lets it
//! expire.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{Body, ClusterConfig, Index, Message, NodeId, Raft, RoleKind, Status, Term, Time};

const REPORT_ID: u64 = 0;

/// How often a follower repeats its report within an election timeout, at most.
const REPORTS_PER_TIMEOUT: u32 = 4;

/// How many election timeouts a report counts.
const EXPIRY_TIMEOUTS: u32 = 2;

/// What a disk has space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Space {
    Everything = 0,
    Deletions = 1,
    Maintenance = 2,
}

/// The reports that this node has sent and received.
#[derive(Debug)]
pub(super) struct FullPeers {
    election_timeout: Duration,
    /// The members with a full disk, and when their reports expire.
    expiries: BTreeMap<NodeId, Time>,
    /// Those of them that have no space for deletions either.
    spent: BTreeSet<NodeId>,
    blocker: Option<NodeId>,
    /// This node's last report of a full disk, with its term and time.
    sent: Option<(Space, Term, Time)>,
}

impl FullPeers {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self {
            election_timeout,
            expiries: BTreeMap::new(),
            spent: BTreeSet::new(),
            blocker: None,
            sent: None,
        }
    }

    /// Returns true if the message is a report.
    pub(super) fn is_report(message: &Message) -> bool {
        matches!(message.body, Body::ReadIndexReply { id: REPORT_ID, .. })
    }

    /// Notes a report to this leader or candidate.
    #[cold]
    pub(super) fn on_report(&mut self, now: Time, report: &Message, raft: &Raft) {
        if let Body::ReadIndexReply { index, .. } = report.body
            && report.term == raft.term()
            && raft.cluster().is_member(report.from)
        {
            // A report of `Space::Everything` expires immediately.
            let timeouts = if index == Index::ZERO { 0 } else { EXPIRY_TIMEOUTS };
            self.expiries.insert(report.from, now + self.election_timeout * timeouts);
            if index.get() >= Space::Maintenance as u64 {
                self.spent.insert(report.from);
            } else {
                self.spent.remove(&report.from);
            }
        }
    }

    /// Returns true if a deletion would not commit, and so block the compaction behind it.
    pub(super) fn blocks_deletions(&self, cluster: &ClusterConfig) -> bool {
        2 * cluster.voters.difference(&self.spent).count() <= cluster.voters.len()
    }

    /// Returns the peers with a full disk.
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.expiries.keys().copied()
    }

    /// Returns a peer with a full disk, if this node leads and no majority has space.
    pub(super) fn blocker(&self) -> Option<NodeId> {
        self.blocker
    }

    /// Returns true if [`review`](Self::review) is needed even while this node's disk has space.
    pub(super) fn is_active(&self) -> bool {
        !self.expiries.is_empty() || self.sent.is_some()
    }

    /// Updates the [`blocker`](Self::blocker). Returns the report that this node must send now.
    pub(super) fn review(&mut self, now: Time, status: &Status, space: Space) -> Option<Message> {
        self.expiries.retain(|_, expiry| now < *expiry);
        self.spent.retain(|id| self.expiries.contains_key(id));

        let is_full = space != Space::Everything;
        let leads = status.role == RoleKind::Leader;
        self.blocker = if leads { self.find_blocker(now, status, is_full) } else { None };

        // A node reports to the candidate that it has voted for, because waiting writes reach a new
        // leader before any later report does.
        let Some(leader) = status.leader.or(status.vote).filter(|id| *id != status.id) else {
            self.sent = None;
            return None;
        };

        let pause = self.election_timeout / REPORTS_PER_TIMEOUT;
        let is_due = match self.sent {
            Some((sent, term, at)) => sent != space || term != status.term || now >= at + pause,
            None => is_full,
        };
        if !is_due {
            return None;
        }

        self.sent = is_full.then_some((space, status.term, now));
        let body = Body::ReadIndexReply { id: REPORT_ID, index: Index::new(space as u64) };
        Some(Message { from: status.id, to: leader, term: status.term, body })
    }

    /// Returns a voter with a full disk, if the voters with space are no majority. A joint
    /// configuration needs a majority of both its sets.
    fn find_blocker(&self, now: Time, status: &Status, is_full: bool) -> Option<NodeId> {
        let has_space = |id: &&NodeId| match status.peers.iter().find(|peer| peer.id == **id) {
            // The space of a node that is down commits nothing.
            Some(peer) => {
                !self.expiries.contains_key(id) && now.since(peer.heard_at) <= self.election_timeout
            }
            None => !is_full,
        };
        let blocker = |voters: &BTreeSet<NodeId>| {
            let has_majority = 2 * voters.iter().filter(has_space).count() > voters.len();
            voters.iter().copied().find(|id| !has_majority && self.expiries.contains_key(id))
        };

        std::iter::once(&status.cluster.voters).chain(&status.cluster.outgoing).find_map(blocker)
    }
}
