//! [`ServerFault`]: the faults of servers, how they are injected, and how they heal.

use std::time::Duration;

use kv_node::replica::Event;

use super::node::{End, Pause};
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::network::Links;
use crate::rng::Rng;
use crate::violation::Checked;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerFault {
    /// Links are cut: those of one node, in one direction or both, or between two halves.
    Cuts,
    /// The power of a node fails.
    Crashes,
    /// A process is killed; what it wrote stays.
    Kills,
    /// A server shuts down gracefully.
    Stops,
    FullDisks,
    SlowDisks,
    /// A process is suspended, and does not notice that afterwards.
    Pauses,
    /// A bit flips in the state or the log of a node.
    Flips,
}

impl ServerFault {
    pub const ALL: [Self; 8] = [
        Self::Cuts,
        Self::Crashes,
        Self::Kills,
        Self::Stops,
        Self::FullDisks,
        Self::SlowDisks,
        Self::Pauses,
        Self::Flips,
    ];
}

/// The scheduled end of a fault.
#[derive(Debug)]
pub(super) enum FaultEnd {
    Links(Links),
    /// The process of this node is started again.
    Start(usize),
    /// Disk space is freed on this node.
    Room(usize),
    /// The disk of this node returns to its normal speed.
    Quick(usize),
    /// The paused process of this node resumes.
    Resume(usize),
    /// The scrub of this node makes a pass.
    Scrub(usize),
}

/// The choices for the free space that a full disk has left.
const FULL_DISK_FREE_BYTES: [usize; 6] = [0, 0, 4 << 10, 16 << 10, 64 << 10, 256 << 10];

/// Enough free space for a node that reclaims its garbage to run indefinitely.
pub(super) const ENOUGH_BYTES: usize = 8 << 20;

/// The choices for the duration of a fault.
const LASTS_MILLIS: [u64; 5] = [50, 300, 1000, 4000, 12_000];

impl World {
    /// Injects a random fault, and schedules the next one.
    pub(super) fn inject_fault(&mut self) -> Checked {
        if self.recovery.is_some() || self.plan.fault_kinds.is_empty() {
            return Ok(());
        }
        let gap = self.rng.around(self.plan.gap);
        self.schedule_after(gap, ScheduledEvent::Strike);

        let fault = self.rng.pick(&self.plan.fault_kinds);
        let node_index = self.victim();
        let lasts = Duration::from_millis(self.rng.pick(&LASTS_MILLIS));
        self.note(|| format!("{fault:?} at node {} for {lasts:?}", node_index + 1));
        self.tally.reach(match fault {
            ServerFault::Cuts => "links cut",
            ServerFault::Crashes => "power losses",
            ServerFault::Kills => "processes killed",
            ServerFault::Stops => "servers stopped",
            ServerFault::FullDisks => "disks filled",
            ServerFault::SlowDisks => "disks slowed",
            ServerFault::Pauses => "processes paused",
            ServerFault::Flips => "flips tried",
        });

        match fault {
            ServerFault::Cuts => self.cut(node_index, lasts),
            ServerFault::Crashes => self.take_down(node_index, End::Power, lasts)?,
            ServerFault::Kills => self.take_down(node_index, End::Kill, lasts)?,
            ServerFault::Stops => self.ask_to_stop(node_index, lasts)?,
            ServerFault::Pauses => self.pause(node_index, lasts),
            ServerFault::Flips => self.flip_bit(node_index, lasts),
            ServerFault::FullDisks => self.fill(node_index, lasts),
            ServerFault::SlowDisks => {
                // A sync outlasts an election timeout, or the fault outlasts a leader's patience.
                let (sync_millis, extra_secs) = self.rng.pick(&[(120, 10), (1500, 0)]);
                self.nodes[node_index].slow_sync = Some(Duration::from_millis(sync_millis));
                self.schedule_end(
                    lasts + Duration::from_secs(extra_secs),
                    FaultEnd::Quick(node_index),
                );
            }
        }
        Ok(())
    }

