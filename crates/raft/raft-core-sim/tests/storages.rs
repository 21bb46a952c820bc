//! The kit names the mistake of each wrong storage, and accepts each unusual but correct one.

use std::sync::Arc;

use raft_core::{
    Boot, ClusterConfig, Entries, Entry, HardState, Index, NodeId, Payload, Position, ReadLog,
    Snapshot, Term, Write,
};
use raft_core_sim::parts::tally::Tally;
use raft_core_sim::{Failure, Result, Storage, rules, try_check};

/// The number of seeds that the README suggests.
const SEEDS: u64 = 20;

/// How a storage differs from the plain one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quirk {
    None,

    // Mistakes.
    ForgetsVote,
    SyncsNoVoteAlone,
    TakesIdZeroForNoVote,
    SkipsWritesWithoutEntries,
    StoresBootsIn32Bits,
    ForgetsRecovering,
    NeverEndsRecovering,
    KeepsTermBehindSnapshot,
    BuffersLastEntry,
    FlushesOnlyInRead,
    SortsByLittleEndianIndex,
    StoresOnlyLastWriteOfBatch,
    KeepsSuffixAfterConflict,
    KeepsOldEntryOnConflict,
    RejectsConflicts,
    TakesResetForCompaction,
    ForgetsStartOfReset,
    CompactsOneTooMany,
    CompactsUpToState,
    ForgetsTermOfStart,
    ListsOnlyLastTerm,
    ListsOnlyCommittedConfigs,
    TakesLastForCommit,
    ForgetsInstallation,
    KeepsInitialMembers,
    KeepsMembersOnInstallation,
    ReadsWithoutLast,
    ReadsNothingAboveLimit,
    ReadsEveryOtherEntry,
    TakesEmptyCommandForNoop,
    DropsOutgoingVoters,
    StoresLengthIn16Bits,
    PanicsOnEmptyLog,

    // Freedoms of the contract.
    NeverCompacts,
    CompactsWholeSegments,
    CompactsAtRestart,
    ReadsOneEntry,
    ReadsToTheEnd,
    FailsSomeReads,
    ForgetsCommit,
    DiscardsLogOnInstallation,
    DiscardsObsoleteLogAtRestart,
    ListsOnlyUnappliedConfigs,
    PrefersInitialMembers,
}

struct Disk<const WAITS: bool = false> {
    quirk: Quirk,
    hard_state: HardState,
    commit: Index,
    start: Position,
    entries: Vec<Entry>,
    state: Snapshot,
    initial: ClusterConfig,
    discardable: Index,
    reads: u64,
    synced_vote: Option<NodeId>,
    /// The number of entries at the end of the log that no read has followed.
    unread: usize,
}

impl<const WAITS: bool> Disk<WAITS> {
    fn new(quirk: Quirk, members: &ClusterConfig) -> Self {
        Self {
            quirk,
            hard_state: HardState::default(),
            commit: Index::ZERO,
            start: Position::ORIGIN,
            entries: Vec::new(),
            state: Snapshot { at: Position::ORIGIN, cluster: Arc::new(members.clone()) },
            initial: members.clone(),
            discardable: Index::ZERO,
            reads: 0,
            synced_vote: None,
            unread: 0,
        }
    }

    fn discard(&mut self, upto: Index) {
        let count = self.entries.partition_point(|entry| entry.at.index <= upto);
        if let Some(last) = self.entries.drain(..count).next_back() {
            self.start = last.at;
        }
    }

    fn reset(&mut self, start: Position) {
        match self.quirk {
            Quirk::TakesResetForCompaction => self.discard(start.index),
            _ => self.entries.clear(),
        }
        if self.quirk != Quirk::ForgetsStartOfReset {
            self.start = start;
        }
    }

