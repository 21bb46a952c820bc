//! The log keeps the core's contract in the simulated clusters of `raft-core-sim`.

use std::sync::Arc;

use raft_core::{Boot, ClusterConfig, Entries, Index, NodeId, Position, ReadLog, Snapshot, Write};
use raft_core_sim::parts::rng::Rng;
use raft_core_sim::{Failure, Result, Storage, try_check};
use raft_storage::{Log, Options};

use crate::common::{SimDisk, options};

/// A log on a disk that loses power at every restart.
struct Node {
    log: Log<SimDisk>,
    disk: SimDisk,
    options: Options,
    rng: Rng,
    /// The crate stores no state machine, so this one is durable by definition.
    state: Snapshot,
}

impl Node {
    fn create(disk: SimDisk, id: NodeId, members: &ClusterConfig) -> Result<Self> {
        // With such small segments, compactions remove and recycle some.
        let options = Options { node_id: id, ..options(8) };
        let (log, _) = Log::open(disk.clone(), &options)?;
        let state = Snapshot { at: Position::ORIGIN, cluster: Arc::new(members.clone()) };
        Ok(Self { log, disk, options, rng: Rng::new(id.get(), "power"), state })
    }
}

impl Storage for Node {
    fn reopen(self) -> Result<(Self, Boot)> {
        let Self { log, disk, options, mut rng, state } = self;
        drop(log);
        disk.lose_power(&mut rng);
        disk.restart();

        let (log, recovered) = Log::open(disk.clone(), &options)?;
        if let Some(damage) = recovered.damage {
            return Err(format!("the log is corrupt: {damage:?}").into());
        }

        let mut boot = recovered.boot(ClusterConfig::clone(&state.cluster), state.at);
        if boot.hard_state.term < state.at.term {
            boot.hard_state.term = state.at.term;
            boot.hard_state.vote = None;
        }
        Ok((Self { log, disk, options, rng, state }, boot))
    }

    fn write(&mut self, writes: &[Write]) -> Result<()> {
        Ok(self.log.append(writes)?)
    }

    fn read(&mut self, read: ReadLog) -> Result<Entries> {
        Ok(self.log.read(read.first, read.last, read.max_bytes)?)
    }

    fn save(&mut self, state: &Snapshot) -> Result<()> {
        self.state = state.clone();
        Ok(())
    }

    fn compact(&mut self, upto: Index) -> Result<()> {
        Ok(self.log.compact(upto)?)
    }
}

#[test]
fn the_log_keeps_the_contract_of_the_core() -> Result<(), Failure> {
    let tally = try_check(0..10, |id, members| Node::create(SimDisk::new(id.get()), id, members))?;
    assert!(tally.count("restart with a log that has discarded entries") > 0);
    assert!(tally.count("restart with entries that the log may discard") > 0);
    Ok(())
}

#[test]
fn a_disk_that_loses_power_reveals_missing_syncs() {
    let result = try_check(0..10, |id, members| {
        let node = Node::create(SimDisk::new(id.get()), id, members)?;
        node.disk.omit_syncs(true, false);
        Ok(node)
    });

    let failure = result.expect_err("unsynced writes are lost");
    assert!(failure.steps.last().is_some_and(|step| step.ends_with("reopen")), "{failure}");
}
