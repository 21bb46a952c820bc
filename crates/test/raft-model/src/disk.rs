//! [`Disk`]: the storage of one node, on which a write is durable only once it has completed.
//!
//! The model checker chooses when writes complete, and when the disk fails. A [`DriverMutation`] is
//! a deliberate bug that the checker must find; ordinary runs pass `None`.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use raft_core::{
    Boot, ClusterConfig, Entries, Entry, HardState, Index, Payload, Position, ReadLog, Write,
};

use crate::mutation::DriverMutation;

/// The disk of one node. The writes in flight always count as 1, 2, and so on: the checker
/// renumbers them in the node (`Raft::normalise`), so that equivalent states compare equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Disk {
    /// What would survive a loss of power.
    pub(crate) durable: Stored,
    /// `durable` plus every write in flight: what the node believes it has.
    pub(crate) newest: Stored,
    pending: VecDeque<Write>,
    /// The entries that were durable before the log was damaged. Other nodes may have counted them
    /// towards a quorum. That stays safe, because this node does not vote until it has recovered.
    lost: Vec<Position>,
    /// The disk was rolled back, and no message has shown that to the node yet.
    pub(crate) is_outdated: bool,
    /// The node has compacted its log up to here. The model keeps the compacted entries, to stand
    /// for the state that results from them.
    start: Position,
}

impl Hash for Disk {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // `newest` and the numbers of the writes follow from `durable` and `pending`.
        (&self.durable, &self.lost, self.is_outdated, self.start).hash(state);
        for write in &self.pending {
            (&write.hard_state, &write.commit, &write.entries).hash(state);
        }
    }
}

/// A log with its hard state and commit index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Stored {
    pub(crate) hard_state: HardState,
    commit: Index,
    log: Vec<Entry>,
}

impl Stored {
    pub(crate) fn log(&self) -> &[Entry] {
        &self.log
    }

    /// Whether the log has an entry at exactly this position. Every log has the origin.
    pub(crate) fn holds(&self, at: Position) -> bool {
        at == Position::ORIGIN || self.entry(at.index).is_some_and(|entry| entry.at == at)
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.get().checked_sub(1)?;
        self.log.get(usize::try_from(at).ok()?)
    }

    pub(crate) fn last(&self) -> Position {
        self.log.last().map_or(Position::ORIGIN, |entry| entry.at)
    }

    fn apply(&mut self, write: &Write, mutation: Option<DriverMutation>) {
        self.hard_state = write.hard_state;
        self.commit = write.commit;

        let Some(first) = write.entries.first() else { return };
        let keep = usize::try_from(first.at.index.get() - 1).unwrap_or(usize::MAX);
        let after = self.log.get(keep + write.entries.len()..).unwrap_or_default().to_vec();
        self.log.truncate(keep);
        self.log.extend(write.entries.iter().cloned());
        if mutation == Some(DriverMutation::KeepsReplacedEntries) {
            self.log.extend(after);
        }
    }
}

impl Disk {
    pub(crate) fn empty() -> Self {
        let stored = Stored::default();
        Self {
            durable: stored.clone(),
            newest: stored,
            pending: VecDeque::new(),
            lost: Vec::new(),
            is_outdated: false,
            start: Position::ORIGIN,
        }
    }

    /// Takes in a write, which is in flight from now on.
    pub(crate) fn accept(&mut self, write: Write) {
        self.newest.apply(&write, None);
        self.pending.push_back(write);
    }

    /// Whether others may rely on this node for the entry at this position.
    pub(crate) fn vouches_for(&self, at: Position) -> bool {
        self.durable.holds(at) || self.lost.contains(&at)
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Makes the oldest write in flight durable, if there is one.
    pub(crate) fn sync_one(&mut self, mutation: Option<DriverMutation>) {
        let Some(write) = self.pending.pop_front() else { return };
        self.durable.apply(&write, mutation);
        if !write.hard_state.recovering && !self.is_outdated {
            self.lost.clear();
        }
    }

    /// A loss of power: what is in flight is gone.
    pub(crate) fn crash(&mut self, mutation: Option<DriverMutation>) {
        self.pending.clear();
        match mutation {
            Some(DriverMutation::ForgetsTheVote) => self.durable.hard_state.vote = None,
            Some(DriverMutation::CutsTheTail) => {
                self.durable.log.pop();
                self.durable.commit = self.durable.commit.min(self.durable.last().index);
            }
            _ => {}
        }
        self.newest = self.durable.clone();
    }

    /// Everything after the first `keep` entries turns out to be damaged.
    pub(crate) fn damage(&mut self, keep: usize) {
        self.lost.extend(self.durable.log.drain(keep..).map(|entry| entry.at));
        self.durable.commit = self.durable.commit.min(self.durable.last().index);
        self.durable.hard_state.recovering = true;
        self.newest = self.durable.clone();
    }

    /// The disk is replaced by a copy from when it had `keep` entries. Later terms are gone, and so
    /// is the vote.
    pub(crate) fn roll_back(&mut self, keep: usize) {
        self.damage(keep);
        self.durable.hard_state =
            HardState { term: self.durable.last().term, ..HardState::default() };
        self.newest = self.durable.clone();
        self.is_outdated = true;
    }

    /// The whole log, which must be committed, is applied and discarded.
    pub(crate) fn compact(&mut self) {
        self.start = self.durable.last();
    }

    /// How often the node has started is no longer known.
    pub(crate) fn forget_starts(&mut self) {
        self.durable.hard_state.boots = 0;
        self.newest.hard_state.boots = 0;
    }

    /// Returns what a node boots from that was bootstrapped with `cluster`.
    pub(crate) fn boot(&self, cluster: ClusterConfig) -> Boot {
        let Stored { hard_state, commit, log } = &self.durable;
        let mut term_starts: Vec<Position> = Vec::new();
        for entry in log.iter().filter(|entry| entry.at.term > self.start.term) {
            if term_starts.last().is_none_or(|latest| latest.term < entry.at.term) {
                term_starts.push(entry.at);
            }
        }

        let configs = log.iter().filter_map(|entry| match &entry.payload {
            Payload::Config(config) => Some((entry.at.index, Arc::clone(config))),
            Payload::Noop | Payload::Command(_) => None,
        });
        Boot {
            hard_state: *hard_state,
            term_starts,
            configs: configs.collect(),
            last: self.durable.last(),
            commit: *commit,
            start: self.start,
            applied: self.start,
            ..Boot::new(cluster)
        }
    }

    /// Reads entries back. A file shows what was written to it, durable or not.
    pub(crate) fn read(&self, request: &ReadLog) -> Entries {
        let wanted = request.first..=request.last;
        self.newest.log.iter().filter(|entry| wanted.contains(&entry.at.index)).cloned().collect()
    }
}
