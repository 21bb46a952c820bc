//! Snapshot transfers. The threads and the connection are simulated, and the code that encodes,
//! restores and verifies a snapshot is real.

use std::time::{Duration, Instant};

use kv_node::replica::Event;
use kv_node::snapshots::Received;
use kv_store::snapshot::{Restore, SnapshotError};
use raft_core::{Message, NodeId, Position, SendSnapshot, Snapshot, Term, Time};
use raft_driver::SnapshotBackoff;

use super::driver_mutations::DriverMutation;
use super::node::{End, NodeFailure, adopt_members, bootstrap_members, open_store};
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::disk::SimDisk;
use crate::node::index_of;
use crate::violation::{Checked, Violation};

/// A snapshot on its way from one node to another.
#[derive(Debug)]
pub(super) struct Transfer {
    from: usize,
    to: usize,
    /// The incarnations of the sender and the receiver. The transfer fails if either exits.
    starts: (u64, u64),
    message: Message,
    offered: Snapshot,
    content: kv_store::snapshot::Snapshot,
    has_begun: bool,
}

/// The receiving side of a node, which accepts one snapshot at a time.
#[derive(Debug, Default)]
pub(super) struct SnapshotReceiver {
    stage: TransferStage,
    backoff: SnapshotBackoff,
}

#[derive(Debug, Default)]
enum TransferStage {
    #[default]
    Idle,
    Receiving {
        transfer: u64,
        term: Term,
        restore: Box<Restore>,
    },
    /// The snapshot is complete, and waits to be installed.
    Arrived {
        transfer: u64,
        received: Received,
    },
}

/// Why a receiver rejects a piece of a snapshot.
#[derive(Debug)]
enum PieceError {
    /// Another snapshot has priority, or the receiver backs off after running out of disk space.
    Unwanted,
    Failed(SnapshotError),
}

/// The outcome of a transfer, for its sender.
#[derive(Debug)]
pub(super) struct Receipt {
    sender: usize,
    /// The incarnation of the sender.
    start: u64,
    to: NodeId,
    /// The position of the snapshot, if the transfer has succeeded.
    arrived: Option<Position>,
}

impl World {
    /// Starts a transfer. Returns the event for the sender's loop if that fails immediately.
    pub(super) fn send_snapshot(
        &mut self,
        node_index: usize,
        request: &SendSnapshot,
    ) -> Option<Event> {
        let process = self.nodes[node_index].process.as_ref()?;
        let to = index_of(request.to);
        let offered = process.applier.snapshot(request);
        let (Ok((offered, content)), Some(receiver)) = (offered, &self.nodes[to].process) else {
            return Some(Event::SnapshotSent { to: request.to, arrived: None });
        };

        let message = request.message(offered.clone());
        let starts = (process.start, receiver.start);
        self.last_transfer += 1;
        let from = node_index;
        let transfer = Transfer { from, to, starts, message, offered, content, has_begun: false };
        self.note(|| {
            format!(
                "node {} sends node {} a snapshot of {}",
                node_index + 1,
                to + 1,
                transfer.offered.at
            )
        });

        self.transfers.insert(self.last_transfer, transfer);
        self.tally.reach("snapshots sent");
        self.schedule_piece(self.last_transfer);
        None
    }

    fn schedule_piece(&mut self, transfer: u64) {
        let gap = self.rng.around(Duration::from_millis(20));
        self.schedule_after(gap, ScheduledEvent::Piece(transfer));
    }

    /// Cancels the incomplete transfers of a node that has lost its leadership.
    pub(super) fn cancel_snapshots(&mut self, node_index: usize) {
        let processes = || self.nodes.iter().filter_map(|node| node.process.as_ref());
        let is_complete =
            |number| processes().any(|process| process.snapshot_receiver.arrived() == Some(number));
        let from_here = self.transfers.iter().filter(|(_, transfer)| transfer.from == node_index);
        let partial = from_here.map(|(number, _)| *number).filter(|number| !is_complete(*number));
        self.abandon(partial.collect());
    }

    /// The next piece of a snapshot arrives, or the connection turns out to be broken.
    pub(super) fn deliver_piece(&mut self, number: u64) -> Checked {
        let Some(mut transfer) = self.transfers.remove(&number) else { return Ok(()) };
        if !self.is_connected(&transfer) {
            self.end_transfer(number, &transfer, None);
            return Ok(());
        }

        let piece = match transfer.content.next_piece() {
            Ok(piece) => piece,
            // The sender notices the damage through its store, unless that was replaced meanwhile.
            Err(error) if error.is_damage() && self.nodes[transfer.from].was_damaged => {
                self.tally.reach("damage found while sending a snapshot");
                self.end_transfer(number, &transfer, None);
                return Ok(());
            }
            Err(error) => {
                let rule = "a snapshot can be read while it is sent";
                return Err(Violation { rule, detail: error.to_string() });
            }
        };

        match self.receive_piece(number, &mut transfer, piece.as_deref()) {
            Ok(()) if piece.is_none() => self.complete_transfer(number, transfer),
            Ok(()) => {
                self.transfers.insert(number, transfer);
                self.schedule_piece(number);
                Ok(())
            }
            Err(PieceError::Unwanted) => {
                self.end_transfer(number, &transfer, None);
                Ok(())
            }
            Err(PieceError::Failed(error)) => self.reject_snapshot(number, &transfer, &error),
        }
    }

