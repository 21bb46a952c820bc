//! `DiskHealth`: how a full or slow disk changes the behaviour of this node.
//!
//! A node with a full or slow disk is still a useful follower: it votes, serves reads, and takes
//! part in everything that needs no disk. So it neither stops nor blocks the cluster:
//!
//! 1. A leader with a full disk rejects client writes, except those that free space (`full_disk`).
//!    The error says so, and nothing is changed.
//! 2. A leader with a full disk transfers leadership: it tries each voter in turn, with backoff
//!    between rounds. It also declines requests to take over. So leadership moves to a node with
//!    free space, and stays where it is if no majority has any.
//! 3. If the log is nearly out of space, or the state file is, the node drops commands from the
//!    leader, and the entries after them, as if the network had lost them. It accepts only as many
//!    as `FullDiskBudget` allows: the remaining space is reserved for votes, and for the entries
//!    that a new leader needs.
//! 4. raft-core steps down if the disk stalls for its progress timeout, or lags behind the other
//!    nodes' disks for four. For a while afterwards the node declines requests to take over. A long
//!    queue on a working disk does not trigger this. A disk that is only much slower than those of
//!    a majority makes the leader transfer leadership (`slow_disk`).
//!
//! The node recovers automatically once the disk has space or is fast again.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use raft_core::{Body, Index, Message, NodeId, PersistId, Status, Term, Time, Write};
use raft_storage::Room;

use super::full_disk_budget::{Account, Classify, DiskShortage, FullDiskBudget};
use super::{CommandClass, successor};

/// The first and the longest pause between two rounds of attempts to transfer leadership.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_mins(1);

/// How many election timeouts a node declines to lead after its disk has stalled.
const DECLINE_TIMEOUTS: u32 = 20;

/// The shortest time between two warnings about a slow disk.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// The health of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskState {
    /// The disk has space and is fast enough.
    Fine,
    /// The disk has no space for new commands, or for a snapshot that the node needs.
    Full,
    /// The disk has not finished a write for more than an election timeout.
    Slow,
}

/// The state of the disk, and its consequences.
#[derive(Debug)]
pub(crate) struct DiskHealth {
    log_room: Room,
    /// The state file waits for free space.
    state_waits: bool,
    /// Until this time, the disk counts as too small for the snapshot that this node needs.
    lacks_snapshot_until: Time,
    /// Writes that the log has not confirmed, and when each was submitted.
    in_flight: VecDeque<(PersistId, Time)>,
    /// The time of the last confirmation.
    confirmed_at: Time,
    election_timeout: Duration,
    /// Until this time the node declines to lead, because its disk has stalled.
    declines_until: Time,
    next_warning: Time,
    transfer: TransferAttempts,
    /// What the node accepts with a full disk, and how much of that budget is left.
    account: Account,
}

/// The attempts of a leader with a full disk to transfer its leadership.
#[derive(Debug)]
struct TransferAttempts {
    /// The nodes that were asked in this round.
    asked: Vec<NodeId>,
    next: Time,
    pause: Duration,
}

impl Default for TransferAttempts {
    fn default() -> Self {
        Self { asked: Vec::new(), next: Time::ZERO, pause: FIRST_PAUSE }
    }
}

/// A change in disk health, for logging. It displays as a sentence without its subject, the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskNotice {
    /// The disk is full.
    Full,
    /// The disk has space again.
    HasRoom,
    /// The node is transferring leadership to this peer.
    TransfersLeadership(NodeId),
    /// The node stepped down because a write was pending for this long.
    Stalled(Duration),
    /// A write took this long.
    Slow(Duration),
}

impl fmt::Display for DiskNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => write!(
                f,
                "has no space left on its disk: it shortens its log, and rejects writes that add \
                 data until some is freed; reads continue"
            ),
            Self::HasRoom => write!(f, "has space on its disk again, and accepts writes"),
            Self::TransfersLeadership(target) => {
                write!(f, "transfers leadership to {target} because of its own disk")
            }
            Self::Stalled(waited) => {
                write!(f, "has waited {waited:.0?} for its disk, and steps down as leader")
            }
            Self::Slow(took) => {
                write!(f, "had to wait {took:.0?} for its disk: check the disk and its other users")
            }
        }
    }
}

impl DiskHealth {
    /// Starts with a healthy disk. `election_timeout` is the longest one, and `budget` limits the
    /// commands that the node accepts with a full disk.
    pub(crate) fn new(election_timeout: Duration, budget: FullDiskBudget) -> Self {
        Self {
            log_room: Room::Ample,
            state_waits: false,
            lacks_snapshot_until: Time::ZERO,
            in_flight: VecDeque::new(),
            confirmed_at: Time::ZERO,
            election_timeout,
            declines_until: Time::ZERO,
            next_warning: Time::ZERO,
            transfer: TransferAttempts::default(),
            account: Account::new(budget),
        }
    }

    /// Returns true if the disk has no space for new commands.
    pub(crate) fn is_full(&self) -> bool {
        self.state_waits || self.log_room != Room::Ample
    }

    /// Returns the state of the disk for the node's status.
    pub(crate) fn state(&self, now: Time) -> DiskState {
        if self.is_full() || now < self.lacks_snapshot_until {
            DiskState::Full
        } else if self.stalled_for(now) > self.election_timeout {
            DiskState::Slow
        } else {
            DiskState::Fine
        }
    }

    /// Notes that the disk had no space for a snapshot.
    pub(crate) fn on_snapshot_without_space(&mut self, now: Time) {
        /// Longer than the pause before the next attempt.
        const REPORTED_FOR: Duration = Duration::from_secs(30);
        self.lacks_snapshot_until = now + REPORTED_FOR;
    }

