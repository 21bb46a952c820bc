//! The life of one cluster: clients, membership changes, partitions and crashes, from a seed.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::{Body, ClusterConfig, Command, Config, ConfigChange, Input, NodeId, Ticket, Time};

use crate::Failure;
use crate::audited::{AMPLE_BYTES, Audited};
use crate::node::Node;
use crate::parts::network::{Links, Network, NetworkTraits};
use crate::parts::rng::Rng;
use crate::parts::schedule::Schedule;
use crate::parts::tally::Tally;
use crate::parts::violation::{Checked, catch_panics};
use crate::storage::{Result, Storage};

/// The nodes in their places. The first ones are the initial voters, and the others may join.
const IDS: [NodeId; 5] =
    [NodeId::new(1), NodeId::new(2), NodeId::new(3), NodeId::new(4), NodeId::new(5)];
const INITIAL_VOTERS: usize = 3;

const END: Time = Time::from_millis(12_000);
const TICK: Duration = Duration::from_millis(10);

/// The mean duration of a partition or an outage: long enough for an election and a compaction.
const FAULT_DURATION: Duration = Duration::from_millis(700);

const NETWORK: NetworkTraits = NetworkTraits {
    delay_min: Duration::from_millis(1),
    delay_max: Duration::from_millis(10),
    loss_per_mille: 20,
    duplication_per_mille: 20,
    late_per_mille: 10,
};

/// Nobody waits for an outcome, so all requests share a ticket.
const TICKET: Ticket = Ticket::new(0);

enum Event {
    Tick,
    Input(usize, Input),
    Restart(usize),
    Heal(Links),
}

struct Life<S> {
    nodes: Vec<Node<S>>,
    network: Network,
    schedule: Schedule<Event>,
    rng: Rng,
    now: Time,
    /// The node whose storage was called last, and so is the one to blame.
    active: usize,
}

pub(crate) fn run<S: Storage>(
    seed: u64,
    create: &mut impl FnMut(NodeId, &ClusterConfig) -> Result<S>,
) -> Result<Tally, Failure> {
    let mut life = Life::new(seed);
    if let Err(violation) = catch_panics(|| life.run(create)) {
        let storage = &mut life.nodes[life.active].storage;
        let trace = std::mem::take(&mut storage.trace);
        return Err(Failure::new(violation, seed, storage.id, trace));
    }

    let mut tally = Tally::default();
    for node in &life.nodes {
        tally.add(&node.storage.tally);
    }
    Ok(tally)
}

