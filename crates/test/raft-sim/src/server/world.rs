//! [`World`]: a whole cluster of servers, their clients and their faults, on one thread.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kv_node::replica::Event;
use raft_core::{Message, NodeId, Position, Time};
use raft_node_sim::parts::conditions::Conditions;

use super::Tally;
use super::clients::Clients;
use super::faults;
use super::host::{SimClock, lock};
use super::ledger::Ledger;
use super::mirrors::Mirrors;
use super::node::{End, Node, NodeFailure, broken, client_address};
use super::plan::Plan;
use super::recovery::Recovery;
use super::schedule::{Schedule, ScheduledEvent};
use super::sessions::Sessions;
use super::snapshots::{Receipt, Transfer};
use super::users::Users;
use super::watchers::{WATCHERS, Watchers};
use crate::network::{self, Network};
use crate::node::index_of;
use crate::rng::Rng;
use crate::show;
use crate::trace::Trace;
use crate::violation::{Checked, Violation};

/// A run with more steps than this is considered stuck.
const MAX_STEPS: u64 = 3_000_000;

#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) now: Time,
    /// The nodes' view of `now`.
    clock: Arc<SimClock>,
    pub(super) steps: u64,
    pub(super) schedule: Schedule,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
    pub(super) clients: Clients,
    pub(super) ledger: Ledger,
    /// The size of every command that was written to a log.
    pub(super) command_bytes: BTreeMap<Position, usize>,
    pub(super) sessions: Sessions,
    pub(super) users: Users,
    pub(super) watchers: Watchers,
    pub(super) mirrors: Mirrors,
    pub(super) rng: Rng,
    /// Draws the changes of the members.
    pub(super) operator: Rng,
    /// The snapshot transfers in progress, by number.
    pub(super) transfers: BTreeMap<u64, Transfer>,
    /// The number of the latest snapshot transfer.
    pub(super) last_transfer: u64,
    pub(super) receipts: Vec<Receipt>,
    /// Set once the faults have stopped.
    pub(super) recovery: Option<Recovery>,
    /// The slow hardware on which the run ends.
    pub(super) conditions: Option<Conditions>,
    pub(super) tally: Tally,
    pub(super) trace: Trace,
    /// The `Instant` that stands for the start of the run. Only differences from it matter, so the
    /// run stays deterministic.
    pub(super) base: Instant,
}

impl World {
    pub(super) fn new(plan: &Plan, is_traced: bool) -> Self {
        let lateness = Duration::from_secs(1);
        Self {
            now: Time::ZERO,
            clock: Arc::new(SimClock(Mutex::new(Time::ZERO))),
            steps: 0,
            schedule: Schedule::default(),
            nodes: (0..plan.nodes + plan.spares).map(|at| Node::new(plan, at)).collect(),
            network: network::with(plan.seed, plan.network, plan.faults, lateness),
            clients: Clients::new(plan),
            ledger: Ledger::new(plan),
            command_bytes: BTreeMap::new(),
            sessions: Sessions::new(plan),
            users: Users::new(plan),
            watchers: Watchers::new(plan),
            mirrors: Mirrors::new(plan),
            rng: faults::rng(plan.seed),
            operator: Rng::new(plan.seed, "operator"),
            transfers: BTreeMap::new(),
            last_transfer: 0,
            receipts: Vec::new(),
            recovery: None,
            conditions: None,
            tally: Tally::default(),
            trace: Trace::new(is_traced),
            base: Instant::now(),
            plan: plan.clone(),
        }
    }

    /// Runs the cluster with faults, lets it recover, and makes the final checks.
    pub(super) fn run(&mut self) -> Checked {
        for at in 0..self.nodes.len() {
            self.start(at)?;
        }
        if let Some(standby) = self.plan.standby {
            self.attach(standby)?;
        }
        for client in 0..self.clients.count() {
            self.think(client);
        }
        for watcher in 0..WATCHERS {
            self.watch(watcher)?;
        }

        self.schedule_after(self.plan.gap, ScheduledEvent::Strike);
        if self.plan.spares > 0 {
            self.schedule_after(self.plan.gap, ScheduledEvent::Operate);
        }
        if self.plan.changes_settings {
            self.configure()?;
        }
        if self.plan.has_quotas {
            self.change_quota()?;
        }
        if self.plan.has_users {
            self.administer()?;
        }
        self.schedule_after(self.plan.span / 6, ScheduledEvent::Upgrade);

        self.run_for(self.plan.span)?;
        self.begin_recovery()?;
        while !self.handle_next_event()? {}
        self.aftermath()?;
        self.run_on_slow_hardware()?;

        for at in 0..self.nodes.len() {
            self.count_reads(at);
        }
        Ok(())
    }

