//! [`Nemesis`]: decides what goes wrong, where and for how long.

use std::time::Duration;

use crate::clock::{Direction, Speed};
use crate::faults::Fault;
use crate::network::{Lag, Links};
use crate::rng::Rng;
use crate::scenario::{FaultTiming, Scenario};
use crate::storage::End;

/// The maximum size of a clock jump, in either direction.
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
    /// Cuts all links of the leader, and optionally restarts all other nodes.
    Isolate {
        leader: usize,
        lasts: Duration,
        restart: Option<Stop>,
    },
    /// Adds the latency `first` to a node's links. After `turn`, `then` replaces it.
    Lag {
        first: Lag,
        then: Option<Lag>,
        turn: Duration,
        lasts: Duration,
    },
    /// Drops the messages in flight on a link. With `notifies_sender`, the sender learns of the
    /// loss. With `is_bidirectional`, the same happens on the reverse link.
    Disconnect {
        from: usize,
        to: usize,
        notifies_sender: bool,
        is_bidirectional: bool,
    },
    Stop(usize, Stop, Moment),
    /// Crashes a node and damages its log. `again` is the time from the restart to a repetition.
    Damage {
        /// The index of the node.
        at: usize,
        stop: Stop,
        again: Option<Duration>,
    },
    /// Pauses the process of this node.
    Pause(usize, Duration),
    /// The clock of this node runs at this speed from now on.
    Speed(usize, Speed),
    /// The clock of this node jumps by this much.
    Jump(usize, Direction, Duration),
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
    /// Right after its next write, once the core has acted on the write's completion.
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

    /// Draws whether a fault of this kind waits for the next election, to hit the winner.
    pub(crate) fn waits(&mut self, fault: Fault) -> bool {
        matches!(fault, Fault::Isolation | Fault::Lags)
            && self.rng(fault).chance(AT_ELECTION_PER_MILLE)
    }

    /// Draws a victim and an action. Returns `None` if the fault has no action to inject.
    pub(crate) fn action(&mut self, fault: Fault, leader: Option<usize>) -> Option<FaultAction> {
        let nodes = self.nodes;
        let rng = self.rng(fault);
        let anybody = rng.place(nodes);
        let is_for_leader = rng.chance(LEADER_PER_MILLE);
        let victim = leader.filter(|_| is_for_leader).unwrap_or(anybody);
        self.action_at(fault, victim, leader)
    }

    /// Like [`Self::action`], for a given victim.
    pub(crate) fn action_at(
        &mut self,
        fault: Fault,
        victim: usize,
        leader: Option<usize>,
    ) -> Option<FaultAction> {
        let nodes = self.nodes;
        let mean = self.fault_timing.duration;
        let timeout = self.timeout;
        let rng = self.rng(fault);
        let lasts = rng.around(mean);

        Some(match fault {
            Fault::Cuts => FaultAction::Cut(cut(rng, victim, nodes), lasts),
            Fault::Partitions => FaultAction::Cut(partition(rng), lasts),
            Fault::Disconnects => {
                let from = rng.place(nodes);
                let notifies_sender = rng.coin();
                let is_bidirectional = rng.coin();
                FaultAction::Disconnect { from, to: victim, notifies_sender, is_bidirectional }
            }
            Fault::Isolation => {
                let is_restarted = rng.chance(RESTARTED_PER_MILLE);
                let restart = Stop { end: End::Kill, lasts: rng.around(timeout / 20) };
                FaultAction::Isolate {
                    leader: leader?,
                    lasts: mean + lasts,
                    restart: is_restarted.then_some(restart),
                }
            }
            Fault::Crashes => {
                FaultAction::Stop(victim, stop(rng, End::PowerLoss, lasts), moment(rng))
            }
            Fault::Kills => FaultAction::Stop(victim, stop(rng, End::Kill, lasts), moment(rng)),
            Fault::Damage => {
                let stop = stop(rng, End::PowerLoss, lasts);
                let again = rng.chance(AGAIN_PER_MILLE).then(|| rng.around(timeout));
                FaultAction::Damage { at: victim, stop, again }
            }
            Fault::Lags => {
                let (first, then) = lags(rng, victim, nodes, timeout);
                FaultAction::Lag { first, then, turn: timeout + lasts.min(timeout), lasts }
            }
            Fault::Pauses => FaultAction::Pause(victim, lasts),
            Fault::ClockSpeeds => FaultAction::Speed(victim, speed(rng)),
            Fault::ClockJumps => {
                let longest = if rng.coin() { LONGEST_JUMP } else { mean };
                let direction = if rng.coin() { Direction::Forward } else { Direction::Back };
                FaultAction::Jump(victim, direction, rng.between(Duration::ZERO, longest))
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

/// Draws a crash. Half of the processes restart almost immediately.
fn stop(rng: &mut Rng, end: End, lasts: Duration) -> Stop {
    let lasts = if rng.coin() { lasts } else { lasts / 30 };
    Stop { end, lasts }
}

fn moment(rng: &mut Rng) -> Moment {
    rng.pick(&[Moment::Now, Moment::WhileWriting, Moment::WhileWriting, Moment::AfterWriting])
}

/// Draws one outbound link of the victim, all outbound links, or all inbound links.
fn cut(rng: &mut Rng, victim: usize, nodes: usize) -> Links {
    let other = rng.place(nodes);
    match rng.below(3) {
        0 => Links::between(|from| from == victim, |to| to == other),
        1 => Links::between(|from| from == victim, |_| true),
        _ => Links::between(|_| true, |to| to == victim),
    }
}

/// Draws the latency of a node's links, and optionally a second phase. Late inbound messages let
/// the node act on outdated information.
fn lags(rng: &mut Rng, node: usize, nodes: usize, timeout: Duration) -> (Lag, Option<Lag>) {
    let other = (node + 1 + rng.place(nodes.saturating_sub(1))) % nodes;
    let lag = |inward: u32, outward: u32, to_other: u32| {
        let percent = |count: u32| count * timeout / 100;
        let to_one = (other, percent(to_other));
        Lag { node, inward: percent(inward), outward: percent(outward), to_one }
    };

    match rng.below(3) {
        // The peers stop hearing the node, and elect a leader while their responses are in flight.
        0 => {
            let inward = rng.pick(&[50, 75, 100]);
            (lag(inward, 0, 0), Some(lag(inward, 400, 400)))
        }
        // One peer receives everything more than an election timeout late.
        1 => (lag(rng.pick(&[25, 50]), 0, rng.pick(&[105, 120, 130, 150])), None),
        _ => {
            let inward = rng.pick(&[0, 25, 50, 100, 200]);
            (lag(inward, rng.pick(&[0, 50, 300]), rng.pick(&[0, 75, 125, 300])), None)
        }
    }
}

/// Draws a partition of the cluster, and returns all links between its two sides.
fn partition(rng: &mut Rng) -> Links {
    let sides = rng.next();
    let is_left = |node: usize| sides >> node & 1 == 1;
    let one_way = Links::between(is_left, |to| !is_left(to));
    one_way.union(Links::between(|from| !is_left(from), is_left))
}

/// Draws the speed of a broken clock, or sometimes the true speed.
fn speed(rng: &mut Rng) -> Speed {
    if rng.chance(300) { Speed::TRUE } else { rng.pick(&Speed::BROKEN) }
}
