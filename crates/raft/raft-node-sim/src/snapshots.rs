//! How nodes save their states, and send them to each other.

use std::time::Duration;

use raft_core::{Message, NodeId, Position, SendSnapshot, Snapshot, Time};
use raft_node::replica::Event;

use crate::cluster::{Cluster, SimEvent, index_of};
use crate::ledger::ADVICE;
use crate::node::{Node, SavedState, SimApplication};
use crate::parts::violation::{Checked, Violation, check};

/// A saved state on its way to another node.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    from: NodeId,
    /// The incarnation of the sender, which is notified of the outcome.
    incarnation: u64,
    message: Message,
    saved: SavedState,
}

impl Cluster<'_> {
    /// Saves the state of a node, and checks that it can be restored.
    pub(crate) fn save(&mut self, node_index: usize) -> Checked {
        let node = &mut self.nodes[node_index];
        let Some(process) = &mut node.process else { return Ok(()) };
        let program = &self.programs[node.program];
        let digest = process.state.digest()?;
        let bytes = process.state.save()?;
        let index = process.applied.at.index;

        let restored = program.restore(&bytes)?;
        check(restored.digest()? == digest, "`restore` returns the state that was saved", || {
            format!("that of node {} after {index} entries differs. {ADVICE}", node_index + 1)
        })?;

        let viewed = program.restore(&process.state.save_view()?).and_then(|it| it.digest());
        check(viewed.ok() == Some(digest), "`snapshot_view` writes what `save` writes", || {
            // The order of a small hash map may have passed the first check by chance.
            format!("they differ on node {} after {index} entries. {ADVICE}", node_index + 1)
        })?;

        // Some nodes continue with the restored state, which exposes anything that `save` omits.
        if self.rng.coin() {
            process.state = restored;
        }

        let records = process.records.clone();
        node.saved =
            Some(SavedState { snapshot: process.applied.clone(), records, bytes: bytes.into() });
        self.reached.reach("states saved");
        Ok(())
    }

    /// Sends the saved state of a node to another one.
    pub(crate) fn send_snapshot(&mut self, node_index: usize, request: &SendSnapshot) -> Checked {
        let saved_up_to =
            self.nodes[node_index].saved.as_ref().map(|saved| saved.snapshot.at.index);
        if saved_up_to.is_none_or(|index| index < request.at_least) {
            self.save(node_index)?;
        }
        let Node { saved: Some(saved), process: Some(process), id, .. } = &self.nodes[node_index]
        else {
            return Ok(());
        };

        let message = request.message(saved.snapshot.clone());
        let transfer =
            Transfer { from: *id, incarnation: process.incarnation, message, saved: saved.clone() };
        let latency = self.rng.around(Duration::from_millis(50));
        let sent = self.now;
        self.schedule_after(latency, SimEvent::Snapshot { transfer, sent });
        Ok(())
    }

    /// Delivers a snapshot, unless the link is down or another snapshot waits to be installed.
    pub(crate) fn snapshot_arrives(&mut self, transfer: Transfer, sent: Time) -> Checked {
        let to = index_of(transfer.message.to);
        let link = (index_of(transfer.from), to);
        let delivers = self.is_connected(link) && self.network.delivers(link, sent);

        match &mut self.nodes[to].process {
            Some(process) if delivers && process.arrived.is_none() => {
                let message = transfer.message.clone();
                process.arrived = Some(transfer);
                self.turn(to, vec![Event::SnapshotArrived(message)])
            }
            _ => {
                self.end_transfer(&transfer, None);
                Ok(())
            }
        }
    }

    /// Tells the sender of a snapshot whether it has arrived.
    pub(crate) fn end_transfer(&mut self, transfer: &Transfer, arrived: Option<Position>) {
        let node_index = index_of(transfer.from);
        let incarnation = transfer.incarnation;
        let event = Event::SnapshotSent { to: transfer.message.to, arrived };
        self.schedule_after(
            Duration::from_millis(1),
            SimEvent::Notify { at: node_index, incarnation, event },
        );
    }

    /// Replaces the state of a node with the snapshot that has arrived.
    pub(crate) fn install(
        &mut self,
        node_index: usize,
        snapshot: &Snapshot,
    ) -> Result<Event<SimApplication>, Violation> {
        let node = &mut self.nodes[node_index];
        let Some(process) = &mut node.process else { return Ok(Event::SnapshotInstalled(None)) };
        let arrived = process.arrived.take_if(|transfer| transfer.saved.snapshot == *snapshot);
        let Some(transfer) = arrived else { return Ok(Event::SnapshotInstalled(None)) };

        process.state = self.programs[node.program].restore(&transfer.saved.bytes)?;
        process.applied = snapshot.clone();
        process.records.clone_from(&transfer.saved.records);
        let previous = node.saved.replace(transfer.saved.clone());
        if previous.is_none() && node.initial_members.voters.is_empty() {
            self.reached.reach("new members started from a snapshot");
        }

        self.ledger.check_state((node_index, node.program), snapshot.at.index, &*process.state)?;
        self.end_transfer(&transfer, Some(snapshot.at));
        self.reached.reach("snapshots installed");
        self.note(|| format!("node {} installs a snapshot up to {}", node_index + 1, snapshot.at));
        Ok(Event::SnapshotInstalled(Some(snapshot.at.index)))
    }
}
