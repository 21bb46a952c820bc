//! Log compaction, and the transfer and installation of snapshots.
//!
//! A snapshot is a copy of a [`Machine`]. It travels separately from messages, and may be slow or
//! get lost. The sender may be told of a failure although the snapshot has arrived. The receiver
//! may lose power right after the installation, before its log reflects the snapshot.

use std::time::Duration;

use raft_core::{Index, Input, Position, SendSnapshot, Snapshot};

use crate::coverage::Mark;
use crate::driver_mutations::DriverMutation;
use crate::faults::Fault;
use crate::machine::Machine;
use crate::nemesis::Stop;
use crate::node::index_of;
use crate::queue::Event;
use crate::rng::Rng;
use crate::scenario::{Scenario, SnapshotTraits};
use crate::storage::End;
use crate::violation::{Checked, check};
use crate::world::World;

/// Senders that are not told that a snapshot arrived, though it did, in a thousand.
const UNTOLD_PER_MILLE: u64 = 100;

/// How many installations in a thousand fail or crash, if those faults are enabled.
const CUT_SHORT_PER_MILLE: u64 = 150;

/// How often a transfer may be postponed so that it arrives during a write of the receiver.
const MAX_POSTPONEMENTS: u8 = 8;

#[derive(Debug)]
pub(crate) struct SnapshotSender {
    rng: Rng,
    traits: SnapshotTraits,
}

#[derive(Clone, Debug)]
pub(crate) struct SnapshotTransfer {
    request: SendSnapshot,
    content: Machine,
    /// How often the transfer may still be postponed.
    postponements: u8,
    /// The incarnation of the sender.
    start: u64,
}

/// What a sender is told of a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Receipt {
    request: SendSnapshot,
    arrived: Option<Position>,
    start: u64,
}

impl SnapshotSender {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        Self { rng: Rng::new(scenario.seed, "snapshots"), traits: scenario.snapshots }
    }

    /// Stops losing snapshots.
    pub(crate) fn calm_down(&mut self) {
        self.traits.lost_per_mille = 0;
    }

    fn transfer_time(&mut self) -> Duration {
        self.rng.between(Duration::ZERO, self.traits.longest)
    }

    /// Draws the duration of an installation: like a sync, or like a transfer for a large state.
    fn install_time(&mut self, sync: Duration) -> Duration {
        let is_large = self.rng.coin();
        self.rng.between(Duration::ZERO, if is_large { self.traits.longest } else { sync })
    }
}

/// Compaction.
impl World {
    /// Sometimes schedules a compaction, after a node has saved its state.
    pub(crate) fn schedule_compaction(&mut self, node_index: usize) {
        if self.scenario.snapshots.keep.is_some() && self.snapshot_sender.rng.coin() {
            let soon = self.now
                + self.snapshot_sender.rng.between(Duration::ZERO, self.scenario.disk.sync_max);
            self.queue.push(soon, Event::Compact(node_index));
        }
    }

    /// Tells the core how much of the log the saved state covers.
    pub(crate) fn suggest_compaction(&mut self, node_index: usize) -> Checked {
        let Some(keep) = self.scenario.snapshots.keep else { return Ok(()) };
        let node = &self.nodes[node_index];
        let state =
            if self.scenario.has(DriverMutation::CutUnsaved) { &node.machine } else { &node.saved };
        let upto = state.applied.index;
        self.input(node_index, Input::Compact { upto, keep })
    }

    /// Compacts the log as the core requests.
    pub(crate) fn compact(&mut self, node_index: usize, upto: Index) -> Checked {
        let node = &mut self.nodes[node_index];
        let is_saved =
            upto <= node.saved.applied.index || self.scenario.has(DriverMutation::CutUnsaved);
        check(is_saved, "a log is cut where the state holds what is cut off", || {
            format!("{} cuts {upto}, and saved {}", node.id, node.saved.applied)
        })?;

        self.coverage.reach(Mark::Compacted);
        node.storage.compact(upto);
        Ok(())
    }
}

/// Sending.
impl World {
    pub(crate) fn send_snapshot(&mut self, node_index: usize, request: SendSnapshot) -> Checked {
        let node = &self.nodes[node_index];
        let is_saved =
            node.saved.applied.index >= request.at_least && self.snapshot_sender.rng.coin();
        // A node that joined later knows no members before it has applied the first change.
        let has_members = !node.saved.cluster.voters.is_empty();
        let content = if is_saved && has_members { &node.saved } else { &node.machine }.clone();
        let reaches = content.applied.index >= request.at_least;
        check(reaches, "a snapshot reaches where the log begins", || {
            format!("{} is to send {request:?}, and applied {}", node.id, content.applied)
        })?;

        self.coverage.reach(Mark::SnapshotSent);
        let postponements = if self.snapshot_sender.rng.coin() { MAX_POSTPONEMENTS } else { 0 };
        let transfer = SnapshotTransfer { request, content, postponements, start: node.start };
        let arrives_at = self.now + self.snapshot_sender.transfer_time();
        if self.snapshot_sender.rng.chance(self.snapshot_sender.traits.lost_per_mille) {
            self.coverage.reach(Mark::SnapshotLost);
            self.send_receipt(arrives_at, &transfer, None);
        } else {
            let sent = self.now;
            self.queue
                .push(arrives_at, Event::SnapshotTransfer { transfer: Box::new(transfer), sent });
        }
        Ok(())
    }

