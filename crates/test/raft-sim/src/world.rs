//! [`World`]: a whole cluster, its clients and its faults, on one thread. The simulation advances
//! only through the events in its queue, each of which is one step.
//!
//! `drive` runs one step of a node, `inject` injects faults, and `recovery` checks liveness at the
//! end of a run. A node is identified by its index in [`World::nodes`].

use raft_core::{Action, Input, Message, Time};

use crate::asked::Occasion;
use crate::clients::{ClientRequest, Clients};
use crate::coverage::{Coverage, Mark};
use crate::driver_mutations::DriverMutation;
use crate::faults::Fault;
use crate::linearizability;
use crate::nemesis::Nemesis;
use crate::network::{self, Network};
use crate::node::{self, Node, index_of};
use crate::operator::Operator;
use crate::oracle::Oracle;
use crate::queue::{Event, Queue};
use crate::recovery::Recovery;
use crate::scenario::Scenario;
use crate::snapshots::SnapshotSender;
use crate::trace::Trace;
use crate::violation::{Checked, Violation};

/// The maximum number of inputs that wait for a paused process. Further messages are lost.
const MAX_INBOX: usize = 64;

/// The number of scheduled events above which new messages are lost.
const MAX_QUEUE: usize = 20_000;

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) now: Time,
    pub(crate) steps: u64,
    pub(crate) queue: Queue,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) clients: Clients,
    pub(crate) nemesis: Nemesis,
    pub(crate) operator: Operator,
    pub(crate) snapshot_sender: SnapshotSender,
    pub(crate) oracle: Oracle,
    /// A fault that waits for the next election.
    pub(crate) at_election: Option<Fault>,
    /// Set once the faults have stopped.
    pub(crate) recovery: Option<Recovery>,
    pub(crate) coverage: Coverage,
    pub(crate) trace: Trace,
    /// A buffer for the actions of one step, reused to avoid allocations.
    pub(crate) actions: Vec<Action>,
}

impl World {
    pub(crate) fn new(scenario: &Scenario, is_traced: bool) -> Self {
        Self {
            now: Time::ZERO,
            steps: 0,
            queue: Queue::default(),
            nodes: (0..scenario.seats()).map(|at| Node::new(scenario, at)).collect(),
            network: network::of(scenario),
            clients: Clients::new(scenario),
            nemesis: Nemesis::new(scenario),
            operator: Operator::new(scenario),
            snapshot_sender: SnapshotSender::new(scenario),
            oracle: Oracle::new(node::bootstrap_members(scenario)),
            at_election: None,
            recovery: None,
            coverage: Coverage::default(),
            trace: Trace::new(is_traced),
            actions: Vec::new(),
            scenario: scenario.clone(),
        }
    }

    /// Runs the cluster with faults, lets it recover, and checks the history of the clients.
    pub(crate) fn run(&mut self) -> Checked {
        for at in 0..self.nodes.len() {
            self.restart(at)?;
        }
        for client in 0..self.clients.count() {
            self.think(client);
        }
        for fault in self.scenario.faults.iter().filter(|fault| fault.strikes()) {
            self.schedule_fault(fault);
        }

        while self.steps < self.scenario.steps {
            self.step()?;
        }

        self.recover()?;
        self.check_history()
    }

    pub(crate) fn step(&mut self) -> Checked {
        let Some((at, event)) = self.queue.pop() else {
            let detail = format!("nothing is under way after {} events", self.steps);
            return Err(Violation { rule: "a cluster is never still for ever", detail });
        };
        self.now = at;
        self.handle(event)
    }

    fn handle(&mut self, event: Event) -> Checked {
        // `timer` counts its own step, because a timer that fires early is not a step.
        if let Event::Wake(at) = event {
            return self.timer(at);
        }

        self.steps += 1;
        match event {
            Event::Wake(at) => self.timer(at),
            Event::Arrival { message, sent } => self.arrive(message, sent),
            Event::DiskDone { node, start } => self.disk_done(node, start),
            Event::Client(client) => self.ask(client),
            Event::Stranded { node, until } => self.ask_stranded(node, until),
            Event::Campaign(at) => self.call_election(at),
            Event::ClientTimeout(operation) => {
                let client = self.clients.give_up(operation);
                self.release(client);
                Ok(())
            }
            Event::Strike(fault) => self.strike(fault),
            Event::StrikeElected(fault, at) => self.strike_elected(fault, at),
            Event::Heal(links) => {
                self.heal(links);
                Ok(())
            }
            Event::Lag(lag) => {
                self.lag(lag);
                Ok(())
            }
            Event::CatchUp(at) => {
                self.network.catch_up(at);
                Ok(())
            }
            Event::DamageAgain(at) => self.damage_again(at),
            Event::Restart(at) => self.restart(at),
            Event::Resume(at) => self.resume(at),
            Event::Probe => self.probe(),
            Event::Compact(at) => self.suggest_compaction(at),
            Event::SnapshotTransfer { transfer, sent } => self.deliver(transfer, sent),
            Event::Receipt(receipt) => self.take_receipt(&receipt),
            Event::Installed { node, start } => self.end_install(node, start),
        }
    }

    pub(crate) fn send(&mut self, message: Message) {
        let link = (index_of(message.from), index_of(message.to));
        if self.queue.len() > MAX_QUEUE {
            return;
        }

        // A stale response may overtake the real response to this request.
        if let Some(old) = self.nodes[link.0].replays.response_to(&message.body)
            && self.recovery.is_none()
            && self.network.replays_now()
        {
            self.coverage.reach(Mark::MessageRepeated);
            let replay = Event::Arrival { message: old.clone(), sent: self.now };
            self.queue.push(self.now, replay);
        }

        let [first, second] = self.network.transmit(link, &message, self.now, &mut self.coverage);
        let sent = self.now;
        if let Some(at) = second {
            self.queue.push(at, Event::Arrival { message: message.clone(), sent });
        }
        if let Some(at) = first {
            self.queue.push(at, Event::Arrival { message, sent });
        }
    }

