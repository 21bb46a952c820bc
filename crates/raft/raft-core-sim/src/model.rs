//! [`Model`]: what a storage must hold, and the comparison of its responses with that.
//!
//! The model never compacts. It only notes how much the storage was allowed to discard, so it can
//! judge a storage that has discarded any part of that.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::{Boot, ClusterConfig, Entry, HardState, Index, Payload, Position, Snapshot, Write};

use crate::parts::violation::{Checked, Violation, check};
use crate::rules;

pub(crate) struct Model {
    hard_state: HardState,
    /// The highest commit index of any write.
    commit: Index,
    /// The position of the last reset.
    start: Position,
    /// All entries since then.
    entries: Vec<Entry>,
    /// The last index that the storage may have discarded.
    pub(crate) discardable: Index,
    /// The durable state machine.
    pub(crate) state: Snapshot,
    /// The entries that writes have removed, each with the rule that its return would break.
    removed: BTreeMap<Position, &'static str>,
}

impl Model {
    pub(crate) fn new(members: ClusterConfig) -> Self {
        Self {
            hard_state: HardState::default(),
            commit: Index::ZERO,
            start: Position::ORIGIN,
            entries: Vec::new(),
            discardable: Index::ZERO,
            state: Snapshot { at: Position::ORIGIN, cluster: Arc::new(members) },
            removed: BTreeMap::new(),
        }
    }

    pub(crate) fn last(&self) -> Position {
        self.entries.last().map_or(self.start, |entry| entry.at)
    }

    /// Whether an installed snapshot has made the log obsolete, and the reset is still to come.
    pub(crate) fn is_log_obsolete(&self) -> bool {
        !self.holds(self.state.at)
    }

    fn holds(&self, at: Position) -> bool {
        at == self.start || self.entry(at.index).is_some_and(|entry| entry.at == at)
    }

    fn entry(&self, index: Index) -> Option<&Entry> {
        self.entries.get(self.count_before(index)).filter(|entry| entry.at.index == index)
    }

    fn count_before(&self, index: Index) -> usize {
        self.entries.partition_point(|entry| entry.at.index < index)
    }

    pub(crate) fn write(&mut self, write: &Write) {
        self.hard_state = write.hard_state;
        self.commit = self.commit.max(write.commit);

        if let Some(start) = write.reset {
            self.reset(start);
        }
        if let Some(first) = write.entries.first() {
            self.remove_from(first.at.index, rules::TRUNCATES);
            self.entries.extend_from_slice(&write.entries);
        }
    }

    fn reset(&mut self, start: Position) {
        self.remove_from(Index::ZERO, rules::RESETS);
        self.start = start;
        self.discardable = start.index;
    }

    fn remove_from(&mut self, first: Index, rule: &'static str) {
        let removed = self.entries.split_off(self.count_before(first));
        self.removed.extend(removed.iter().map(|entry| (entry.at, rule)));
    }

    /// Fails if a write has removed the entry at this position.
    fn check_not_removed(&self, at: Position, source: &str) -> Checked {
        match self.removed.get(&at) {
            Some(rule) if !self.holds(at) => {
                let last = self.last();
                let detail = format!("{source} has the removed entry {at}; the log ends at {last}");
                Err(Violation { rule, detail })
            }
            _ => Ok(()),
        }
    }

    /// Checks the entries that a read from `first` has returned.
    pub(crate) fn check_read(&self, first: Index, entries: &[Entry]) -> Checked {
        let mut index = first;
        for entry in entries {
            let at = entry.at;
            self.check_not_removed(at, "the response")?;
            check(at.index == index, rules::READS_IN_ORDER, || {
                format!("a read from {first} returned {at} in the place of index {index}")
            })?;

            let written = self.entry(index);
            check(written == Some(entry), rules::READS_UNCHANGED, || {
                let written = written.map_or("nothing".to_owned(), describe);
                format!("the response has {}, but {written} was written", describe(entry))
            })?;
            index = index.next();
        }
        Ok(())
    }

    /// Checks what a restarted storage has found.
    pub(crate) fn check_boot(&mut self, boot: &Boot) -> Checked {
        expect(rules::KEEPS_STATE, "applied", boot.applied, self.state.at)?;
        self.check_hard_state(boot.hard_state)?;

        // A storage may discard an obsolete log by itself. The core then has nothing to reset.
        if self.is_log_obsolete() && boot.start == self.state.at {
            self.reset(boot.start);
        }

        self.check_bounds(boot)?;
        self.check_terms(boot)?;
        self.check_members(boot)?;

        // The commit index is only a hint, so it may lag.
        let min = boot.start.index;
        let max = self.commit.max(self.state.at.index);
        check((min..=max).contains(&boot.commit), rules::COMMIT_IS_KNOWN, || {
            format!("`commit` is {}, but must be from {min} to {max}", boot.commit)
        })
    }