    fn send_receipt(
        &mut self,
        at: raft_core::Time,
        transfer: &SnapshotTransfer,
        arrived: Option<Position>,
    ) {
        let SnapshotTransfer { request, start, .. } = *transfer;
        self.queue.push(at, Event::Receipt(Receipt { request, arrived, start }));
    }

    pub(crate) fn take_receipt(&mut self, receipt: &Receipt) -> Checked {
        let SendSnapshot { from, to, .. } = receipt.request;
        if self.nodes[index_of(from)].start != receipt.start {
            return Ok(());
        }
        self.input(index_of(from), Input::SnapshotSent { to, arrived: receipt.arrived })
    }

    /// A snapshot arrives; half of them do so in the middle of a write, if there is one soon.
    pub(crate) fn deliver(
        &mut self,
        mut transfer: Box<SnapshotTransfer>,
        sent: raft_core::Time,
    ) -> Checked {
        let to = index_of(transfer.request.to);
        if transfer.postponements > 0 && !self.nodes[to].storage.is_writing() {
            transfer.postponements -= 1;
            let soon =
                self.snapshot_sender.rng.between(Duration::ZERO, self.scenario.disk.sync_max);
            self.queue.push(self.now + soon, Event::SnapshotTransfer { transfer, sent });
            return Ok(());
        }
        self.hand_in(&transfer, sent)
    }

    fn hand_in(&mut self, transfer: &SnapshotTransfer, sent: raft_core::Time) -> Checked {
        let SnapshotTransfer { request, content, .. } = transfer;
        let from = index_of(request.from);
        let to = index_of(request.to);
        let is_there = self.network.delivers((from, to), sent) && self.nodes[to].raft.is_some();

        let is_told = !self.snapshot_sender.rng.chance(UNTOLD_PER_MILLE);
        let told_at = self.now
            + self.snapshot_sender.rng.between(Duration::ZERO, self.scenario.network.delay_max);
        let arrived = (is_there && is_told).then_some(content.applied);
        self.send_receipt(told_at, transfer, arrived);
        if !is_there {
            self.coverage.reach(Mark::SnapshotLost);
            return Ok(());
        }

        let mut snapshot = content.snapshot();
        if self.scenario.has(DriverMutation::SnapshotWithoutMembers) {
            snapshot.cluster = std::sync::Arc::new(crate::node::bootstrap_members(&self.scenario));
        }

        // A running node has decided on each earlier snapshot. A paused node may still want any.
        let node = &mut self.nodes[to];
        if !node.is_paused {
            node.received.clear();
        }
        node.received.push(content.clone());
        self.input(to, Input::Message(request.message(snapshot)))
    }
}

/// Installing.
impl World {
    /// Begins to install a received snapshot, as the core requests.
    pub(crate) fn begin_install(&mut self, node_index: usize, snapshot: &Snapshot) -> Checked {
        let node = &mut self.nodes[node_index];
        let content = node.received.iter().rfind(|content| content.applied == snapshot.at);
        check(content.is_some(), "what is installed has arrived", || {
            format!("{} has no {snapshot:?}", node.id)
        })?;

        node.installing = content.cloned();
        let takes = self.snapshot_sender.install_time(self.scenario.disk.sync_max);
        self.queue.push(self.now + takes, Event::Installed { node: node_index, start: node.start });
        Ok(())
    }

    /// Completes an installation, unless a disk error or a crash interrupts it.
    pub(crate) fn end_install(&mut self, node_index: usize, start: u64) -> Checked {
        let node = &mut self.nodes[node_index];
        if node.start != start || node.raft.is_none() {
            return Ok(());
        }
        if node.is_paused {
            let later = self.now + self.scenario.timing.election_min;
            self.queue.push(later, Event::Installed { node: node_index, start });
            return Ok(());
        }

        let Some(content) = node.installing.take() else { return Ok(()) };
        node.received.clear();

        let is_cut_short =
            self.recovery.is_none() && self.snapshot_sender.rng.chance(CUT_SHORT_PER_MILLE);
        let faults = self.scenario.faults;
        if is_cut_short && faults.has(Fault::BadDisks) {
            self.coverage.reach(Mark::InstallFailed);
            return self.input(node_index, Input::SnapshotInstalled(false));
        }

        node.saved = content.clone();
        if is_cut_short && faults.has(Fault::Crashes) {
            self.coverage.reach(Mark::CrashedAfterInstall);
            let lasts = self.scenario.timing.election_min;
            return self.stop(node_index, Stop { end: End::PowerLoss, lasts });
        }

        self.coverage.reach(Mark::SnapshotInstalled);
        let upto = content.applied;
        node.machine = content;
        self.oracle.check_state(&self.nodes[node_index], &self.nodes[node_index].machine)?;

        for client in self.clients.overtaken(self.nodes[node_index].id, upto.index) {
            self.release(Some(client));
        }
        self.input(node_index, Input::SnapshotInstalled(true))
    }
}