    fn append(&mut self, entries: &[Entry]) -> Result<()> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };
        let kept = self.entries.partition_point(|entry| entry.at.index < first.at.index);
        let old = self.entries.split_off(kept);
        let new: Vec<Entry> = entries.iter().map(|entry| self.encode(entry.clone())).collect();

        match self.quirk {
            Quirk::RejectsConflicts if !old.is_empty() => return Err("duplicate key".into()),
            Quirk::KeepsOldEntryOnConflict => {
                let count = old.len();
                self.entries.extend(old.into_iter().chain(new.into_iter().skip(count)));
            }
            Quirk::KeepsSuffixAfterConflict => {
                let suffix = old.into_iter().filter(|entry| entry.at.index > last.at.index);
                self.entries.extend(new.into_iter().chain(suffix));
            }
            _ => self.entries.extend(new),
        }
        Ok(())
    }

    fn encode(&self, mut entry: Entry) -> Entry {
        match (self.quirk, &mut entry.payload) {
            (Quirk::TakesEmptyCommandForNoop, Payload::Command(bytes)) if bytes.is_empty() => {
                entry.payload = Payload::Noop;
            }
            (Quirk::StoresLengthIn16Bits, Payload::Command(bytes)) => {
                *bytes = bytes[..bytes.len() % (1 << 16)].into();
            }
            (Quirk::DropsOutgoingVoters, Payload::Config(cluster)) => {
                Arc::make_mut(cluster).outgoing = None;
            }
            _ => {}
        }
        entry
    }

    fn boot(&self) -> Boot {
        let mut hard_state = self.hard_state;
        if hard_state.term < self.state.at.term && self.quirk != Quirk::KeepsTermBehindSnapshot {
            hard_state.term = self.state.at.term;
            hard_state.vote = None;
        }

        let terms = self.entries.chunk_by(|a, b| a.at.term == b.at.term);
        let configs = self.entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Config(members) => Some((entry.at.index, Arc::clone(members))),
            _ => None,
        });
        Boot {
            cluster: ClusterConfig::clone(&self.state.cluster),
            hard_state,
            start: self.start,
            term_starts: terms.map(|entries| entries[0].at).collect(),
            last: self.entries.last().map_or(self.start, |entry| entry.at),
            configs: configs.collect(),
            commit: self.commit.max(self.start.index),
            applied: self.state.at,
        }
    }
}

impl<const WAITS: bool> Storage for Disk<WAITS> {
    const INSTALL_WAITS_FOR_WRITES: bool = WAITS;

    fn reopen(mut self) -> Result<(Self, Boot)> {
        let applied = self.state.at;
        let is_obsolete = self.start != applied && self.entries.iter().all(|it| it.at != applied);
        match self.quirk {
            Quirk::BuffersLastEntry => drop(self.entries.pop()),
            Quirk::FlushesOnlyInRead => {
                let lost = std::mem::take(&mut self.unread);
                self.entries.truncate(self.entries.len().saturating_sub(lost));
            }
            Quirk::SyncsNoVoteAlone => self.hard_state.vote = self.synced_vote,
            Quirk::CompactsAtRestart => self.discard(self.discardable),
            Quirk::DiscardsObsoleteLogAtRestart if is_obsolete => self.reset(applied),
            _ => {}
        }

        let mut boot = self.boot();
        let hard_state = &mut boot.hard_state;
        match self.quirk {
            Quirk::ForgetsVote => hard_state.vote = None,
            Quirk::TakesIdZeroForNoVote => drop(hard_state.vote.take_if(|id| id.get() == 0)),
            Quirk::StoresBootsIn32Bits => hard_state.boots %= 1 << 32,
            Quirk::ForgetsRecovering => hard_state.recovering = false,
            Quirk::ForgetsTermOfStart if boot.start != applied => boot.start.term = Term::ZERO,
            Quirk::ListsOnlyLastTerm => boot.term_starts.retain(|at| at.term == boot.last.term),
            Quirk::ListsOnlyCommittedConfigs => boot.configs.retain(|it| it.0 <= boot.commit),
            Quirk::ListsOnlyUnappliedConfigs => boot.configs.retain(|it| it.0 > applied.index),
            Quirk::TakesLastForCommit => boot.commit = boot.last.index,
            Quirk::ForgetsCommit => boot.commit = boot.start.index,
            Quirk::KeepsInitialMembers => boot.cluster = self.initial.clone(),
            Quirk::PrefersInitialMembers if boot.start == Position::ORIGIN && !is_obsolete => {
                boot.cluster = self.initial.clone();
            }
            _ => {}
        }
        Ok((self, boot))
    }

    fn write(&mut self, writes: &[Write]) -> Result<()> {
        let skips = self.quirk == Quirk::StoresOnlyLastWriteOfBatch;
        for write in &writes[if skips { writes.len() - 1 } else { 0 }..] {
            if let Some(start) = write.reset {
                self.reset(start);
            }
            self.append(&write.entries)?;
            self.unread += write.entries.len();

            let has_log = write.reset.is_some() || !write.entries.is_empty();
            let but_vote = HardState { vote: self.hard_state.vote, ..write.hard_state };
            if has_log || but_vote != self.hard_state {
                self.synced_vote = write.hard_state.vote;
            }

            self.commit = write.commit;
            let was_recovering = self.hard_state.recovering;
            self.hard_state.boots = write.hard_state.boots;
            if self.quirk != Quirk::SkipsWritesWithoutEntries || !write.entries.is_empty() {
                self.hard_state = write.hard_state;
            }
            self.hard_state.recovering |=
                was_recovering && self.quirk == Quirk::NeverEndsRecovering;
        }
        Ok(())
    }