    fn check_hard_state(&self, found: HardState) -> Checked {
        let written = self.hard_state;
        let state_term = self.state.at.term;
        if written.term < state_term {
            check(found.term == state_term, rules::TERM_COVERS_STATE, || {
                format!(
                    "`term` is {}, but the snapshot is of term {state_term}: raise the term and \
                     clear the vote, or see `Storage::INSTALL_WAITS_FOR_WRITES`",
                    found.term
                )
            })?;
        } else {
            let vote = |state: HardState| state.vote.map_or("none".to_owned(), |id| id.to_string());
            expect(rules::KEEPS_TERM_AND_VOTE, "term", found.term, written.term)?;
            expect(rules::KEEPS_TERM_AND_VOTE, "vote", vote(found), vote(written))?;
        }

        let rule = rules::KEEPS_BOOTS_AND_RECOVERING;
        expect(rule, "boots", found.boots, written.boots)?;
        expect(rule, "recovering", found.recovering, written.recovering)
    }

    fn check_bounds(&self, boot: &Boot) -> Checked {
        let Boot { start, last, .. } = *boot;
        self.check_not_removed(last, "`Boot::last`")?;

        check(start.index <= self.discardable, rules::COMPACTS_NO_MORE, || {
            format!("`start` is {start}, but only {} and before may be discarded", self.discardable)
        })?;

        // Only a reset says where the log starts without an entry that was there.
        let is_reset_lost = start.index < self.start.index && self.discardable == self.start.index;
        check(!is_reset_lost, rules::RESETS, || {
            format!("`start` is {start}, but the log was reset to {}", self.start)
        })?;
        check(self.holds(start), rules::KNOWS_START, || {
            format!("`start` is {start}, which is not a position of this log")
        })?;

        expect(rules::KEEPS_ENTRIES, "last", last, self.last())
    }

    fn check_terms(&self, boot: &Boot) -> Checked {
        let terms = self.entries.chunk_by(|a, b| a.at.term == b.at.term);
        let written: Vec<Position> = terms.map(|entries| entries[0].at).collect();

        // The term of `start` may be listed or not: the core knows it anyway.
        let list = |starts: &[Position]| {
            let later = starts.iter().filter(|at| at.term > boot.start.term);
            format!("[{}]", later.map(Position::to_string).collect::<Vec<_>>().join(", "))
        };
        expect(rules::LISTS_TERMS, "term_starts", list(&boot.term_starts), list(&written))
    }

    fn check_members(&self, boot: &Boot) -> Checked {
        for (index, found) in &boot.configs {
            let written = self.entry(*index);
            let config = Payload::Config(Arc::clone(found));
            check(written.is_some_and(|it| it.payload == config), rules::LISTS_CONFIGS, || {
                let written = written.map_or("nothing".to_owned(), describe);
                format!("it lists {found:?} at index {index}, where the log has {written}")
            })?;
        }

        // The core needs no configuration that the state has superseded.
        let applied = self.state.at.index;
        for entry in &self.entries[self.count_before(applied.next())..] {
            let is_config = matches!(entry.payload, Payload::Config(_));
            let is_listed = boot.configs.iter().any(|(index, _)| *index == entry.at.index);
            check(is_listed || !is_config, rules::LISTS_CONFIGS, || {
                format!("it omits {}", describe(entry))
            })?;
        }

        // Like the core, prefer the log's configuration at the state, unless the log is obsolete.
        let in_log = boot.configs.iter().rfind(|(index, _)| *index <= applied);
        let in_log = in_log.filter(|_| !self.is_log_obsolete());
        let found = in_log.map_or(&boot.cluster, |(_, cluster)| cluster);
        let Snapshot { at, cluster } = &self.state;
        check(*found == **cluster, rules::KEEPS_MEMBERS, || {
            format!("the core would start with {found:?}, but the state at {at} has {cluster:?}")
        })
    }
}

/// Compares a field of a [`Boot`].
fn expect<T>(rule: &'static str, field: &str, found: T, expected: T) -> Checked
where
    T: PartialEq + std::fmt::Display,
{
    let is_equal = found == expected;
    check(is_equal, rule, move || format!("`{field}` is {found}, but must be {expected}"))
}

fn describe(entry: &Entry) -> String {
    let at = entry.at;
    match &entry.payload {
        Payload::Noop => format!("a no-op at {at}"),
        Payload::Command(bytes) => {
            let beginning = bytes[..bytes.len().min(16)].escape_ascii();
            format!("a command of {} bytes at {at} (\"{beginning}\"...)", bytes.len())
        }
        Payload::Config(cluster) => format!("{cluster:?} at {at}"),
    }
}