    /// Draws the node that a fault hits: the leader, more often than not.
    fn victim(&mut self) -> usize {
        let any_node = self.rng.place(self.nodes.len());
        if self.rng.coin() { self.leader().unwrap_or(any_node) } else { any_node }
    }

    fn schedule_end(&mut self, after: Duration, end: FaultEnd) {
        self.schedule_after(after, ScheduledEvent::FaultEnd(end));
    }

    /// Schedules a start of this node's process.
    pub(super) fn schedule_start(&mut self, node_index: usize, after: Duration) {
        self.schedule_end(after, FaultEnd::Start(node_index));
    }

    fn cut(&mut self, node_index: usize, lasts: Duration) {
        let links = Links::around(node_index, &mut self.rng);
        self.network.cut(links);
        self.schedule_end(lasts, FaultEnd::Links(links));
    }

    /// Terminates a node's process, and restarts it when the fault is over.
    pub(super) fn take_down(&mut self, node_index: usize, end: End, lasts: Duration) -> Checked {
        if self.nodes[node_index].process.is_some() {
            self.end(node_index, end)?;
            self.schedule_start(node_index, lasts);
        }
        Ok(())
    }

    pub(super) fn pause(&mut self, node_index: usize, lasts: Duration) {
        // A server that is shutting down is not paused: it must exit before its next start is due.
        if let Some(process) = self.process(node_index).filter(|process| !process.is_stopping) {
            process.pause.get_or_insert_default();
            self.schedule_end(lasts, FaultEnd::Resume(node_index));
        }
    }

    fn resume(&mut self, node_index: usize) -> Checked {
        let pause = self.process(node_index).and_then(|process| process.pause.take());
        let Some(Pause { mut events, steps }) = pause else { return Ok(()) };

        // The worst order: an old leader sees the requests before the news of its successor.
        if self.rng.coin() {
            events.sort_by_key(|event| !matches!(event, Event::Requests(_)));
        }
        self.turn(node_index, events)?;
        steps.into_iter().try_for_each(|step| self.step(node_index, step))
    }

    /// Fills the disk of this node, of a majority, or of all nodes.
    fn fill(&mut self, node_index: usize, lasts: Duration) {
        let count = match self.rng.below(4) {
            0 => self.nodes.len(),
            1 => self.nodes.len() / 2 + 1,
            _ => 1,
        };

        for nth in 0..count {
            let node = (node_index + nth) % self.nodes.len();
            let free_bytes = self.rng.pick(&FULL_DISK_FREE_BYTES);
            self.note(|| format!("node {} has room for {free_bytes} bytes", node + 1));
            self.nodes[node].set_free_space(Some(free_bytes));

            let lasts = self.rng.around(lasts);
            self.schedule_end(lasts, FaultEnd::Room(node));
        }
    }

    pub(super) fn heal(&mut self, end: &FaultEnd) -> Checked {
        self.note(|| format!("over: {end:?}"));
        match *end {
            FaultEnd::Links(links) => self.network.heal(links),
            FaultEnd::Start(node_index) => self.start(node_index)?,
            FaultEnd::Resume(node_index) => self.resume(node_index)?,
            FaultEnd::Scrub(node_index) => self.scrub(node_index)?,
            FaultEnd::Quick(node_index) => self.nodes[node_index].slow_sync = None,
            FaultEnd::Room(node_index) => {
                let stays_full =
                    self.recovery.as_ref().is_some_and(|it| it.leaves_full(node_index));
                if !stays_full {
                    let free_bytes = self.draw_free_space();
                    self.nodes[node_index].set_free_space(free_bytes);
                }
            }
        }
        Ok(())
    }

    /// Draws the free space after a cleanup: usually [`ENOUGH_BYTES`], and sometimes unlimited.
    pub(super) fn draw_free_space(&mut self) -> Option<usize> {
        if self.rng.chance(300) { None } else { Some(ENOUGH_BYTES) }
    }
}

/// Returns the generator that draws the faults of a cluster.
pub(super) fn rng(seed: u64) -> Rng {
    Rng::new(seed, "trouble")
}