    /// Handles events until this much simulated time has passed.
    pub(super) fn run_for(&mut self, span: Duration) -> Checked {
        let ends = self.now + span;
        while self.now < ends {
            self.handle_next_event()?;
        }
        Ok(())
    }

    /// Handles the next event. Returns true if that is a probe which finds the cluster recovered.
    pub(super) fn handle_next_event(&mut self) -> Result<bool, Violation> {
        let Some((node_index, event)) = self.schedule.pop() else {
            let detail = format!("after {} steps", self.steps);
            return Err(Violation { rule: "a cluster is never still for ever", detail });
        };

        self.now = node_index;
        self.steps += 1;
        *lock(&self.clock.0) = node_index;
        if self.steps > MAX_STEPS {
            let detail = format!("at {node_index:?}");
            return Err(Violation { rule: "a run comes to its end", detail });
        }

        match event {
            ScheduledEvent::Arrival { message, sent } => self.deliver_message(message, sent)?,
            ScheduledEvent::Step { at: node_index, start, step } => {
                if self.nodes[node_index].runs(start) {
                    self.step(node_index, step)?;
                }
            }
            ScheduledEvent::Ask(client) => self.ask(client)?,
            ScheduledEvent::Watch(watcher) => self.watch(watcher)?,
            ScheduledEvent::Mirror(mirror) => self.mirror(mirror)?,
            ScheduledEvent::ClientTimeout(number) => self.time_out(number),
            ScheduledEvent::Piece(transfer) => self.deliver_piece(transfer)?,
            ScheduledEvent::Operate => self.operate()?,
            ScheduledEvent::Configure => self.configure()?,
            ScheduledEvent::ChangeQuota => self.change_quota()?,
            ScheduledEvent::Administer => self.administer()?,
            ScheduledEvent::Upgrade => self.upgrade_next()?,
            ScheduledEvent::Strike => self.inject_fault()?,
            ScheduledEvent::FaultEnd(end) => self.heal(&end)?,
            ScheduledEvent::Probe => return self.probe(),
        }

        self.deliver_receipts()?;
        self.check_level()?;
        Ok(false)
    }

    pub(super) fn schedule_after(&mut self, after: Duration, event: ScheduledEvent) {
        self.schedule.push(self.now + after, event);
    }