impl<S: Storage> Life<S> {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, "life");
        let max_append_bytes = rng.pick(&[100, 400, AMPLE_BYTES]);
        let max_cached_bytes = rng.pick(&[0, 0, 500]);

        let initial = ClusterConfig::of_voters(IDS.into_iter().take(INITIAL_VOTERS));
        let nodes = IDS.map(|id| {
            // With so small a cache, the core has to read the log.
            let mut config = Config::new(id);
            config.seed = seed;
            config.limits.max_append_bytes = max_append_bytes;
            config.limits.max_cached_bytes = max_cached_bytes;

            let joins = !initial.is_member(id);
            let members = if joins { ClusterConfig::default() } else { initial.clone() };
            Node::new(config, Audited::new(id, members))
        });

        Self {
            nodes: nodes.into(),
            network: Network::new(seed, NETWORK, false, FAULT_DURATION),
            schedule: Schedule::default(),
            rng,
            now: Time::ZERO,
            active: 0,
        }
    }

    fn run(&mut self, create: &mut impl FnMut(NodeId, &ClusterConfig) -> Result<S>) -> Checked {
        for place in 0..IDS.len() {
            self.active = place;
            self.nodes[place].storage.create(create)?;
            self.restart(place)?;
        }

        self.schedule.push(self.now, Event::Tick);
        while let Some((now, event)) = self.schedule.pop().filter(|(at, _)| *at < END) {
            self.now = now;
            match event {
                Event::Tick => self.tick()?,
                Event::Input(place, input) => self.nodes[place].step(now, input),
                Event::Restart(place) => self.restart(place)?,
                Event::Heal(links) => self.network.heal(links),
            }
            self.send_messages();
        }

        // Only a restart shows whether the last writes were stored.
        (0..IDS.len()).try_for_each(|place| self.restart(place))
    }

    fn restart(&mut self, place: usize) -> Checked {
        self.active = place;
        self.nodes[place].restart(self.now)
    }

    fn tick(&mut self) -> Checked {
        self.schedule.push(self.now + TICK, Event::Tick);

        for place in 0..IDS.len() {
            self.active = place;
            self.nodes[place].tick(self.now, &mut self.rng)?;

            // A leader that is cut off gets requests too. Its entries become the conflicts.
            if self.nodes[place].is_leader() {
                self.make_requests(place);
            }
        }

        if self.rng.chance(20) {
            self.inject_fault();
        }
        Ok(())
    }

    fn make_requests(&mut self, leader: usize) {
        if self.rng.chance(120) {
            let count = self.rng.pick(&[1, 1, 2, 5]);
            let commands = (0..count).map(|_| (TICKET, command(&mut self.rng))).collect();
            self.nodes[leader].step(self.now, Input::Propose(commands));
        }

        if self.rng.chance(30)
            && let Some(raft) = &self.nodes[leader].raft
        {
            let change = config_change(raft.cluster(), &mut self.rng);
            self.nodes[leader].step(self.now, Input::ChangeConfig(TICKET, change));
        }
    }

    fn inject_fault(&mut self) {
        let leader = self.nodes.iter().position(Node::is_leader);
        let any = self.rng.place(IDS.len());
        let target = leader.filter(|_| self.rng.coin()).unwrap_or(any);
        let end = self.now + self.rng.around(FAULT_DURATION);

        match self.rng.below(10) {
            0..5 => {
                let links = Links::around(target, &mut self.rng);
                self.network.cut(links);
                self.schedule.push(end, Event::Heal(links));
            }
            5..7 => {
                self.nodes[target].crash();
                self.schedule.push(end, Event::Restart(target));
            }
            7..9 => self.schedule.push(self.now, Event::Restart(target)),
            _ => {
                for place in 0..IDS.len() {
                    self.schedule.push(self.now, Event::Restart(place));
                }
            }
        }
    }

    fn send_messages(&mut self) {
        for from in 0..IDS.len() {
            for message in std::mem::take(&mut self.nodes[from].outbox) {
                let Some(to) = IDS.iter().position(|id| *id == message.to) else { continue };
                let arrivals = self.network.send((from, to), self.now, &mut ());
                for at in arrivals.into_iter().flatten() {
                    self.schedule.push(at, Event::Input(to, Input::Message(message.clone())));
                }

                if let Body::Snapshot(snapshot) = &message.body {
                    let arrived = arrivals[0].map(|_| snapshot.at);
                    let at = arrivals[0].unwrap_or(self.now) + TICK;
                    let outcome = Input::SnapshotSent { to: message.to, arrived };
                    self.schedule.push(at, Event::Input(from, outcome));
                }
            }
        }
    }
}

/// Draws a command of arbitrary bytes, which may be empty.
fn command(rng: &mut Rng) -> Command {
    let length = rng.pick(&[0, 1, 8, 8, 30, 30, 30, 600]);
    let bytes: Vec<u8> = (0..length).map(|_| rng.next().to_le_bytes()[0]).collect();
    bytes.into()
}

/// Draws a membership change. The core may reject it, for example if a new voter lags.
fn config_change(cluster: &ClusterConfig, rng: &mut Rng) -> ConfigChange {
    let id = rng.pick(&IDS);
    if !cluster.is_member(id) {
        return ConfigChange::AddLearner(id);
    }
    if !cluster.is_voter(id) && rng.coin() {
        return ConfigChange::Promote(id);
    }

    // With fewer voters, most faults would stop the cluster.
    let mut others: Vec<NodeId> = cluster.members().collect();
    let mut voters = BTreeSet::new();
    while voters.len() < INITIAL_VOTERS && !others.is_empty() {
        voters.insert(others.swap_remove(rng.place(others.len())));
    }
    let learners = others.into_iter().filter(|_| rng.chance(700)).collect();
    ConfigChange::Replace { voters, learners }
}
