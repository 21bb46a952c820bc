//! [`Scenario`]: everything that a seed draws before a run begins, and [`Overrides`]: what a person
//! or the shrinker wants otherwise.
//!
//! Each topic is drawn from its own generator, so an override changes what it names and nothing
//! else.

use std::fmt;
use std::time::Duration;

use raft_core::Limits;

pub use raft_node_sim::parts::network::NetworkTraits;

use crate::clock::Speed;
use crate::driver_mutations::{DriverMutation, Mistake};
use crate::faults::{Fault, Faults};
use crate::network::MAX_NODES;
use crate::rng::Rng;

#[derive(Clone, Debug)]
pub struct Scenario {
    pub seed: u64,
    /// The number of initial members, all of which are voters.
    pub nodes: usize,
    /// The number of additional nodes, which the operator may add.
    pub spares: usize,
    /// How many events happen before the faults end.
    pub steps: u64,
    /// How many operations the clients ask for at most.
    pub operations: usize,
    pub faults: Faults,
    pub medium: MediumKind,
    pub timing: Timing,
    /// Whether each node has a timing of its own, a little slower or faster.
    pub is_mixed: bool,
    /// Bounds on memory and on what is in flight.
    pub limits: Limits,
    /// How the network behaves; the rates count only if their kind of fault is on.
    pub network: NetworkTraits,
    pub disk: DiskTraits,
    /// Whether logs are cut, and how snapshots travel.
    pub snapshots: SnapshotTraits,
    /// The maximum clock drift within an election timeout, if lease reads are enabled. The
    /// simulated clocks then drift, but stay within this bound.
    pub lease_drift: Option<Duration>,
    pub workload: Workload,
    /// How often faults strike, and how long they last.
    pub fault_timing: FaultTiming,
    /// A mistake that is made on purpose: none, but in tests of the simulator itself.
    pub mistake: Option<Mistake>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediumKind {
    /// A model: of the writes under way, a crash leaves any prefix. Fast.
    Memory,
    /// The real log on a simulated disk: a crash leaves any subset of the unsynced sectors.
    Disk,
}

/// The timing of the protocol: see [`raft_core::Config`].
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Between two heartbeats.
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
}

/// How the disks behave; the rates count only if their kind of fault is on.
#[derive(Clone, Copy, Debug)]
pub struct DiskTraits {
    /// The shortest sync.
    pub sync_min: Duration,
    /// The longest one, apart from slow ones.
    pub sync_max: Duration,
    /// Slow syncs, in a thousand.
    pub slow_per_mille: u64,
    /// Batches that fail, in a thousand.
    pub fail_per_mille: u64,
    /// The size of a log segment.
    pub segment_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub clients: usize,
    pub keys: u8,
    /// The mean time that a client waits between two requests.
    pub think: Duration,
    /// How long a client waits for a response.
    pub timeout: Duration,
    /// Reads, in a thousand operations.
    pub read_per_mille: u64,
    /// Questions that go to the leader, if there is one, in a thousand.
    pub leader_per_mille: u64,
    /// How many writes are proposed at once, at most.
    pub burst: u64,
    /// The maximum padding of a command.
    pub padding_bytes: u64,
    /// After how many entries a state machine saves its state; never if there is none.
    pub save_every: Option<u64>,
}

/// Whether logs are cut, and how snapshots travel.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotTraits {
    /// How many committed entries a log keeps; no log is ever cut if there is none.
    pub keep: Option<u64>,
    /// The maximum duration of a transfer.
    pub longest: Duration,
    /// Snapshots lost on their way, in a thousand.
    pub lost_per_mille: u64,
}

/// How often faults strike, and how long they last.
#[derive(Clone, Copy, Debug)]
pub struct FaultTiming {
    /// Between two faults of one kind, on average.
    pub gap: Duration,
    /// How long one lasts, on average.
    pub duration: Duration,
    /// Between two changes of the members, two hand-overs and so on, on average.
    pub wanted_gap: Duration,
}

/// Replaces parts of a scenario that a seed would draw.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// Number of bootstrap members.
    pub nodes: Option<usize>,
    /// Number of nodes that may be added.
    pub spares: Option<usize>,
    /// Number of events before the faults end.
    pub steps: Option<u64>,
    pub operations: Option<usize>,
    pub faults: Option<Faults>,
    pub medium: Option<MediumKind>,
    /// The usual limits rather than cramped ones, and commands without padding.
    pub is_roomy: bool,
    pub mistake: Option<Mistake>,
}

/// How many events a run has before the faults end, unless told otherwise.
pub const DEFAULT_STEPS: u64 = 10_000;