    /// Passes a piece to the receiver. `None` marks the end. The first call begins the restore.
    fn receive_piece(
        &mut self,
        number: u64,
        transfer: &mut Transfer,
        piece: Option<&[u8]>,
    ) -> Result<(), PieceError> {
        let now = self.instant();
        let receiver = &mut self.nodes[transfer.to];
        let Some(process) = &mut receiver.process else { return Err(PieceError::Unwanted) };
        if !transfer.has_begun {
            transfer.has_begun = true;
            process.snapshot_receiver.begin(number, transfer.message.term, now, || {
                Restore::begin_on(receiver.disk.clone())
            })?;
        }

        let restore = process.snapshot_receiver.restore(number).ok_or(PieceError::Unwanted)?;
        piece.map_or(Ok(()), |piece| restore.take(piece)).map_err(PieceError::Failed)
    }

    /// Returns the simulated time as an `Instant`.
    fn instant(&self) -> Instant {
        self.base + self.now.since(Time::ZERO)
    }

    fn complete_transfer(&mut self, number: u64, transfer: Transfer) -> Checked {
        let bootstrap_members = bootstrap_members(&self.plan, self.nodes[transfer.to].id);
        let Some(process) = self.nodes[transfer.to].process.as_mut() else { return Ok(()) };
        let TransferStage::Receiving { restore, .. } =
            std::mem::take(&mut process.snapshot_receiver.stage)
        else {
            return Ok(());
        };

        let restored = match restore.finish() {
            Ok(restored) => restored,
            Err(error) => return self.reject_snapshot(number, &transfer, &error),
        };
        let received = Received::verify(restored, &transfer.offered, &bootstrap_members)
            .map_err(|detail| Violation { rule: "what arrives is what was offered", detail })?;

        process.snapshot_receiver.backoff.clear();
        process.snapshot_receiver.stage = TransferStage::Arrived { transfer: number, received };
        let node_index = transfer.to;
        let message = transfer.message.clone();
        self.transfers.insert(number, transfer);
        self.turn(node_index, vec![Event::SnapshotArrived(message)])
    }

    /// Handles an error of the receiver. Only a lack of disk space is legitimate.
    fn reject_snapshot(
        &mut self,
        number: u64,
        transfer: &Transfer,
        error: &SnapshotError,
    ) -> Checked {
        let node_index = transfer.to;
        let now = self.instant();
        self.note(|| format!("node {} refuses a snapshot: {error}", node_index + 1));
        if let Some(process) = &mut self.nodes[node_index].process {
            process.snapshot_receiver.stage = TransferStage::Idle;
        }
        remove_draft(&self.nodes[node_index].disk);

        let SnapshotError::NoSpace { .. } = error else {
            let rule = "only room keeps a snapshot out";
            return Err(Violation { rule, detail: error.to_string() });
        };
        self.tally.reach("snapshots without room");
        if let Some(process) = &mut self.nodes[node_index].process {
            process.snapshot_receiver.backoff.failed(now, "it is full".to_owned());
        }
        self.end_transfer(number, transfer, None);
        self.turn(node_index, vec![Event::SnapshotHasNoRoom])
    }

    /// Replaces the state of a node with the snapshot that has arrived.
    pub(super) fn install(
        &mut self,
        node_index: usize,
        snapshot: &Snapshot,
    ) -> Result<Event, NodeFailure> {
        let plan = &self.plan;
        let disk = self.nodes[node_index].disk.clone();
        let Some(process) = self.nodes[node_index].process.as_mut() else {
            return Ok(Event::SnapshotInstalled(None));
        };
        let (number, received) = match std::mem::take(&mut process.snapshot_receiver.stage) {
            TransferStage::Arrived { transfer, received } if received.position() == snapshot.at => {
                (transfer, received)
            }
            other => {
                process.snapshot_receiver.stage = other;
                return Ok(Event::SnapshotInstalled(None));
            }
        };

        if process.is_repairing {
            self.install_copy(node_index, received)?;
        } else if !plan.has(DriverMutation::InstallForgotten) {
            let is_unsynced = plan.has(DriverMutation::InstallUnsynced);
            if is_unsynced {
                disk.omit_syncs(false, true);
            }
            process.applier.install(received, |members| {
                if let Some(members) = members {
                    adopt_members(&disk, plan, members)?;
                }
                let (store, steps) = open_store(&disk, plan, 0)?;
                process.steps = steps;
                Ok::<_, NodeFailure>(store)
            })?;
            if is_unsynced {
                disk.omit_syncs(false, false);
            }
            process.reports.replaced(process.applier.stored());
            process.installed_at = self.steps;
        }

        self.tally.reach("snapshots installed");
        if let Some(transfer) = self.transfers.remove(&number) {
            self.end_transfer(number, &transfer, Some(snapshot.at));
        }
        Ok(Event::SnapshotInstalled(Some(snapshot.at.index)))
    }