    fn read(&mut self, read: ReadLog) -> Result<Entries> {
        self.reads += 1;
        self.unread = 0;
        let rest = self.entries.iter().filter(|entry| entry.at.index >= read.first).cloned();
        let wanted = rest.clone().filter(|entry| entry.at.index <= read.last);

        Ok(match self.quirk {
            Quirk::ReadsWithoutLast => wanted.filter(|it| it.at.index < read.last).collect(),
            Quirk::ReadsNothingAboveLimit => {
                wanted.take_while(|entry| entry.size_bytes() <= read.max_bytes).collect()
            }
            Quirk::ReadsEveryOtherEntry => wanted.step_by(2).collect(),
            Quirk::SortsByLittleEndianIndex => {
                let mut sorted: Vec<_> = wanted.collect();
                sorted.sort_by_key(|entry| entry.at.index.get().to_le_bytes());
                sorted.into_iter().collect()
            }
            Quirk::ReadsOneEntry => wanted.take(1).collect(),
            Quirk::ReadsToTheEnd => rest.collect(),
            Quirk::FailsSomeReads if self.reads % 4 == 1 => return Err("busy".into()),
            Quirk::FailsSomeReads if self.reads % 4 == 2 => Entries::empty(),
            _ => wanted.collect(),
        })
    }

    fn save(&mut self, state: &Snapshot) -> Result<()> {
        self.state = state.clone();
        Ok(())
    }

    fn install(&mut self, snapshot: &Snapshot) -> Result<()> {
        match self.quirk {
            Quirk::ForgetsInstallation => {}
            Quirk::KeepsMembersOnInstallation => self.state.at = snapshot.at,
            _ => self.state = snapshot.clone(),
        }
        if self.quirk == Quirk::DiscardsLogOnInstallation {
            self.reset(snapshot.at);
        }
        Ok(())
    }

    fn compact(&mut self, upto: Index) -> Result<()> {
        self.discardable = upto;
        match self.quirk {
            Quirk::NeverCompacts | Quirk::CompactsAtRestart => {}
            Quirk::CompactsWholeSegments => self.discard(Index::new(upto.get() / 16 * 16)),
            Quirk::CompactsOneTooMany => self.discard(upto.next()),
            Quirk::CompactsUpToState => self.discard(self.state.at.index),
            _ => self.discard(upto),
        }
        assert!(self.quirk != Quirk::PanicsOnEmptyLog || !self.entries.is_empty(), "no entries");
        Ok(())
    }
}

fn run(quirk: Quirk, seeds: impl IntoIterator<Item = u64>) -> Result<Tally, Failure> {
    try_check(seeds, |_, members| Ok(Disk::<false>::new(quirk, members)))
}

#[test]
fn each_mistake_is_named_and_its_seed_reproduces_it() {
    let mistakes = [
        (Quirk::ForgetsVote, rules::KEEPS_TERM_AND_VOTE),
        (Quirk::TakesIdZeroForNoVote, rules::KEEPS_TERM_AND_VOTE),
        (Quirk::SkipsWritesWithoutEntries, rules::KEEPS_TERM_AND_VOTE),
        (Quirk::StoresBootsIn32Bits, rules::KEEPS_BOOTS_AND_RECOVERING),
        (Quirk::ForgetsRecovering, rules::KEEPS_BOOTS_AND_RECOVERING),
        (Quirk::NeverEndsRecovering, rules::KEEPS_BOOTS_AND_RECOVERING),
        (Quirk::KeepsTermBehindSnapshot, rules::TERM_COVERS_STATE),
        (Quirk::BuffersLastEntry, rules::KEEPS_ENTRIES),
        (Quirk::StoresOnlyLastWriteOfBatch, rules::READS_WRITES),
        (Quirk::KeepsSuffixAfterConflict, rules::TRUNCATES),
        (Quirk::KeepsOldEntryOnConflict, rules::TRUNCATES),
        (Quirk::RejectsConflicts, rules::SUCCEEDS),
        (Quirk::TakesResetForCompaction, rules::RESETS),
        (Quirk::ForgetsStartOfReset, rules::RESETS),
        (Quirk::CompactsOneTooMany, rules::COMPACTS_NO_MORE),
        (Quirk::CompactsUpToState, rules::COMPACTS_NO_MORE),
        (Quirk::ForgetsTermOfStart, rules::KNOWS_START),
        (Quirk::ListsOnlyLastTerm, rules::LISTS_TERMS),
        (Quirk::ListsOnlyCommittedConfigs, rules::LISTS_CONFIGS),
        (Quirk::TakesLastForCommit, rules::COMMIT_IS_KNOWN),
        (Quirk::ForgetsInstallation, rules::KEEPS_STATE),
        (Quirk::KeepsInitialMembers, rules::KEEPS_MEMBERS),
        (Quirk::KeepsMembersOnInstallation, rules::KEEPS_MEMBERS),
        (Quirk::ReadsWithoutLast, rules::READS_WRITES),
        (Quirk::ReadsNothingAboveLimit, rules::READS_ONE),
        (Quirk::ReadsEveryOtherEntry, rules::READS_IN_ORDER),
        (Quirk::TakesEmptyCommandForNoop, rules::READS_UNCHANGED),
        (Quirk::DropsOutgoingVoters, rules::READS_UNCHANGED),
        (Quirk::StoresLengthIn16Bits, rules::READS_UNCHANGED),
        (Quirk::PanicsOnEmptyLog, rules::NO_PANIC),
    ];

    for (quirk, rule) in mistakes {
        let Err(failure) = run(quirk, 0..SEEDS) else { panic!("{quirk:?} was not caught") };
        println!("{quirk:?}: {failure}\n");
        assert_eq!(failure.rule, rule, "{quirk:?}");
        assert_eq!(run(quirk, [failure.seed]), Err(failure), "{quirk:?}");
    }
}

