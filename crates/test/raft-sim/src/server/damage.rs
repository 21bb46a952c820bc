//! Simulates flipped bits in the state or the log of one node at a time, and how that node is
//! repaired.
//!
//! A node counts as damaged until its state is replaced, or a scrub finds nothing wrong with it; or
//! until it has checked its log at a start, and has regained what it lost. Meanwhile its reads may
//! fail, but nobody may get wrong data, and no operator helps.

use std::fmt::Display;
use std::time::Duration;

use kv_node::replica::Event;
use kv_node::snapshots::Received;
use kv_store::{DRAFT_FILE, MANIFEST_FILE, StoreError, is_state_file};

use super::faults::FaultEnd;
use super::node::{End, Node, NodeFailure, adopt_members};
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::violation::{Checked, Violation, check};

/// How long a process takes to start again by itself.
const RESTART_TIME: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogDamage {
    /// The node has not started since the bit flipped.
    Unseen,
    /// A start has repaired the damage, or has found it in a part that is not in use.
    Checked,
}

impl Node {
    fn has_damage(&self) -> bool {
        self.is_damaged || self.log_damage.is_some()
    }
}

impl World {
    /// Flips a bit in a file of this node, if another node has an intact copy.
    pub(super) fn flip_bit(&mut self, node_index: usize, lasts: Duration) {
        let members = self.ledger.members(&self.plan);
        let records = self.ledger.member_records();
        // With three voters, two remain even if a removal is in flight.
        let has_others =
            members.voters.iter().filter(|id| !records.is_removed(id.get())).count() > 2;
        if !has_others || !self.nodes[node_index].is_used || self.damaged().is_some() {
            return;
        }

        let disk = self.nodes[node_index].disk.clone();
        let mut files = disk.files("");
        // A draft is verified before it is used, and is no part of the state until then.
        let has_draft = files.iter().any(|(name, _)| name == DRAFT_FILE);
        // A node that has lost entries does not vote, so the members must stay as they are.
        let is_in_log = self.plan.spares == 0 && self.rng.chance(300);

        let is_in_state =
            |name: &str| name == MANIFEST_FILE || is_state_file(name) && name.contains(".seg");
        files.retain(|(name, file)| {
            let is_wanted = if is_in_log { name.contains(".raft") } else { is_in_state(name) };
            is_wanted && disk.look(*file, <[u8]>::len) > 0
        });
        if files.is_empty() || has_draft {
            return;
        }

        let (name, file) = &files[self.rng.place(files.len())];
        let bit = self.rng.place(8 * disk.look(*file, <[u8]>::len));
        disk.tamper(*file, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));

        self.note(|| format!("bit {bit} of {name} flips at node {}", node_index + 1));
        self.tally.reach("bits flipped");
        self.nodes[node_index].is_damaged = !is_in_log;
        self.nodes[node_index].log_damage = is_in_log.then_some(LogDamage::Unseen);
        self.nodes[node_index].was_damaged = true;
        self.schedule_after(lasts, ScheduledEvent::FaultEnd(FaultEnd::Scrub(node_index)));
    }

    /// The member whose state or log may be damaged.
    pub(super) fn damaged(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.is_used && node.has_damage())
    }

    /// Runs a scrub on a damaged node, and repeats it every second until the damage is gone.
    pub(super) fn scrub(&mut self, node_index: usize) -> Checked {
        // A node that is out of use is scrubbed too, because it may still be added.
        if !self.nodes[node_index].has_damage() {
            return Ok(());
        }
        self.schedule_after(
            Duration::from_secs(1),
            ScheduledEvent::FaultEnd(FaultEnd::Scrub(node_index)),
        );

        let Some(process) = self.nodes[node_index].serving() else { return Ok(()) };
        match self.nodes[node_index].log_damage {
            // A log has no scrub. Nothing reads this part of it before the next start.
            Some(LogDamage::Unseen) if !process.is_stopping => return self.restart(node_index),
            Some(LogDamage::Checked) if !process.replica.raft().status().recovering => {
                self.nodes[node_index].log_damage = None;
                return Ok(());
            }
            Some(_) => return Ok(()),
            None => {}
        }

        match process.applier.store().scrub() {
            Ok(false) => {
                self.tally.reach("damage that no client could read");
                self.nodes[node_index].is_damaged = false;
                // A write may have covered the bit. A read from the device makes that durable.
                let disk = &self.nodes[node_index].disk;
                for (_, file) in disk.files(MANIFEST_FILE) {
                    disk.tamper(file, |_| ());
                }
            }
            // The writer has a segment to replace.
            Ok(true) => self.wake_writer(node_index),
            Err(error) => self.store_failed(node_index, &error)?,
        }
        Ok(())
    }

    /// Restarts a node that has found the damage in its state.
    pub(super) fn store_failed(&mut self, node_index: usize, error: &StoreError) -> Checked {
        if !error.is_damage() || !self.nodes[node_index].is_damaged {
            let rule = "a sound state file goes on";
            return Err(Violation { rule, detail: error.to_string() });
        }

        self.note(|| format!("node {} restarts: {error}", node_index + 1));
        self.tally.reach("damage found while serving");
        self.restart(node_index)
    }

    /// Restarts a node that has read the damage in its log. Nothing else may stop a log.
    pub(super) fn log_failed(&mut self, node_index: usize, error: &dyn Display) -> Checked {
        let is_damaged = self.nodes[node_index].log_damage == Some(LogDamage::Unseen);
        check(is_damaged, "a sound log goes on", || error.to_string())?;
        self.restart(node_index)
    }

    fn restart(&mut self, node_index: usize) -> Checked {
        self.end(node_index, End::Kill)?;
        self.schedule_start(node_index, RESTART_TIME);
        Ok(())
    }

    /// Replaces the damaged state of a node, which then stops, and starts as usual.
    pub(super) fn install_copy(
        &mut self,
        node_index: usize,
        received: Received,
    ) -> Result<(), NodeFailure> {
        let disk = self.nodes[node_index].disk.clone();
        let position = received.position();
        if let Some(members) = received.put_in_place()? {
            adopt_members(&disk, &self.plan, &members)?;
        }

        self.nodes[node_index].is_damaged = false;
        self.tally.reach("states fetched from a member");

        let Some(process) = self.process(node_index) else { return Ok(()) };
        process.is_stopping = true;
        if process.replica.raft().last() > position {
            self.tally.reach("entries kept behind a fetched state");
        }
        Ok(())
    }

    /// Shuts a node down once it has fetched its new state, and schedules its restart.
    pub(super) fn stop_if_repaired(&mut self, node_index: usize, events: &mut Vec<Event>) {
        if self
            .process(node_index)
            .is_some_and(|process| process.is_repairing && process.is_stopping)
        {
            events.push(Event::Stop);
            self.schedule_start(node_index, Duration::from_secs(2));
        }
    }
}