    /// Discards a complete snapshot that will not be installed.
    pub(super) fn discard_snapshot(&mut self, node_index: usize) {
        let process = self.nodes[node_index].process.as_ref();
        let Some(number) = process.and_then(|process| process.snapshot_receiver.arrived()) else {
            return;
        };
        self.clear_snapshot_receiver(number);
        self.abandon(vec![number]);
    }

    /// Fails the transfers from and to a node whose process has exited.
    pub(super) fn break_transfers(&mut self, node_index: usize) {
        let broken =
            self.transfers.iter().filter(|(_, it)| it.from == node_index || it.to == node_index);
        self.abandon(broken.map(|(number, _)| *number).collect());
    }

    /// Fails these transfers.
    fn abandon(&mut self, numbers: Vec<u64>) {
        for number in numbers {
            if let Some(transfer) = self.transfers.remove(&number) {
                self.end_transfer(number, &transfer, None);
            }
        }
    }

    /// Frees the receiver, and queues a receipt for the sender.
    fn end_transfer(&mut self, number: u64, transfer: &Transfer, arrived: Option<Position>) {
        self.clear_snapshot_receiver(number);
        let Transfer { from: sender, starts: (start, _), ref message, .. } = *transfer;
        self.receipts.push(Receipt { sender, start, to: message.to, arrived });
    }

    /// Tells senders what became of their snapshots.
    pub(super) fn deliver_receipts(&mut self) -> Checked {
        while let Some(Receipt { sender, start, to, arrived }) = self.receipts.pop() {
            if self.nodes[sender].runs(start) {
                self.turn(sender, vec![Event::SnapshotSent { to, arrived }])?;
            }
        }
        Ok(())
    }

    /// Discards whatever a receiver holds of this transfer.
    fn clear_snapshot_receiver(&mut self, number: u64) {
        for node in &mut self.nodes {
            let Some(process) = &mut node.process else { continue };
            let is_meant = match process.snapshot_receiver.stage {
                TransferStage::Receiving { transfer, .. }
                | TransferStage::Arrived { transfer, .. } => transfer == number,
                TransferStage::Idle => false,
            };
            if is_meant {
                process.snapshot_receiver.stage = TransferStage::Idle;
                remove_draft(&node.disk);
            }
        }
    }

    fn is_connected(&self, transfer: &Transfer) -> bool {
        let Transfer { from, to, starts, .. } = *transfer;
        let runs = |node_index: usize, start| self.nodes[node_index].runs(start);
        let carries = |link| self.network.delivers(link, self.now);
        runs(from, starts.0) && runs(to, starts.1) && carries((from, to)) && carries((to, from))
    }

    /// Kills a node that cannot continue with its state, and schedules its restart.
    pub(super) fn give_up(&mut self, node_index: usize, failure: NodeFailure) -> Checked {
        let why = match failure {
            NodeFailure::System(why) => why,
            NodeFailure::Damaged(error) => return self.store_failed(node_index, &error),
            NodeFailure::Broken(violation) => return Err(violation),
        };

        self.note(|| format!("node {} gives up: {why}", node_index + 1));
        self.end(node_index, End::Kill)?;
        self.schedule_start(node_index, Duration::from_secs(1));
        Ok(())
    }
}

impl SnapshotReceiver {
    /// Returns the number of the transfer that is complete, and waits to be installed.
    fn arrived(&self) -> Option<u64> {
        match self.stage {
            TransferStage::Arrived { transfer, .. } => Some(transfer),
            TransferStage::Receiving { .. } | TransferStage::Idle => None,
        }
    }

    /// Begins to receive a snapshot, unless it is [unwanted](PieceError::Unwanted).
    fn begin(
        &mut self,
        transfer: u64,
        term: Term,
        now: Instant,
        begin: impl FnOnce() -> Result<Restore, SnapshotError>,
    ) -> Result<(), PieceError> {
        let is_taken = match &self.stage {
            TransferStage::Arrived { .. } => true,
            TransferStage::Receiving { term: other, .. } => *other > term,
            TransferStage::Idle => false,
        };
        if is_taken || self.backoff.refusal(now).is_some() {
            return Err(PieceError::Unwanted);
        }

        self.stage = TransferStage::Idle;
        let restore = Box::new(begin().map_err(PieceError::Failed)?);
        self.stage = TransferStage::Receiving { transfer, term, restore };
        Ok(())
    }

    /// Returns the restore in progress, if it belongs to this transfer.
    fn restore(&mut self, number: u64) -> Option<&mut Restore> {
        match &mut self.stage {
            TransferStage::Receiving { transfer, restore, .. } if *transfer == number => {
                Some(restore)
            }
            _ => None,
        }
    }
}

/// Removes what is left of a draft, if anything is.
fn remove_draft(disk: &SimDisk) {
    let _ = kv_store::snapshot::remove_partial(disk.clone());
}
