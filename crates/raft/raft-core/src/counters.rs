//! [`Counters`]: a node's activity, counted from its actions.
//!
//! The counters are not part of the node, so a driver without metrics pays nothing for them.
//! [`Status`](crate::Status) is the other half of the metrics: the state at one moment.

use crate::api::{Action, Event, Outcome, RoleChange, VoteAnswer};
use crate::entry::Entries;
use crate::message::{Body, Message};
use crate::status::RoleKind;

/// Counters of a node's activity. Pass in each [`Action`], before or after executing it; order
/// matters only among actions of the same kind.
///
/// All counters increase monotonically and cannot overflow in practice. Sizes are counted as in
/// [`Entry::size_bytes`].
///
/// ```
/// # use raft_core::{Boot, ClusterConfig, Config, Counters, Input, NodeId, Raft, Time};
/// # let me = NodeId::new(1);
/// # let boot = Boot::new(ClusterConfig::of_voters([me]));
/// # let mut raft = Raft::restore(Config::new(me), boot, Time::ZERO)?;
/// # let mut actions = Vec::new();
/// let mut counters = Counters::default();
/// raft.step(Time::ZERO, Input::Wake, &mut actions);
/// for action in &actions {
///     counters.count(action);
/// }
/// assert_eq!(counters.campaigns, 1);
/// # Ok::<(), raft_core::BootError>(())
/// ```
///
/// [`Entry::size_bytes`]: crate::Entry::size_bytes
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Counters {
    /// Election timeouts, each of which started a pre-vote.
    pub election_timeouts: u64,
    /// Elections started: terms entered as a candidate.
    pub campaigns: u64,
    /// Elections won.
    pub elections_won: u64,
    /// Times this node lost leadership, for any reason.
    pub leaderships_ended: u64,
    /// Of those, the times it heard from no majority for an election timeout.
    pub quorums_lost: u64,
    /// Of those, the times its own disk stalled for an election timeout.
    pub disks_stalled: u64,
    /// Changes of the known leader, including changes to no leader.
    pub leader_changes: u64,
    /// Votes granted to other nodes, excluding pre-votes.
    pub votes_granted: u64,
    /// Votes denied to other nodes, excluding pre-votes.
    pub votes_refused: u64,
    /// Membership changes that took effect, including those rolled back later.
    pub config_changes: u64,

    /// Messages passed to the network.
    pub messages_sent: u64,
    /// Entries in those messages, counted once per recipient.
    pub entries_sent: u64,
    /// The size of those entries in bytes.
    pub entry_bytes_sent: u64,
    /// Invalid messages dropped.
    pub messages_dropped: u64,
    /// Times a follower's log did not match and an earlier index was tried.
    pub backtracks: u64,
    /// Times this log was truncated because it conflicted with the leader's.
    pub truncations: u64,

    /// Writes passed to the disk.
    pub writes: u64,
    /// Entries in those writes.
    pub entries_written: u64,
    /// The size of those entries in bytes.
    pub entry_bytes_written: u64,
    /// Requests to read entries back from the log.
    pub log_reads: u64,
    /// Entries passed to the state machine.
    pub entries_applied: u64,
    /// The size of those entries in bytes.
    pub entry_bytes_applied: u64,

    /// Snapshots that followers needed.
    pub snapshots_needed: u64,
    /// Snapshots that replaced this node's state.
    pub snapshots_installed: u64,

    /// Tickets resolved to [`Outcome::Committed`].
    pub committed: u64,
    /// Tickets resolved to [`Outcome::ReadAt`].
    pub reads: u64,
    /// Tickets resolved to [`Outcome::Transferred`].
    pub transfers: u64,
    /// Tickets resolved to [`Outcome::Rejected`].
    pub rejected: u64,
    /// Tickets resolved to [`Outcome::Overwritten`].
    pub overwritten: u64,
    /// Tickets resolved to [`Outcome::Unknown`].
    pub unknown: u64,

    /// The latest role change, to compare the next one with.
    latest: Option<RoleChange>,
}

impl Counters {
    /// Updates the counters for one action.
    pub fn count(&mut self, action: &Action) {
        match action {
            Action::Send(message) => self.count_message(message),
            Action::Persist(write) => {
                self.writes += 1;
                add(&mut self.entries_written, &mut self.entry_bytes_written, &write.entries);
            }
            Action::Apply(entries) => {
                add(&mut self.entries_applied, &mut self.entry_bytes_applied, entries);
            }
            Action::ReadLog(_) => self.log_reads += 1,
            Action::Resolved(_, outcome) => self.count_outcome(*outcome),
            Action::RoleChanged(change) => self.count_role(*change),
            Action::ConfigChanged(_) => self.config_changes += 1,
            Action::Trace(event) => self.count_event(event),
            Action::SendSnapshot(_) | Action::InstallSnapshot(_) | Action::Compact(_) => {}
        }
    }

    fn count_message(&mut self, message: &Message) {
        self.messages_sent += 1;
        if let Body::Append { entries, .. } = &message.body {
            add(&mut self.entries_sent, &mut self.entry_bytes_sent, entries);
        }
    }

    fn count_outcome(&mut self, outcome: Outcome) {
        let counter = match outcome {
            Outcome::Committed(_) => &mut self.committed,
            Outcome::Transferred => &mut self.transfers,
            Outcome::ReadAt(_) => &mut self.reads,
            Outcome::Rejected(_) => &mut self.rejected,
            Outcome::Overwritten => &mut self.overwritten,
            Outcome::Unknown => &mut self.unknown,
        };
        *counter += 1;
    }

    fn count_role(&mut self, now: RoleChange) {
        let before = self.latest.replace(now);

        let has_led = before.is_some_and(|before| before.role == RoleKind::Leader);
        let is_other_term = before.is_some_and(|before| before.term != now.term);
        if has_led && (is_other_term || now.role != RoleKind::Leader) {
            self.leaderships_ended += 1;
        }

        if before.and_then(|before| before.leader) != now.leader {
            self.leader_changes += 1;
        }
    }

    fn count_event(&mut self, event: &Event) {
        let counter = match event {
            Event::ElectionTimeout { .. } => &mut self.election_timeouts,
            Event::Campaign { .. } => &mut self.campaigns,
            Event::Elected { .. } => &mut self.elections_won,
            Event::QuorumLost { .. } => &mut self.quorums_lost,
            Event::DiskStalled { .. } => &mut self.disks_stalled,
            Event::VoteAsked { pre: false, answer: VoteAnswer::Granted, .. } => {
                &mut self.votes_granted
            }
            Event::VoteAsked { pre: false, .. } => &mut self.votes_refused,
            Event::Truncated { .. } => &mut self.truncations,
            Event::Backtracked { .. } => &mut self.backtracks,
            Event::MessageDropped { .. } => &mut self.messages_dropped,
            Event::SnapshotNeeded { .. } => &mut self.snapshots_needed,
            Event::SnapshotInstalled { .. } => &mut self.snapshots_installed,
            Event::VoteAsked { pre: true, .. }
            | Event::AskedToLead { .. }
            | Event::LeftOut { .. }
            | Event::Recovered { .. } => return,
        };
        *counter += 1;
    }
}

fn add(count: &mut u64, size_bytes: &mut u64, entries: &Entries) {
    *count += entries.len() as u64;
    *size_bytes += entries.size_bytes() as u64;
}
