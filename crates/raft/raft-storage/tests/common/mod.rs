//! Helpers that write logs to a simulated disk.

#![allow(dead_code, reason = "every test uses its own part of this")]

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::{
    ClusterConfig, Entries, Entry, HardState, Index, NodeId, Payload, PersistId, Position, Term,
    Write,
};
use raft_node_sim::parts::disk::WhenFull;
pub(crate) use raft_node_sim::parts::disk::{SECTOR_BYTES as SECTOR, SimDisk};
use raft_storage::{Disk, Log, MemoryLog, Options, Recovered};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

pub(crate) fn new_disk() -> SimDisk {
    SimDisk::scripted(WhenFull::Fails, BTreeMap::new())
}

/// Pseudo-random numbers, which are the same for the same seed.
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.next() % limit.max(1) as u64).expect("below the limit")
    }

    pub(crate) fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }
}

pub(crate) fn options(segment_sectors: usize) -> Options {
    Options {
        segment_bytes: (segment_sectors * SECTOR) as u64,
        reserve_bytes: 0,
        background: false,
        ..Options::new(NodeId::new(1), 77, "1=a:1,2=b:2,3=c:3")
    }
}

pub(crate) fn at(term: u64, index: u64) -> Position {
    Position::new(Term::new(term), Index::new(index))
}

/// A write in this term with these entries: `(term, index, command)`.
pub(crate) fn write(term: u64, commit: u64, entries: Vec<Entry>) -> Write {
    Write {
        id: PersistId::new(1),
        hard_state: HardState {
            term: Term::new(term),
            vote: Some(NodeId::new(1)),
            boots: 1,
            recovering: false,
        },
        commit: Index::new(commit),
        reset: None,
        entries: Entries::from(entries),
    }
}

pub(crate) fn command(term: u64, index: u64, bytes: &[u8]) -> Entry {
    Entry { at: at(term, index), payload: Payload::Command(bytes.into()) }
}

pub(crate) fn noop(term: u64, index: u64) -> Entry {
    Entry { at: at(term, index), payload: Payload::Noop }
}

pub(crate) fn config(term: u64, index: u64, voters: &[u64]) -> Entry {
    let members = ClusterConfig::of_voters(voters.iter().copied().map(NodeId::new));
    Entry { at: at(term, index), payload: Payload::Config(Arc::new(members)) }
}

/// A command of `size` bytes that depend on its position.
pub(crate) fn filler(term: u64, index: u64, size: usize) -> Entry {
    let mut random = Random::new(index << 8 | term);
    let bytes: Vec<u8> = (0..size).map(|_| random.next().to_le_bytes()[0]).collect();
    command(term, index, &bytes)
}

pub(crate) fn open(disk: &SimDisk, options: &Options) -> (Log<SimDisk>, Recovered) {
    Log::open(disk.clone(), options).expect("the log opens")
}

pub(crate) fn all_entries<D: Disk>(log: &mut Log<D>) -> Vec<Entry> {
    let first = log.start().index.next();
    let last = log.last().index;
    if first > last {
        return Vec::new();
    }
    log.read(first, last, usize::MAX).expect("the log can be read").to_vec()
}

/// Whether `later` has forgotten nothing of `one`.
pub(crate) fn is_kept(one: HardState, later: HardState) -> bool {
    let vote_is_kept = one.vote.is_none() || later.vote == one.vote;
    later.boots >= one.boots && (later.term > one.term || later.term == one.term && vote_is_kept)
}

/// Returns the expected log after these writes.
pub(crate) fn model_of(writes: &[Write]) -> MemoryLog {
    let mut model = MemoryLog::new();
    model.append(writes).expect("the writes fit each other");
    model
}

/// Whether an opened log equals `model`, apart from a torn write that was removed. Its hard state
/// may be that of a later write, because the second copy is written first.
pub(crate) fn matches(log: &mut Log<SimDisk>, recovered: &Recovered, model: &MemoryLog) -> bool {
    let expected = model.recovered();
    if !is_kept(expected.hard_state, recovered.hard_state) {
        return false;
    }
    let hard_state = expected.hard_state;
    let found = Recovered { torn: None, damage: None, hard_state, ..recovered.clone() };
    let last = expected.last.index;
    let entries = model.clone().read(expected.start.index.next(), last, usize::MAX);
    found == expected && all_entries(log) == entries.map_or_else(|_| Vec::new(), |it| it.to_vec())
}