    fn arrive(&mut self, message: Message, sent: Time) -> Checked {
        let from = index_of(message.from);
        let to = index_of(message.to);
        if !self.network.delivers((from, to), sent) || self.nodes[to].raft.is_none() {
            if let Some(more) = self.network.hold_back(&mut self.coverage) {
                self.queue.push(self.now + more, Event::Arrival { message, sent });
            }
            return Ok(());
        }
        if self.nodes[to].is_paused && self.nodes[to].inbox.len() >= MAX_INBOX {
            self.coverage.reach(Mark::InboxFull);
            return Ok(());
        }

        if let Some(rng) = self.network.repeats() {
            self.nodes[to].replays.hear(&message, rng);
        }
        self.input(to, Input::Message(message))
    }

    /// Redelivers responses that a node received before its restart, within an election timeout.
    pub(crate) fn replay_old_responses(&mut self, node_index: usize) {
        if self.recovery.is_some() {
            return;
        }

        for message in self.nodes[node_index].replays.iter() {
            self.coverage.reach(Mark::MessageRepeated);
            let due = self.now + self.network.replays_after(self.scenario.timing.election_max);
            self.queue.push(due, Event::Arrival { message: message.clone(), sent: self.now });
        }
    }

    /// Delivers input to a node. A paused node queues the input, and a node that is down loses it.
    pub(crate) fn input(&mut self, node_index: usize, input: Input) -> Checked {
        let node = &mut self.nodes[node_index];
        if node.raft.is_none() {
            return Ok(());
        }
        if node.is_paused {
            node.inbox.push_back(input);
            return Ok(());
        }
        self.drive(node_index, input)
    }

    /// The node that leads the latest term, if its process runs.
    pub(crate) fn leader(&self) -> Option<usize> {
        let running = (0..self.nodes.len()).filter(|node_index| self.nodes[*node_index].runs());
        let leads = |node_index: &usize| {
            let node = &self.nodes[*node_index];
            node.seen.leads && self.oracle.leader_of(node.seen.led) == Some(node.id)
        };
        running.filter(leads).max_by_key(|node_index| self.nodes[*node_index].seen.led)
    }

    /// Returns the circumstances of a request that is sent to this node now.
    pub(crate) fn occasion(&self, node_index: usize) -> Occasion {
        let Node { id, start, .. } = self.nodes[node_index];
        Occasion { node: id, start, at: self.steps, floor: self.oracle.commit() }
    }

    /// Schedules the next request of a client, after a random think time.
    pub(crate) fn think(&mut self, client: usize) {
        if self.recovery.is_none() && !self.clients.is_done() {
            let at = self.now + self.clients.think();
            self.queue.push(at, Event::Client(client));
        }
    }

    /// Lets a client whose operations have all completed continue, if there is such a client.
    pub(crate) fn release(&mut self, client: Option<usize>) {
        if let Some(client) = client {
            self.think(client);
        }
    }

    fn ask(&mut self, client: usize) -> Checked {
        if self.recovery.is_some() || self.clients.is_done() {
            return Ok(());
        }

        let leader = self.leader();
        let node_index = self.clients.choose(&self.nodes, leader);
        let node_index = self.clients.misled(&self.nodes).unwrap_or(node_index);
        let node = &self.nodes[node_index];
        if node.raft.is_none() {
            // The connection is refused, so no operation enters the history.
            self.think(client);
            return Ok(());
        }

        let occasion = self.occasion(node_index);
        let ClientRequest { input, operations } = self.clients.ask(client, occasion);
        for operation in operations.clone() {
            let gives_up = self.now + self.scenario.workload.timeout;
            self.queue.push(gives_up, Event::ClientTimeout(operation));
        }

        if self.scenario.has(DriverMutation::StaleRead) && matches!(input, Input::Read(..)) {
            self.clients.serve_stale_read(
                operations.start,
                &self.nodes[node_index].machine,
                self.steps,
            );
            self.think(client);
            return Ok(());
        }
        self.input(node_index, input)
    }

    /// If lease reads are enabled, starts a *stranded* client: one that can reach only this leader,
    /// and keeps reading there for longer than a lease can last.
    pub(crate) fn start_stranded_client(&mut self, node_index: usize) {
        if self.scenario.lease_drift.is_some() {
            let until = self.now + 2 * self.scenario.timing.election_max;
            self.queue.push(self.now, Event::Stranded { node: node_index, until });
        }
    }

    fn ask_stranded(&mut self, node_index: usize, until: Time) -> Checked {
        if self.recovery.is_some() || self.now > until || self.nodes[node_index].raft.is_none() {
            return Ok(());
        }

        let again = self.now + self.clients.think_stranded(self.scenario.timing.election_min);
        self.queue.push(again, Event::Stranded { node: node_index, until });

        self.coverage.reach(Mark::StrandedRead);
        let occasion = self.occasion(node_index);
        let input = self.clients.read_stranded(occasion);
        self.input(node_index, input)
    }

    /// Checks that the history of the clients is linearizable.
    fn check_history(&mut self) -> Checked {
        let history = self.clients.history(&mut self.coverage);
        self.coverage.reach(Mark::HistoryChecked);
        linearizability::check(&history).map_err(|refusal| Violation {
            rule: "the history of the clients is linearizable",
            detail: refusal.to_string(),
        })
    }
}