    /// Notes that the disk had space for a snapshot.
    pub(crate) fn on_snapshot_stored(&mut self) {
        self.lacks_snapshot_until = Time::ZERO;
    }

    /// Returns how long the oldest write has been in flight.
    fn oldest_wait(&self, now: Time) -> Duration {
        self.in_flight.front().map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }

    /// Returns how long the log has confirmed no write although one is in flight.
    fn stalled_for(&self, now: Time) -> Duration {
        self.oldest_wait(now).min(now.since(self.confirmed_at))
    }

    /// Notes a change of the free space for the log.
    pub(crate) fn on_log_room(&mut self, room: Room) -> Option<DiskNotice> {
        self.on_change(|health| health.log_room = room)
    }

    /// Notes that the state file waits for free space, or no longer does.
    pub(crate) fn on_state_room(&mut self, state_waits: bool) -> Option<DiskNotice> {
        self.on_change(|health| health.state_waits = state_waits)
    }

    fn on_change(&mut self, change: impl FnOnce(&mut Self)) -> Option<DiskNotice> {
        let was_full = self.is_full();
        change(self);

        match (was_full, self.is_full()) {
            (false, true) => Some(DiskNotice::Full),
            (true, false) => {
                // The budget is per period without space: the next one starts with all of it.
                self.account.reset();
                Some(DiskNotice::HasRoom)
            }
            _ => None,
        }
    }

    /// Notes a write that is submitted to the log in this term.
    pub(crate) fn on_persist(&mut self, now: Time, write: &Write, term: Term, class: Classify<'_>) {
        self.in_flight.push_back((write.id, now));
        if let Some(shortage) = self.shortage() {
            self.account.spend(&write.entries, (term, shortage), class);
        }
    }

    /// Notes that the state up to this index is durable.
    pub(crate) fn on_stored(&mut self, upto: Index) {
        self.account.on_stored(upto, self.shortage());
    }

    /// Returns true if this node, as the leader, can append an entry of this size and class.
    pub(crate) fn has_budget_for(&self, bytes: usize, class: CommandClass) -> bool {
        self.shortage().is_none_or(|shortage| self.account.fits(bytes, class, shortage))
    }

    /// Returns the free space for the log.
    pub(crate) fn log_room(&self) -> Room {
        self.log_room
    }

    /// Notes that all writes up to this one are durable.
    pub(crate) fn on_persisted(&mut self, now: Time, id: PersistId) -> Option<DiskNotice> {
        let took = self.stalled_for(now);
        self.confirmed_at = now;
        // The log writes in order, so one confirmation covers all earlier writes.
        while self.in_flight.pop_front_if(|(write, _)| *write <= id).is_some() {}

        if took <= self.election_timeout || now < self.next_warning {
            return None;
        }
        self.next_warning = now + WARNING_PAUSE;
        Some(DiskNotice::Slow(took))
    }

    /// Notes that the core has given up leadership because of the disk.
    pub(crate) fn on_stalled(&mut self, now: Time) -> DiskNotice {
        self.declines_until = now + self.election_timeout * DECLINE_TIMEOUTS;
        DiskNotice::Stalled(self.oldest_wait(now))
    }

    /// Returns true if the message asks this node to take over, and it must not (rules 2 and 4).
    pub(crate) fn declines(&self, now: Time, message: &Message) -> bool {
        matches!(message.body, Body::TimeoutNow { .. })
            && (self.is_full() || now < self.declines_until)
    }

    /// Returns the part of a message that the node accepts, or `None` to drop the message (rule 3).
    pub(crate) fn admit(&self, mut message: Message, classify: Classify<'_>) -> Option<Message> {
        match (&mut message.body, self.shortage()) {
            (Body::Append { entries, .. }, Some(shortage)) if !entries.is_empty() => {
                let count = self.account.count(entries, (message.term, shortage), classify);
                // A shorter message is valid: the leader sends the other entries again. If none is
                // left, the message counts as lost; heartbeats still show that this node is there.
                *entries = entries.slice(0..count);
                (count > 0).then_some(message)
            }
            _ => Some(message),
        }
    }

    /// Returns the part of the disk that keeps this node from accepting commands, if any.
    fn shortage(&self) -> Option<DiskShortage> {
        match (self.log_room, self.state_waits) {
            (Room::Scarce, _) => Some(DiskShortage::Log),
            (Room::Ample | Room::Low, true) => Some(DiskShortage::StateFile),
            (Room::Ample | Room::Low, false) => None,
        }
    }

    /// Returns the time of the next attempt to transfer leadership because of a full disk.
    pub(crate) fn deadline(&self, leads: bool) -> Option<Time> {
        (leads && self.is_full()).then_some(self.transfer.next)
    }

    /// Returns the node to which a leader with a full disk should transfer its leadership now. Must
    /// be called at the end of every iteration.
    pub(crate) fn transfer_target(
        &mut self,
        now: Time,
        leads: bool,
        status: impl FnOnce() -> Status,
    ) -> Option<NodeId> {
        if !leads || !self.is_full() {
            self.transfer = TransferAttempts { next: now, ..TransferAttempts::default() };
            return None;
        }
        if now < self.transfer.next {
            return None;
        }

        let target = successor(&status(), &self.transfer.asked);
        if let Some(target) = target {
            self.transfer.asked.push(target);
            // The core ends a transfer that fails within an election timeout, so the next voter can
            // be asked after that.
            self.transfer.next = now + FIRST_PAUSE.max(self.election_timeout * 2);
        } else {
            // Every voter was asked, and none took over: the next round begins after a longer
            // pause.
            let pause = self.transfer.pause;
            self.transfer = TransferAttempts {
                asked: Vec::new(),
                next: now + pause,
                pause: (pause * 2).min(MAX_PAUSE),
            };
        }
        target
    }
}