impl Scenario {
    pub fn draw(seed: u64, overrides: &Overrides) -> Self {
        let rng = |topic| Rng::new(seed, topic);
        let nodes = rng("nodes").pick(&[1, 2, 3, 3, 3, 3, 4, 5, 5]);
        let nodes = overrides.nodes.unwrap_or(nodes);
        let timing = Timing::draw(&mut rng("timing"));

        let mut faults = overrides.faults.unwrap_or(draw_faults(&mut rng("faults")));
        let lease_drift = rng("lease").chance(300).then_some(timing.election_min / 3);
        if lease_drift.is_some() {
            // Lease reads are only safe while clock drift is bounded.
            faults = faults.without(Fault::ClockSpeeds).without(Fault::ClockJumps);
        }

        let spares = if faults.has(Fault::Changes) { rng("spares").pick(&[0, 1, 2, 3]) } else { 0 };
        let spares = overrides.spares.unwrap_or(spares).min(MAX_NODES.saturating_sub(nodes));

        let mut workload = Workload::draw(&mut rng("workload"), timing);
        let mut limits = draw_limits(&mut rng("limits"));
        let medium = overrides.medium.unwrap_or(MediumKind::draw(&mut rng("medium")));
        if medium == MediumKind::Disk && workload.padding_bytes > 0 {
            // Only what takes several sectors can be torn.
            workload.padding_bytes = 1_200;
            limits.max_proposal_bytes = Limits::default().max_proposal_bytes;
        }
        if overrides.is_roomy {
            limits = Limits::default();
            workload.padding_bytes = 0;
        }

        Self {
            seed,
            nodes,
            spares,
            steps: overrides.steps.unwrap_or(DEFAULT_STEPS),
            operations: overrides.operations.unwrap_or(usize::MAX),
            faults,
            medium,
            timing,
            is_mixed: lease_drift.is_none() && rng("mixed").chance(300),
            limits,
            network: draw_network(&mut rng("network traits"), timing),
            disk: DiskTraits::draw(&mut rng("disk traits"), timing),
            snapshots: SnapshotTraits::draw(&mut rng("snapshot traits"), timing),
            lease_drift,
            workload,
            fault_timing: FaultTiming::draw(&mut rng("trouble"), timing),
            mistake: overrides.mistake,
        }
    }

    /// Returns the timing of a node. In any mix, every leader's heartbeat interval is well below
    /// every follower's election timeout.
    pub(crate) fn timing_of(&self, node_index: usize) -> Timing {
        if !self.is_mixed {
            return self.timing;
        }

        let percent = Rng::new(self.seed, &format!("timing {node_index}")).pick(&[85, 100, 115]);
        let scaled = |span: Duration| span * percent / 100;
        let Timing { heartbeat, election_min, election_max } = self.timing;
        Timing {
            heartbeat: scaled(heartbeat),
            election_min: scaled(election_min),
            election_max: scaled(election_max),
        }
    }

    /// How much longer than others the node at this place waits before it campaigns.
    pub(crate) fn campaign_delay(&self, node_index: usize) -> Duration {
        let mut rng = Rng::new(self.seed, &format!("patience {node_index}"));
        if rng.chance(200) { self.timing.election_min } else { Duration::ZERO }
    }

    /// How fast the clock of the node at this place runs, if reads may rely on it.
    pub(crate) fn clock_speed(&self, node_index: usize) -> Speed {
        let mut rng = Rng::new(self.seed, &format!("clock {node_index}"));
        if self.lease_drift.is_some() { rng.pick(&Speed::SOUND) } else { Speed::TRUE }
    }

    pub(crate) fn has(&self, mutation: DriverMutation) -> bool {
        self.mistake == Some(Mistake::Driver(mutation))
    }

    /// How many nodes there are, members or not.
    pub fn seats(&self) -> usize {
        self.nodes + self.spares
    }
}

/// Each kind with even odds; in one run of ten none, in another all.
fn draw_faults(rng: &mut Rng) -> Faults {
    match rng.below(10) {
        0 => Faults::NONE,
        1 => Fault::ALL.into_iter().collect(),
        _ => Fault::ALL.into_iter().filter(|_| rng.coin()).collect(),
    }
}

/// Each limit either as usual or so small that it is met all the time. The cache is never large:
/// every step checks all of it.
fn draw_limits(rng: &mut Rng) -> Limits {
    let usual = Limits::default();
    Limits {
        max_append_bytes: rng.pick(&[100, 300, usual.max_append_bytes]),
        max_inflight_messages: rng.pick(&[1, 3, usual.max_inflight_messages]),
        max_inflight_bytes: rng.pick(&[200, usual.max_inflight_bytes]),
        max_uncommitted_bytes: rng.pick(&[300, 2000, usual.max_uncommitted_bytes]),
        max_pending_reads: rng.pick(&[1, 3, usual.max_pending_reads]),
        max_proposal_bytes: rng.pick(&[100, usual.max_proposal_bytes, usual.max_proposal_bytes]),
        max_cached_bytes: rng.pick(&[0, 0, 300, 300, 1000, 1000, 4000]),
    }
}

