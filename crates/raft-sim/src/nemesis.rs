//! [`Nemesis`]: decides what goes wrong, where and for how long.

use std::time::Duration;

use crate::clock::Speed;
use crate::faults::Fault;
use crate::network::{Lag, Links};
use crate::rng::Rng;
use crate::scenario::{FaultTiming, Scenario};
use crate::storage::End;

/// A jump of a clock is at most so long, either way.
const LONGEST_JUMP: Duration = Duration::from_hours(24);

/// How often a fault looks for the leader rather than for anybody, in a thousand times.
const LEADER_PER_MILLE: u64 = 400;

/// How often a fault that may wait for an election does, in a thousand times.
const AT_ELECTION_PER_MILLE: u64 = 250;

/// How often a log that was damaged is damaged again soon after, in a thousand times.
const AGAIN_PER_MILLE: u64 = 500;

/// How often the others are restarted when a leader is cut off from everybody, in a thousand
/// times.
const RESTARTED_PER_MILLE: u64 = 300;

#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultAction {
    /// These links are cut for so long.
    Cut(Links, Duration),
    /// This node, which leads, hears nobody and is not heard for so long; and the processes of all
    /// others end, if so.
    Isolate(usize, Duration, Option<Stop>),
    /// The links of a node take longer, first so, and from its turn on in another way if so.
    Lag {
        first: Lag,
        then: Option<Lag>,
        turn: Duration,
        lasts: Duration,
    },
    /// What is under way on this link is lost, and the sender told, if so; and the same on the
    /// way back, if so.
    Disconnect {
        from: usize,
        to: usize,
        is_told: bool,
        is_both: bool,
    },
    Stop(usize, Stop, Moment),
    /// The process of this node ends, and its log is found damaged when it starts again; and then,
    /// if so, the same once more, after so long.
    Damage(usize, Stop, Option<Duration>),
    /// The process of this node is stopped for so long.
    Pause(usize, Duration),
    /// The clock of this node runs at this speed from now on.
    Speed(usize, Speed),
    /// The clock of this node jumps so far, forward if so.
    Jump(usize, bool, Duration),
}

/// How a process ends, and after how long it starts again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stop {
    pub(crate) end: End,
    pub(crate) lasts: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    Now,
    /// In the middle of its next write.
    WhileWriting,
    /// Right after its next write, with all that waited for it just told.
    AfterWriting,
}

#[derive(Debug)]
pub(crate) struct Nemesis {
    /// Each kind of fault has its own generator.
    rng: [Rng; Fault::ALL.len()],
    fault_timing: FaultTiming,
    nodes: usize,
    /// The longest election timeout.
    timeout: Duration,
}

