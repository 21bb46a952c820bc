//! Fixed sequences of calls, with the situations and values that a short life rarely or never has.
//!
//! A core could cause each sequence, so a storage has no reason to reject it.

use std::sync::Arc;

use raft_core::{
    ClusterConfig, Config, Entries, Entry, HardState, Index, NodeId, Payload, PersistId, Position,
    Snapshot, Term, Write,
};

use crate::Failure;
use crate::audited::Audited;
use crate::parts::violation::{Checked, catch_panics};
use crate::storage::{Result, Storage};

const ID: NodeId = NodeId::new(1);

/// Every value is a valid id, so none can stand for "no vote".
const PEERS: [NodeId; 2] = [NodeId::new(0), NodeId::new(u64::MAX)];

/// A term and an index that do not fit into 32 bits.
const FAR: Position = Position::new(Term::new(1 << 33), Index::new(1 << 40));

/// A length that does not fit into 16 bits.
const LARGE_COMMAND_BYTES: usize = 70_000;

pub(crate) fn run<S: Storage>(
    seed: u64,
    create: &mut impl FnMut(NodeId, &ClusterConfig) -> Result<S>,
) -> Result<(), Failure> {
    // Without the reads, a restart loses what a storage flushes only for a read.
    for reads_writes_back in [true, false] {
        for case in [lose_two_suffixes, outgrow_one_byte, vote_in_a_known_term, join_an_old_cluster]
        {
            let mut storage = Audited::new(ID, ClusterConfig::default());
            storage.reads_writes_back = reads_writes_back;
            let result = catch_panics(|| {
                storage.create(create)?;
                restart(&mut storage)?;
                case(&mut storage)
            });
            result.map_err(|violation| Failure::new(violation, seed, ID, storage.trace))?;
        }
    }
    Ok(())
}

/// Fewer entries replace the end of the log, and then a snapshot ends in the middle of those.
fn lose_two_suffixes<S: Storage>(storage: &mut Audited<S>) -> Checked {
    let entries = (1..=9).map(|index| command(at(1, index))).collect();
    storage.write(&[Write { entries, ..write(1, in_term(1, 1), Index::ZERO) }])?;
    let entries = (3..=7).map(|index| command(at(2, index))).collect();
    storage.write(&[Write { entries, ..write(2, in_term(2, 1), Index::ZERO) }])?;
    restart(storage)?;

    let start = at(3, 5);
    storage.write(&[write(1, in_term(3, 2), Index::ZERO)])?;
    storage.install(&snapshot(start))?;
    storage.write(&[Write { reset: Some(start), ..write(2, in_term(3, 2), start.index) }])?;
    restart(storage)
}

/// The log grows beyond index 255, where keys in little-endian order stop being sorted.
fn outgrow_one_byte<S: Storage>(storage: &mut Audited<S>) -> Checked {
    // The last entries replace some on both sides of that index.
    for (term, indexes) in [(1, 1..=250), (2, 251..=260), (3, 254..=258)] {
        let entries = indexes.map(|index| command(at(term, index))).collect();
        storage.write(&[Write { entries, ..write(1, in_term(term, term), Index::ZERO) }])?;
        restart(storage)?;
    }
    Ok(())
}

/// One candidate brings the term, and another gets the vote, so a write changes only the vote.
fn vote_in_a_known_term<S: Storage>(storage: &mut Audited<S>) -> Checked {
    let known = in_term(2, 1);
    storage.write(&[write(1, known, Index::ZERO)])?;

    let voted = HardState { vote: Some(NodeId::new(2)), ..known };
    storage.write(&[write(2, voted, Index::ZERO)])?;
    restart(storage)
}

/// The numbers are large, and the node crashes at the worst moment of an installation.
fn join_an_old_cluster<S: Storage>(storage: &mut Audited<S>) -> Checked {
    let mut hard_state = HardState { boots: 1, ..HardState::default() };
    storage.write(&[write(1, hard_state, Index::ZERO)])?;

    // The snapshot is the first message of its term.
    hard_state.term = FAR.term;
    if S::INSTALL_WAITS_FOR_WRITES {
        storage.write(&[write(2, hard_state, Index::ZERO)])?;
    }
    storage.install(&snapshot(FAR))?;
    restart(storage)?;

    hard_state.boots += 1;
    let at = Position::new(FAR.term, FAR.index.next());
    let payload = Payload::Command(vec![0xff; LARGE_COMMAND_BYTES].into());
    let reset = (storage.last() != FAR).then_some(FAR);
    storage.write(&[Write { reset, ..write(1, hard_state, FAR.index) }])?;
    let entries = Entry { at, payload }.into();
    storage.write(&[Write { entries, ..write(2, hard_state, FAR.index) }])?;
    restart(storage)?;

    for peer in PEERS {
        hard_state.boots += 1;
        hard_state.term = hard_state.term.next();
        hard_state.vote = Some(peer);
        storage.write(&[write(1, hard_state, FAR.index)])?;
        restart(storage)?;
    }

    // The core has noticed an older copy of its disk, and counts that in the upper half of `boots`.
    hard_state.boots += (1 << 32) + 1;
    hard_state.recovering = true;
    storage.write(&[write(1, hard_state, FAR.index)])?;
    restart(storage)?;

    // The write that ends the recovery changes nothing else.
    hard_state.boots += 1;
    storage.write(&[write(1, hard_state, FAR.index)])?;
    hard_state.recovering = false;
    storage.write(&[write(2, hard_state, FAR.index)])?;
    restart(storage)
}

fn restart<S: Storage>(storage: &mut Audited<S>) -> Checked {
    storage.reopen(Config::new(ID)).map(drop)
}

fn at(term: u64, index: u64) -> Position {
    Position::new(Term::new(term), Index::new(index))
}

fn in_term(term: u64, boots: u64) -> HardState {
    HardState { term: Term::new(term), boots, ..HardState::default() }
}

fn command(at: Position) -> Entry {
    Entry { at, payload: Payload::Command(b"command".into()) }
}

/// Returns a write without entries.
fn write(id: u64, hard_state: HardState, commit: Index) -> Write {
    Write { id: PersistId::new(id), hard_state, commit, reset: None, entries: Entries::empty() }
}

fn snapshot(at: Position) -> Snapshot {
    let cluster = ClusterConfig::of_voters(PEERS.into_iter().chain([ID]));
    Snapshot { at, cluster: Arc::new(cluster) }
}
