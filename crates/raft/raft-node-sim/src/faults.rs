//! Fault injection: partitions, crashes and slow disks, each of which heals after a random time.

use std::time::Duration;

use crate::cluster::{Cluster, SimEvent};
use crate::node::Crash;
use crate::parts::network::{Links, NetworkTraits};
use crate::parts::rng::Rng;
use crate::parts::violation::Checked;

/// A kind of fault that strikes a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Cut,
    Kill,
    PowerLoss,
    SlowDisk,
}

/// The end of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultEnd {
    Links(Links),
    Start(usize),
    FastDisk(usize),
}

/// The mean time between two faults.
const PAUSE: Duration = Duration::from_millis(400);

/// How long faults last, in milliseconds.
const DURATIONS: [u64; 4] = [50, 300, 1000, 3000];

impl Fault {
    /// Draws the kinds of faults that a cluster suffers. Clusters with few kinds reach states that
    /// the others never do.
    pub(crate) fn draw(rng: &mut Rng) -> Vec<Self> {
        let all = [Self::Cut, Self::Kill, Self::PowerLoss, Self::SlowDisk];
        all.into_iter().filter(|_| rng.chance(700)).collect()
    }
}

/// Draws how the network behaves, and whether messages stay in order.
pub(crate) fn draw_network(rng: &mut Rng) -> (NetworkTraits, bool) {
    let traits = NetworkTraits {
        delay_min: Duration::from_micros(50),
        delay_max: Duration::from_millis(rng.pick(&[1, 5, 20])),
        loss_per_mille: rng.pick(&[0, 5, 100]),
        duplication_per_mille: rng.pick(&[0, 50]),
        late_per_mille: rng.pick(&[0, 10]),
    };
    (traits, rng.coin())
}

impl Cluster<'_> {
    /// Schedules the next fault.
    pub(crate) fn schedule_fault(&mut self) {
        let pause = self.rng.around(PAUSE);
        self.schedule_after(pause, SimEvent::InjectFault);
    }

    /// Injects a fault and schedules its end. The leader is hit more often than other nodes.
    pub(crate) fn inject_fault(&mut self) -> Checked {
        if self.is_calm() || self.faults.is_empty() {
            return Ok(());
        }
        self.schedule_fault();

        let any = self.rng.place(self.nodes.len());
        let node_index = self.leader().filter(|_| self.rng.coin()).unwrap_or(any);
        let fault = self.rng.pick(&self.faults);
        let lasts = Duration::from_millis(self.rng.pick(&DURATIONS));
        self.note(|| format!("{fault:?} at node {} for {lasts:?}", node_index + 1));

        let end = match fault {
            Fault::Cut => {
                let links = Links::around(node_index, &mut self.rng);
                self.network.cut(links);
                self.reached.reach("links cut");
                FaultEnd::Links(links)
            }
            Fault::Kill => {
                self.end(node_index, Crash::Kill)?;
                FaultEnd::Start(node_index)
            }
            Fault::PowerLoss => {
                self.end(node_index, Crash::PowerLoss)?;
                FaultEnd::Start(node_index)
            }
            Fault::SlowDisk => {
                self.nodes[node_index].is_slow = true;
                FaultEnd::FastDisk(node_index)
            }
        };
        self.schedule_after(lasts, SimEvent::FaultEnd(end));
        Ok(())
    }

    pub(crate) fn heal(&mut self, end: FaultEnd) -> Checked {
        match end {
            FaultEnd::Links(links) => self.network.heal(links),
            FaultEnd::Start(node_index) => self.start(node_index)?,
            FaultEnd::FastDisk(node_index) => self.nodes[node_index].is_slow = false,
        }
        Ok(())
    }
}
