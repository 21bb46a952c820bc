//! The way out of a full disk, for a cluster that has filled it with its own data:
//!
//! 1. The node gives up the log that its durable state includes (`LogRetention::on_full_disk`).
//! 2. A leader rejects [ordinary](CommandClass::Ordinary) commands if its own disk is full, or if
//!    no majority has space (`full_peers`). Such a command might never commit, and every later one
//!    would wait behind it.
//! 3. It still proposes the commands that free space, as far as its `FullDiskBudget` allows.

use std::time::Duration;

use raft_core::{Command, Entry, Input, Payload, Time};

use super::full_peers::Space;
use super::pending::RequestKind;
use super::{Application, CommandClass, Effect, OWN_COMMAND, Replica, RequestError};

/// The time between two compactions of the log on a full disk. No further state may be stored for a
/// long time, but followers catch up.
const COMPACTION_INTERVAL: Duration = Duration::from_millis(200);

/// A follower reports that it has no space for deletions while this much is left, because more of
/// them may be on their way.
const DELETIONS_IN_FLIGHT_BYTES: usize = 64 << 10;

impl<A: Application> Replica<A> {
    /// Returns true if this node, as the leader, rejects ordinary commands.
    pub(super) fn lacks_space(&self) -> bool {
        self.disk.is_full() || self.full_peers.blocker().is_some()
    }

    /// Returns the error for a command that is rejected for lack of space.
    pub(super) fn no_space(&self) -> RequestError {
        let peer = self.full_peers.blocker().filter(|_| !self.disk.is_full());
        peer.map_or(RequestError::NoSpace, RequestError::PeerHasNoSpace)
    }

    /// Handles a write at a leader that lacks space.
    #[cold]
    pub(super) fn on_write_without_space(
        &mut self,
        now: Time,
        (waiter, timeout): (A::Waiter, Duration),
        command: Command,
        effects: &mut Vec<Effect<A>>,
    ) {
        // Earlier writes are proposed first: they keep their order, and their part of the budget.
        self.propose(now, effects);

        if !self.has_reserve_for(&command) {
            self.fail(waiter, self.no_space(), effects);
        } else if self.backlog.is_overloaded() {
            self.fail(waiter, RequestError::Busy, effects);
        } else {
            let ticket = self.pending.add(waiter, now, timeout, RequestKind::Write);
            self.step(now, Input::ProposeOne(ticket, command), effects);
        }
    }

    /// Adds the application's own commands at a leader that lacks space.
    #[cold]
    pub(super) fn add_own_commands_without_space(&mut self, now: Time) {
        while let Some(command) = self.application.due_command_when_full(now, self.raft.cluster()) {
            // A leader change can lose a command too, so the application returns it again.
            if self.has_reserve_for(&command) {
                self.proposals.insert(0, (OWN_COMMAND, command));
            }
        }
    }

    /// Returns true if the command may use the reserved space, and enough of that is left.
    fn has_reserve_for(&self, command: &Command) -> bool {
        let class = self.application.classify(command);
        let entry = Entry { at: self.raft.last(), payload: Payload::Command(command.clone()) };
        if class == CommandClass::Deletion && self.full_peers.blocks_deletions(self.raft.cluster())
        {
            return false;
        }
        class != CommandClass::Ordinary && self.disk.has_budget_for(entry.size_bytes(), class)
    }

    /// Ends an iteration in which the disk of this node or of a peer is full, or has just been.
    #[cold]
    pub(super) fn review_full_disks(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let is_full = self.disk.is_full();
        let space = if !is_full {
            Space::Everything
        } else if self.disk.has_budget_for(DELETIONS_IN_FLIGHT_BYTES, CommandClass::Deletion) {
            Space::Deletions
        } else {
            Space::Maintenance
        };
        effects.extend(self.full_peers.review(now, &self.raft.status(), space).map(Effect::Send));

        if is_full && now >= self.next_compaction {
            self.next_compaction = now + COMPACTION_INTERVAL;
            self.compact(now, effects);
        }
    }
}