impl Nemesis {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: Fault::ALL.map(|fault| Rng::new(scenario.seed, fault.name())),
            fault_timing: scenario.fault_timing,
            nodes: scenario.seats(),
            timeout: scenario.timing.election_max,
        }
    }

    fn rng(&mut self, fault: Fault) -> &mut Rng {
        &mut self.rng[fault as usize]
    }

    /// How long it is until a fault of this kind strikes.
    pub(crate) fn gap(&mut self, fault: Fault) -> Duration {
        let FaultTiming { gap, wanted_gap, .. } = self.fault_timing;
        let mean = match fault {
            _ if fault.is_wanted() => wanted_gap,
            // Logs that are damaged all the time leave nobody to vote.
            Fault::Damage => 6 * gap,
            _ => gap,
        };
        self.rng(fault).around(mean)
    }

    /// Whether a fault of this kind waits for the next election, to strike who has won it.
    pub(crate) fn waits(&mut self, fault: Fault) -> bool {
        matches!(fault, Fault::Isolation | Fault::Lags)
            && self.rng(fault).chance(AT_ELECTION_PER_MILLE)
    }

    /// What a fault of this kind does; nothing if it is none that strikes.
    pub(crate) fn action(&mut self, fault: Fault, leader: Option<usize>) -> Option<FaultAction> {
        let nodes = self.nodes;
        let rng = self.rng(fault);
        let anybody = rng.place(nodes);
        let is_for_leader = rng.chance(LEADER_PER_MILLE);
        let victim = leader.filter(|_| is_for_leader).unwrap_or(anybody);
        self.action_at(fault, victim, leader)
    }

    /// What a fault of this kind does to this node, whoever leads.
    pub(crate) fn action_at(
        &mut self,
        fault: Fault,
        victim: usize,
        leader: Option<usize>,
    ) -> Option<FaultAction> {
        let (nodes, mean, timeout) = (self.nodes, self.fault_timing.duration, self.timeout);
        let rng = self.rng(fault);
        let lasts = rng.around(mean);
        Some(match fault {
            Fault::Cuts => FaultAction::Cut(cut(rng, victim, nodes), lasts),
            Fault::Partitions => FaultAction::Cut(partition(rng), lasts),
            Fault::Disconnects => {
                let (from, is_told, is_both) = (rng.place(nodes), rng.coin(), rng.coin());
                FaultAction::Disconnect { from, to: victim, is_told, is_both }
            }
            Fault::Isolation => {
                let is_restarted = rng.chance(RESTARTED_PER_MILLE);
                let restart = Stop { end: End::Kill, lasts: rng.around(timeout / 20) };
                FaultAction::Isolate(leader?, mean + lasts, is_restarted.then_some(restart))
            }
            Fault::Crashes => {
                FaultAction::Stop(victim, stop(rng, End::PowerLoss, lasts), moment(rng))
            }
            Fault::Kills => FaultAction::Stop(victim, stop(rng, End::Kill, lasts), moment(rng)),
            Fault::Damage => {
                let stop = stop(rng, End::PowerLoss, lasts);
                let again = rng.chance(AGAIN_PER_MILLE).then(|| rng.around(timeout));
                FaultAction::Damage(victim, stop, again)
            }
            Fault::Lags => {
                let (first, then) = lags(rng, victim, (nodes, timeout));
                FaultAction::Lag { first, then, turn: timeout + lasts.min(timeout), lasts }
            }
            Fault::Pauses => FaultAction::Pause(victim, lasts),
            Fault::ClockSpeeds => FaultAction::Speed(victim, speed(rng)),
            Fault::ClockJumps => {
                let longest = if rng.coin() { LONGEST_JUMP } else { mean };
                FaultAction::Jump(victim, rng.coin(), rng.between(Duration::ZERO, longest))
            }
            Fault::Loss
            | Fault::Duplication
            | Fault::Reordering
            | Fault::Delays
            | Fault::SlowDisks
            | Fault::BadDisks
            | Fault::Changes
            | Fault::Transfers
            | Fault::Campaigns => return None,
        })
    }
}

/// Some processes start again at once.
fn stop(rng: &mut Rng, end: End, lasts: Duration) -> Stop {
    let lasts = if rng.coin() { lasts } else { lasts / 30 };
    Stop { end, lasts }
}

fn moment(rng: &mut Rng) -> Moment {
    rng.pick(&[Moment::Now, Moment::WhileWriting, Moment::WhileWriting, Moment::AfterWriting])
}

/// One way of a single link, or all that one node sends, or all that it should hear.
fn cut(rng: &mut Rng, victim: usize, nodes: usize) -> Links {
    let other = rng.place(nodes);
    match rng.below(3) {
        0 => Links::between(|from| from == victim, |to| to == other),
        1 => Links::between(|from| from == victim, |_| true),
        _ => Links::between(|_| true, |to| to == victim),
    }
}

/// What a node hears comes late, so that it goes on believing what was so. Its peers may hear of
/// it first as ever and then no more, in time to elect another while their answers are still under
/// way; or only one hears of everything an election too late; or each span is drawn by itself.
fn lags(rng: &mut Rng, node: usize, (nodes, timeout): (usize, Duration)) -> (Lag, Option<Lag>) {
    let other = (node + 1 + rng.place(nodes.saturating_sub(1))) % nodes;
    let lag = |inward: u32, outward: u32, to_other: u32| {
        let percent = |count: u32| count * timeout / 100;
        let to_one = (other, percent(to_other));
        Lag { node, inward: percent(inward), outward: percent(outward), to_one }
    };
    match rng.below(3) {
        0 => {
            let inward = rng.pick(&[50, 75, 100]);
            (lag(inward, 0, 0), Some(lag(inward, 400, 400)))
        }
        1 => (lag(rng.pick(&[25, 50]), 0, rng.pick(&[105, 120, 130, 150])), None),
        _ => {
            let inward = rng.pick(&[0, 25, 50, 100, 200]);
            (lag(inward, rng.pick(&[0, 50, 300]), rng.pick(&[0, 75, 125, 300])), None)
        }
    }
}

/// Everything between two parts of the cluster.
fn partition(rng: &mut Rng) -> Links {
    let sides = rng.next();
    let is_left = |node: usize| sides >> node & 1 == 1;
    let one_way = Links::between(is_left, |to| !is_left(to));
    one_way.union(Links::between(|from| !is_left(from), is_left))
}

/// Broken, or right again.
fn speed(rng: &mut Rng) -> Speed {
    if rng.chance(300) { Speed::TRUE } else { rng.pick(&Speed::BROKEN) }
}
