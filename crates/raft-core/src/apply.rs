//! Handing committed entries to the state machine (paper §5.3, "applied"), each once and in order.
//!
//! Mostly they are in memory. After a start, or a long wait for the disk or the state machine, they
//! are read back first.

use alloc::vec::Vec;

use crate::api::{Action, ReadLog, ReadPurpose};
use crate::entry::Entries;
use crate::node::Raft;
use crate::types::{Index, Time};

/// Whether entries to be applied are being read back, or are to be asked for again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ApplyRead {
    Idle,
    UnderWay,
    RetryAt(Time),
}

impl ApplyRead {
    /// There is nothing to ask for again.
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

    pub(crate) fn apply_committed(&mut self, out: &mut Vec<Action>) {
        if !self.takes_entries() {
            // What has to be read back after that, is seen then.
            return self.apply_read.forget_retry();
        }
        let last = self.appliable();
        while self.applying < last {
            let next = self.applying.next();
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

    fn read_back_for_apply(&mut self, last: Index, out: &mut Vec<Action>) {
        match self.apply_read {
            ApplyRead::UnderWay => return,
            ApplyRead::RetryAt(at) if self.now < at => return,
            ApplyRead::RetryAt(_) | ApplyRead::Idle => {}
        }
        self.apply_read = ApplyRead::UnderWay;
        out.push(Action::ReadLog(ReadLog {
            purpose: ReadPurpose::Apply,
            first: self.applying.next(),
            last: last.min(self.log.first_cached().prev()),
            max_bytes: self.config.limits.max_append_bytes,
        }));
    }
}