    /// Adds a line to the trace, if the run is traced.
    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now, line);
    }

    pub(super) fn send(&mut self, message: &Message) {
        let link = (index_of(message.from), index_of(message.to));
        let sent = self.now;
        let arrivals = self.network.transmit(link, message, self.now, &mut ());
        for at in arrivals.into_iter().flatten() {
            self.schedule.push(at, ScheduledEvent::Arrival { message: message.clone(), sent });
        }
    }

    fn deliver_message(&mut self, message: Message, sent: Time) -> Checked {
        let from = index_of(message.from);
        let to = index_of(message.to);
        if !self.network.delivers((from, to), sent) {
            return Ok(());
        }

        self.trace.note(self.now, || format!("{} hears {}", message.to, show::message(&message)));
        self.turn(to, vec![Event::Message(message)])
    }

    /// Returns the node with the highest term among those that consider themselves the leader.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |node_index: &usize| {
            let process = self.nodes[*node_index].process.as_ref();
            process.filter(|process| process.leads).map(|it| it.replica.raft().term())
        };
        (0..self.nodes.len()).filter(|node_index| leads(node_index).is_some()).max_by_key(leads)
    }

    /// Starts a node that is in use and down. A start that fails on a full disk is retried later.
    pub(super) fn start(&mut self, node_index: usize) -> Checked {
        if self.nodes[node_index].process.is_some() || !self.nodes[node_index].is_used {
            return Ok(());
        }

        match self.nodes[node_index].start(&self.plan, &self.clock) {
            Ok(()) => {}
            Err(NodeFailure::System(why)) if self.nodes[node_index].is_bounded => {
                self.tally.reach("starts without room");
                self.note(|| format!("node {} does not start: {why}", node_index + 1));
                if self.recovery.is_some() {
                    self.nodes[node_index].set_free_space(None);
                }
                self.schedule_start(node_index, Duration::from_millis(500));
                return Ok(());
            }
            Err(NodeFailure::System(detail)) => {
                let rule = "a node starts where there is room";
                return Err(Violation { rule, detail });
            }
            Err(NodeFailure::Damaged(error)) => {
                return self.give_up(node_index, broken(error.to_string()));
            }
            Err(NodeFailure::Broken(violation)) => return Err(violation),
        }

        self.note(|| format!("node {} starts", node_index + 1));
        let Some(process) = &self.nodes[node_index].process else { return Ok(()) };
        if process.replica.raft().status().recovering {
            self.tally.reach("starts with a repaired log");
        }
        self.ledger.check_digest(node_index, process.applier.store().digest())?;

        self.schedule_check(node_index);
        // The notice of the settings is always queued, so the event loop gets its first turn.
        self.dispatch_queued(node_index, Vec::new())?;
        self.connect(node_index)
    }

    /// Connects a node that has just started with all running nodes, in both directions.
    fn connect(&mut self, node_index: usize) -> Checked {
        let running = |node: &usize| *node != node_index && self.nodes[*node].process.is_some();
        let others: Vec<usize> = (0..self.nodes.len()).filter(running).collect();
        for other in others {
            for (node, peer) in [(node_index, other), (other, node_index)] {
                let feature_level = self.announced_level(&self.nodes[peer]);
                let peer = self.nodes[peer].id;
                let client_address = Some(client_address(peer));
                let introduced = Event::Introduced { peer, feature_level };
                self.turn(node, vec![introduced, Event::Connected { peer, client_address }])?;
            }
        }
        Ok(())
    }

    /// Terminates a node's process, along with its snapshot transfers and pending requests.
    pub(super) fn end(&mut self, node_index: usize, end: End) -> Checked {
        let Some(start) = self.nodes[node_index].process.as_ref().map(|process| process.start)
        else {
            return Ok(());
        };

        self.note(|| format!("the process of node {} ends: {end:?}", node_index + 1));
        self.count_reads(node_index);
        self.break_transfers(node_index);
        self.nodes[node_index].end(end, &mut self.rng);
        self.forget_requests(node_index, start)?;

        // Only some of the nodes notice the exit immediately.
        let gone = self.nodes[node_index].id;
        for other in 0..self.nodes.len() {
            if other != node_index && self.rng.coin() {
                self.suspect(other, gone);
                self.turn(other, vec![Event::Unreachable(gone)])?;
            }
        }
        Ok(())
    }

    /// Tells a node that the host of `peer` refuses connections.
    fn suspect(&mut self, node_index: usize, peer: NodeId) {
        let now = self.now;
        let Some(process) = self.process(node_index).filter(|it| it.pause.is_none()) else {
            return;
        };
        let deadline = process.replica.deadline();
        process.replica.suspect(now, peer);
        if process.replica.deadline() < deadline {
            self.tally.reach("leaders suspected to have died");
        }
    }

    /// Adds the read counters of a process to the tally. Call this once, when the process ends.
    fn count_reads(&mut self, node_index: usize) {
        let Some(process) = &self.nodes[node_index].process else { return };
        let counts = process.applier.read_counts();
        for (what, count) in [
            ("reads that waited for memory", counts.waited_for_memory),
            ("reads in slices", counts.sliced),
            ("long reads that waited for their turn", counts.waited_for_turn),
        ] {
            (0..count).for_each(|_| self.tally.reach(what));
        }
    }

    /// Shuts a server down gracefully, and schedules its restart.
    pub(super) fn ask_to_stop(&mut self, node_index: usize, lasts: Duration) -> Checked {
        let Some(process) = self.process(node_index).filter(|it| it.pause.is_none()) else {
            return Ok(());
        };
        process.is_stopping = true;
        self.schedule_start(node_index, Duration::from_secs(3) + lasts);
        self.turn(node_index, vec![Event::Stop])
    }
}
