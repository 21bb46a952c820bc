//! Handing committed entries to the state machine (paper §5.3, "applied"), each once and in order.
//!
//! The entries are usually cached. After a restart, or a long wait for the disk or the state
//! machine, they are first read back from the log.
//!
//! An entry must also be durable on this node. Otherwise a node could restart with a state that is
//! ahead of its log, and every rule that compares the two would need a special case. The cost is
//! that a node with a slow disk responds late, even if it leads.

use alloc::vec::Vec;

use crate::api::{Action, ReadLog, ReadPurpose};
use crate::entry::Entries;
use crate::node::Raft;
use crate::types::{Index, Time};

/// The state of the log read that fetches uncached entries for the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ApplyRead {
    Idle,
    InFlight,
    /// The last read returned nothing usable, and is retried at this time.
    RetryAt(Time),
}

impl ApplyRead {
    /// Cancels a scheduled retry. A read in flight is unaffected.
    fn forget_retry(&mut self) {
        if matches!(self, Self::RetryAt(_)) {
            *self = Self::Idle;
        }
    }
}

impl Raft {
    /// The last index that may be applied here: committed, and durable on this node, so that the
    /// state machine never runs ahead of its own log.
    pub(crate) fn appliable(&self) -> Index {
        self.commit.min(self.log.durable())
    }

    /// Emits every entry that may be applied, up to the first one that is not cached.
    pub(crate) fn apply_committed(&mut self, out: &mut Vec<Action>) {
        if !self.takes_entries() {
            // The step that resumes applying requests any entries that are missing by then.
            return self.apply_read.forget_retry();
        }

        let last = self.appliable();
        while self.applying < last {
            let next = self.applying.next();

            // Fast path: a whole recent chunk needs no search and no slicing.
            if let Some(chunk) = self.log.recent_chunk(next, last) {
                self.applying = chunk.last();
                out.push(Action::Apply(chunk.entries().clone()));
                continue;
            }

            match self.log.cached_run(next, last) {
                Some(entries) => self.apply_entries(entries, out),
                None => return self.read_back_for_apply(last, out),
            }
        }

        self.apply_read.forget_retry();
    }

    /// Whether the state machine can be passed entries now.
    pub(crate) fn takes_entries(&self) -> bool {
        self.installing.is_none() && !self.is_apply_paused
    }

    pub(crate) fn apply_entries(&mut self, entries: Entries, out: &mut Vec<Action>) {
        if let Some(last) = entries.last_position() {
            self.applying = last.index;
            out.push(Action::Apply(entries));
        }
    }

    /// Requests the uncached entries up to `last`, unless a read is in flight or awaits its retry.
    fn read_back_for_apply(&mut self, last: Index, out: &mut Vec<Action>) {
        match self.apply_read {
            ApplyRead::InFlight => return,
            ApplyRead::RetryAt(at) if self.now < at => return,
            ApplyRead::RetryAt(_) | ApplyRead::Idle => {}
        }

        self.apply_read = ApplyRead::InFlight;
        out.push(Action::ReadLog(ReadLog {
            purpose: ReadPurpose::Apply,
            first: self.applying.next(),
            last: last.min(self.log.first_cached().prev()),
            max_bytes: self.config.limits.max_append_bytes,
        }));
    }
}