impl Timing {
    fn draw(rng: &mut Rng) -> Self {
        let millis = Duration::from_millis;
        let heartbeat = rng.between(millis(10), millis(60));
        let election_min = heartbeat * 5 / 2 + rng.between(millis(1), 3 * heartbeat);
        let spread = rng.pick(&[20, 2, 1]);
        let election_max = election_min + rng.between(election_min / 30, election_min / spread);
        Self { heartbeat, election_min, election_max }
    }

    /// The longest that a message or a sync takes: what is slower than that is a fault. A vote has
    /// to be over well within an election timeout, and mostly before the next candidate wakes up:
    /// otherwise all votes are split for ever.
    fn slowest(self) -> Duration {
        (self.election_min / 6).min(self.election_max.saturating_sub(self.election_min) / 3)
    }
}

fn draw_network(rng: &mut Rng, timing: Timing) -> NetworkTraits {
    let slowest = timing.slowest();
    let delay_min = rng.between(Duration::from_micros(20), slowest / 4);
    NetworkTraits {
        delay_min,
        delay_max: rng.between(delay_min, slowest),
        loss_per_mille: rng.pick(&[5, 50, 200]),
        duplication_per_mille: rng.pick(&[5, 50, 200]),
        late_per_mille: rng.pick(&[1, 10, 50]),
    }
}

impl DiskTraits {
    fn draw(rng: &mut Rng, timing: Timing) -> Self {
        let slowest = timing.slowest();
        let sync_min = rng.between(Duration::from_micros(20), slowest / 4);
        Self {
            sync_min,
            sync_max: rng.between(sync_min, slowest),
            slow_per_mille: rng.pick(&[1, 10, 50]),
            fail_per_mille: rng.pick(&[1, 5, 20]),
            segment_bytes: rng.pick(&[2048, 4096, 8192, 16384]),
        }
    }
}

impl Workload {
    fn draw(rng: &mut Rng, timing: Timing) -> Self {
        let election = timing.election_max;
        Self {
            clients: 1 + rng.place(6),
            keys: rng.pick(&[1, 2, 5]),
            think: rng.between(election / 40, election),
            timeout: rng.between(election / 2, 6 * election),
            read_per_mille: rng.pick(&[0, 200, 500, 800]),
            leader_per_mille: rng.pick(&[300, 700, 950]),
            burst: rng.pick(&[1, 1, 4]),
            padding_bytes: rng.pick(&[0, 80, 1200, 1200]),
            save_every: rng.pick(&[None, Some(1), Some(30)]),
        }
    }
}

impl SnapshotTraits {
    fn draw(rng: &mut Rng, timing: Timing) -> Self {
        let longest = rng.pick(&[1, 10, 60]) * timing.election_max / 10;
        Self {
            keep: rng.pick(&[None, Some(0), Some(5), Some(40)]),
            longest,
            lost_per_mille: rng.pick(&[0, 100, 400]),
        }
    }
}

impl FaultTiming {
    fn draw(rng: &mut Rng, timing: Timing) -> Self {
        let election = timing.election_max;
        let factor = |rng: &mut Rng, choices: &[u32]| rng.pick(choices) * election;
        Self {
            gap: factor(rng, &[2, 5, 10, 30]),
            duration: factor(rng, &[1, 3, 10]) / 2,
            wanted_gap: factor(rng, &[1, 2, 6]) / 2,
        }
    }
}

impl MediumKind {
    /// A real log takes several times as long as a model of one.
    fn draw(rng: &mut Rng) -> Self {
        if rng.chance(200) { Self::Disk } else { Self::Memory }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
        }
    }
}

/// As arguments of the command line.
impl fmt::Display for Overrides {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, spares, steps, operations, faults, medium, is_roomy, mistake } = self;
        let arguments = [
            nodes.map(|nodes| format!(" --nodes {nodes}")),
            spares.map(|spares| format!(" --spares {spares}")),
            steps.map(|steps| format!(" --steps {steps}")),
            operations.map(|operations| format!(" --operations {operations}")),
            faults.map(|faults| format!(" --faults {faults}")),
            medium.map(|medium| format!(" --medium {}", medium.name())),
            is_roomy.then(|| " --roomy".to_owned()),
            mistake.map(|mistake| format!(" --mutation {mistake}")),
        ];
        arguments.into_iter().flatten().try_for_each(|argument| f.write_str(&argument))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_drawn_is_what_a_node_accepts() {
        for seed in 0..500 {
            let scenario = Scenario::draw(seed, &Overrides::default());
            for at in 0..scenario.seats() {
                let config = crate::node::config(&scenario, at);
                assert_eq!(config.validate(), Ok(()), "seed {seed}");
            }
        }
    }

    #[test]
    fn an_override_changes_what_it_names_and_nothing_else() {
        let overrides = Overrides { nodes: Some(1), steps: Some(7), ..Overrides::default() };
        let plain = Scenario::draw(3, &Overrides::default());
        let other = Scenario::draw(3, &overrides);

        assert_eq!((other.nodes, other.steps), (1, 7));
        assert_eq!(plain.faults, other.faults);
        assert_eq!(overrides.to_string(), " --nodes 1 --steps 7");
    }
}