#[test]
fn a_mistake_that_a_life_can_miss_is_found_with_any_seed() {
    let mistakes = [
        (Quirk::SyncsNoVoteAlone, &[rules::KEEPS_TERM_AND_VOTE][..]),
        (Quirk::FlushesOnlyInRead, &[rules::KEEPS_ENTRIES]),
        (Quirk::SortsByLittleEndianIndex, &[rules::READS_WRITES, rules::READS_IN_ORDER]),
    ];

    let mut missed = Vec::new();
    for (quirk, expected) in mistakes {
        for seed in 0..4 {
            match run(quirk, [seed]) {
                Ok(_) => missed.push((quirk, seed)),
                Err(failure) => assert!(expected.contains(&failure.rule), "{quirk:?}: {failure}"),
            }
        }
    }
    assert_eq!(missed, []);
}

#[test]
fn whatever_the_contract_allows_is_accepted() {
    let freedoms = [
        Quirk::NeverCompacts,
        Quirk::CompactsWholeSegments,
        Quirk::CompactsAtRestart,
        Quirk::ReadsOneEntry,
        Quirk::ReadsToTheEnd,
        Quirk::FailsSomeReads,
        Quirk::ForgetsCommit,
        Quirk::DiscardsLogOnInstallation,
        Quirk::DiscardsObsoleteLogAtRestart,
        Quirk::ListsOnlyUnappliedConfigs,
        Quirk::PrefersInitialMembers,
    ];

    for quirk in freedoms {
        if let Err(failure) = run(quirk, 0..SEEDS) {
            panic!("{quirk:?}: {failure}");
        }
    }
}

#[test]
fn a_driver_whose_installations_wait_need_not_raise_the_term() {
    let quirk = Quirk::KeepsTermBehindSnapshot;
    raft_core_sim::check(0..SEEDS, |_, members| Ok(Disk::<true>::new(quirk, members)));
}

#[test]
fn the_lives_reach_every_situation() -> Result<(), Failure> {
    let tally = run(Quirk::None, 0..SEEDS)?;
    println!("{tally}");
    for situation in [
        "write that replaces entries",
        "write that resets the log",
        "read by the core",
        "compaction",
        "joint configuration",
        "restart between an installation and its reset",
        "restart with a log that has discarded entries",
    ] {
        assert!(tally.count(situation) >= SEEDS, "too rare: {situation}");
    }
    Ok(())
}

#[test]
#[should_panic(expected = "the term and the vote of the last write survive a restart")]
fn a_failure_fails_the_test() {
    raft_core_sim::check(0..SEEDS, |_, members| {
        Ok(Disk::<false>::new(Quirk::ForgetsVote, members))
    });
}

#[test]
#[should_panic(expected = "at least one seed")]
fn a_check_without_seeds_does_not_pass() {
    let _ = run(Quirk::None, []);
}

#[test]
fn the_storage_of_the_readme_has_fewer_than_100_lines() {
    let lines = include_str!("../README.md").lines().skip_while(|line| *line != "```rust");
    let count = lines.skip(1).take_while(|line| *line != "```").count();
    assert!((1..100).contains(&count), "{count} lines");
}
