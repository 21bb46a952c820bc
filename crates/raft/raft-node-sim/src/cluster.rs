//! [`Cluster`]: the nodes, the network and the clients on one thread. What a real node has threads
//! and sockets for is an event here.
//!
//! A node is identified by its index in [`Cluster::nodes`]: `node_index`, or `at` in an event that
//! happens at that node. Each process of a node has a new *incarnation* number, so that the events
//! of a process that has exited are ignored.

use std::time::Duration;

use raft_core::{ClusterConfig, Entries, Index, Message, NodeId, Payload, RoleKind, Time};
use raft_node::replica::{ApplyWork, Effect, Event};
use raft_node::simulation::NodeCommand;
use raft_storage::thread::{LogEvent, LogRequest};

use crate::clients::ClientRequest;
use crate::faults::{self, Fault, FaultEnd};
use crate::ledger::{Ledger, command};
use crate::node::{Crash, Duty, NeedsSnapshots, Node, SimApplication};
use crate::operator::Operator;
use crate::parts::conditions::{Conditions, check_progress};
use crate::parts::network::Network;
use crate::parts::rng::Rng;
use crate::parts::schedule::Schedule;
use crate::parts::tally::Tally;
use crate::parts::trace::Trace;
use crate::parts::violation::{Checked, Violation, check};
use crate::program::Program;
use crate::snapshots::Transfer;
use crate::upgrade::OLD;

/// How long a cluster may take to serve its clients and converge once the faults have stopped.
const RECOVERY_TIME: Duration = Duration::from_mins(2);

/// How often a node saves its state after it has applied commands, in a thousand times.
const SAVES_PER_MILLE: u64 = 100;

/// An event in the schedule of the simulation.
pub(crate) enum SimEvent {
    /// A message arrives that was sent at this time.
    Message {
        message: Message,
        sent: Time,
    },
    /// The timer of a process goes off, unless it was set again.
    Wake {
        /// The index of the node.
        at: usize,
        incarnation: u64,
        due: Time,
    },
    /// The log thread of a process completes its next requests.
    Log {
        /// The index of the node.
        at: usize,
        incarnation: u64,
    },
    /// The apply thread of a process drains its queue.
    Apply {
        /// The index of the node.
        at: usize,
        incarnation: u64,
    },
    /// The event loop of a process receives `event`.
    Notify {
        /// The index of the node.
        at: usize,
        incarnation: u64,
        event: Event<SimApplication>,
    },
    /// A snapshot arrives that was sent at this time.
    Snapshot {
        transfer: Transfer,
        sent: Time,
    },
    /// A process looks for the peers to which it is not connected.
    Discover {
        /// The index of the node.
        at: usize,
        incarnation: u64,
    },
    /// The operator takes the next step.
    Operate,
    /// The operator starts a node that was stopped.
    Resume(usize),
    /// This client sends its next request.
    SendRequest(usize),
    /// The client of this request waits no longer.
    GiveUp(usize),
    /// A node restarts with the other version of the program.
    Upgrade,
    /// The next fault begins.
    InjectFault,
    FaultEnd(FaultEnd),
}

impl SimEvent {
    /// Returns true if this event cannot happen while the process of `node` is paused.
    fn waits_for(&self, node: usize) -> bool {
        match self {
            Self::Message { message, .. } => index_of(message.to) == node,
            Self::Wake { at, .. }
            | Self::Log { at, .. }
            | Self::Apply { at, .. }
            | Self::Notify { at, .. }
            | Self::Discover { at, .. } => *at == node,
            // The client has not chosen its node yet.
            Self::SendRequest(_) => true,
            _ => false,
        }
    }
}

pub(crate) struct Cluster<'a> {
    pub(crate) seed: u64,
    pub(crate) now: Time,
    schedule: Schedule<SimEvent>,

    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) faults: Vec<Fault>,
    pub(crate) operator: Operator,

    /// The commands that the initial members have applied before the log begins.
    initial_commands: Vec<Vec<u8>>,
    pub(crate) ledger: Ledger,
    /// All client requests, indexed by their number.
    pub(crate) requests: Vec<ClientRequest>,
    /// The highest log index at which a request has succeeded.
    pub(crate) acknowledged_up_to: Index,
    /// Whether the command of each client was acknowledged since all faults are over.
    pub(crate) served: Vec<bool>,

    /// When all faults ended.
    calm_since: Option<Time>,
    /// The slow hardware on which the run ends.
    pub(crate) conditions: Option<Conditions>,
    /// The node that was paused last, and the end of that pause.
    pub(crate) pause: Option<(usize, Time)>,

    pub(crate) rng: Rng,
    /// Generates only the commands, so that the program's generator does not disturb other draws.
    pub(crate) commands: Rng,
    pub(crate) reached: Tally,
    trace: Trace,

    /// One version, or the old and the new one.
    pub(crate) programs: &'a [Program<'a>],
    /// The index of the oldest version in `programs` that a node may still run.
    pub(crate) oldest_program: usize,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(seed: u64, programs: &'a [Program<'a>], trace: Trace) -> Self {
        let mut rng = Rng::new(seed, "cluster");
        let (traits, is_ordered) = faults::draw_network(&mut rng);
        let node_count = rng.pick(&[1, 3, 3, 3, 5]);
        let initial_members = ClusterConfig::of_voters((1..=node_count).map(NodeId::new));
        let is_operated = rng.coin();

        // A member that the operator adds cannot get these commands from the log. They test that
        // the member starts from a snapshot.
        let mut commands = Rng::new(seed, "commands");
        let length = if is_operated { 5 } else { 0 };
        let initial_commands: Vec<_> =
            (0..length).map(|_| (programs[OLD].command)(&mut commands)).collect();

        let node = |id| Node::new(seed, id, initial_members.clone(), OLD);
        Self {
            seed,
            now: Time::ZERO,
            schedule: Schedule::default(),
            nodes: initial_members.members().map(node).collect(),
            network: Network::new(seed, traits, is_ordered, Duration::from_secs(1)),
            faults: Fault::draw(&mut rng),
            operator: if is_operated { Operator::present() } else { Operator::absent() },
            ledger: Ledger::new(
                programs.iter().map(|it| it.after(&initial_commands)),
                initial_members,
            ),
            initial_commands,
            requests: Vec::new(),
            acknowledged_up_to: Index::ZERO,
            served: vec![false; rng.pick(&[2, 5])],
            calm_since: None,
            conditions: None,
            pause: None,
            rng,
            commands,
            reached: Tally::default(),
            trace,
            programs,
            oldest_program: OLD,
        }
    }

    pub(crate) fn into_report(self) -> (Tally, Vec<String>) {
        (self.reached, self.trace.into_lines())
    }

    /// Runs the cluster with faults, and then without, until every client was served and all nodes
    /// have the same state. Finally, runs the cluster on slow hardware.
    pub(crate) fn run(&mut self) -> Checked {
        self.restart_with_current_settings(0..self.nodes.len())?;
        self.schedule_operator();
        self.schedule_upgrade();
        for client in 0..self.served.len() {
            self.schedule_request(client);
        }
        self.schedule_fault();

        let calm_from = self.now + Duration::from_secs(self.rng.pick(&[2, 5, 10]));
        while !self.is_over() {
            if !self.is_calm() && self.now >= calm_from {
                self.calm_down()?;
            }
            self.step()?;

            let is_late =
                self.calm_since.is_some_and(|since| self.now.since(since) > RECOVERY_TIME);
            check(!is_late, "the cluster makes progress once the faults stop", || {
                let applied = self.nodes.iter().map(Node::applied).collect::<Vec<_>>();
                format!("the nodes have applied {applied:?} of {}", self.ledger.last())
            })?;
        }

        check_progress(self, self.seed)
    }

    /// Handles the next event. An event of a paused node waits for the end of the pause.
    pub(crate) fn step(&mut self) -> Checked {
        let Some((at, event)) = self.schedule.pop() else {
            let detail = format!("nothing is scheduled after {:?}", self.now);
            return Err(Violation { rule: "a cluster is never still for ever", detail });
        };
        self.now = at;

        if let Some((paused, until)) = self.pause
            && self.now < until
            && event.waits_for(paused)
        {
            self.schedule.push(until, event);
            return Ok(());
        }
        self.handle(event)
    }

    fn handle(&mut self, event: SimEvent) -> Checked {
        match event {
            SimEvent::Message { message, sent } => {
                let link = (index_of(message.from), index_of(message.to));
                let delivers = self.admits(link) && self.network.delivers(link, sent);
                if delivers { self.turn(link.1, vec![Event::Message(message)]) } else { Ok(()) }
            }
            SimEvent::Wake { at: node_index, incarnation, due } => {
                let is_due = self.nodes[node_index].runs(incarnation)
                    && self.nodes[node_index]
                        .process
                        .as_ref()
                        .is_some_and(|it| it.wakes_at == Some(due));
                if is_due { self.turn(node_index, vec![Event::Wake]) } else { Ok(()) }
            }
            SimEvent::Log { at: node_index, incarnation }
                if self.nodes[node_index].runs(incarnation) =>
            {
                self.write_log(node_index)
            }
            SimEvent::Apply { at: node_index, incarnation }
                if self.nodes[node_index].runs(incarnation) =>
            {
                self.apply(node_index)
            }
            SimEvent::Notify { at: node_index, incarnation, event }
                if self.nodes[node_index].runs(incarnation) =>
            {
                self.turn(node_index, vec![event])
            }
            SimEvent::Discover { at: node_index, incarnation }
                if self.nodes[node_index].runs(incarnation) =>
            {
                self.discover(node_index)
            }
            // The process for which the event was scheduled has exited.
            SimEvent::Log { .. }
            | SimEvent::Apply { .. }
            | SimEvent::Notify { .. }
            | SimEvent::Discover { .. } => Ok(()),
            SimEvent::Operate => self.operate(),
            SimEvent::Resume(node_index) => self.resume(node_index),
            SimEvent::Snapshot { transfer, sent } => self.snapshot_arrives(transfer, sent),
            SimEvent::SendRequest(client) => self.send_request(client),
            SimEvent::GiveUp(number) => {
                self.give_up(number);
                Ok(())
            }
            SimEvent::Upgrade => self.upgrade(),
            SimEvent::InjectFault => self.inject_fault(),
            SimEvent::FaultEnd(end) => self.heal(end),
        }
    }

    pub(crate) fn schedule_after(&mut self, after: Duration, event: SimEvent) {
        self.schedule.push(self.now + after, event);
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now, line);
    }

    /// Returns true if all faults are over.
    pub(crate) fn is_calm(&self) -> bool {
        self.calm_since.is_some()
    }

    /// Returns true if a write of this client has succeeded since the faults stopped.
    pub(crate) fn is_served(&self, client: usize) -> bool {
        self.served[client]
    }

    fn is_over(&self) -> bool {
        let last = self.ledger.last();
        let mut members = self.nodes.iter().filter(|node| node.duty != Duty::Removed);
        self.served.iter().all(|is_served| *is_served)
            && self.operator.is_idle()
            && !self.is_upgrading()
            && members.all(|node| node.applied() == Some(last))
    }

    /// Stops all faults, and restarts the members that are down.
    fn calm_down(&mut self) -> Checked {
        self.note(|| "the faults stop".to_owned());
        self.calm_since = Some(self.now);
        self.network.calm_down();
        self.network.lose_nothing();

        for node in &mut self.nodes {
            node.is_slow = false;
        }
        (0..self.nodes.len()).try_for_each(|at| self.resume(at))
    }

    /// Returns the node that leads the latest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let term = |node_index: &usize| {
            let process = self.nodes[*node_index].process.as_ref().filter(|process| process.leads);
            process.map(|process| process.replica.raft().term())
        };
        (0..self.nodes.len()).filter(|node_index| term(node_index).is_some()).max_by_key(term)
    }

    /// Starts the process of a node that is down, unless the operator has stopped it.
    pub(crate) fn start(&mut self, node_index: usize) -> Checked {
        let node = &mut self.nodes[node_index];
        if node.process.is_some() || node.duty != Duty::Runs {
            return Ok(());
        }

        let initial_commands =
            if node.initial_members.voters.is_empty() { &[][..] } else { &self.initial_commands };
        node.start(self.seed, self.now, &self.programs[node.program], initial_commands)?;
        let address = node.address.clone();
        let program = node.program;
        self.note(|| format!("node {} starts at {address}", node_index + 1));

        let Some(process) = &self.nodes[node_index].process else { return Ok(()) };
        if let Some(saved) = &self.nodes[node_index].saved {
            self.ledger.check_state(
                (node_index, program),
                saved.snapshot.at.index,
                &*process.state,
            )?;
            self.reached.reach("restarts from a saved state");
        }

        self.turn(node_index, self.report_peers(node_index))?;
        self.discover(node_index)?;
        (0..self.nodes.len())
            .filter(|other| *other != node_index)
            .try_for_each(|other| self.dial(other))
    }

    /// Returns what the apply thread of a node tells its loop when the members have changed.
    fn report_peers(&self, node_index: usize) -> Vec<Event<SimApplication>> {
        let Node { id, started_with, saved, process: Some(process), .. } = &self.nodes[node_index]
        else {
            return Vec::new();
        };

        let mut events = Vec::new();
        if let Some(saved) = saved.as_ref().filter(|_| process.records.has_members()) {
            events.extend([Event::Notice(NeedsSnapshots), Event::Stored(saved.snapshot.at.index)]);
        }

        let peers = process.records.peers(*id, &process.applied.cluster, started_with);
        events.push(Event::PeersChanged(peers));
        events
    }

    /// Terminates the process of a node.
    pub(crate) fn end(&mut self, node_index: usize, end: Crash) -> Checked {
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };
        if let Some(transfer) = process.arrived.take() {
            self.end_transfer(&transfer, None);
        }

        self.nodes[node_index].end(end, &mut self.rng);
        self.reached.reach("processes ended");

        // Only some of the nodes notice the exit immediately.
        let gone = self.nodes[node_index].id;
        for other in 0..self.nodes.len() {
            if self.rng.coin() {
                if let Some(process) = &mut self.nodes[other].process {
                    process.replica.suspect(self.now, gone);
                }
                self.turn(other, vec![Event::Unreachable(gone)])?;
            }
        }
        Ok(())
    }

    /// Runs one iteration of a node's event loop, and executes its effects.
    pub(crate) fn turn(
        &mut self,
        node_index: usize,
        events: Vec<Event<SimApplication>>,
    ) -> Checked {
        let now = self.now;
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };

        let mut effects = Vec::new();
        for event in events {
            process.silent_peers.observe_event(&event);
            process.replica.handle(now, event, &mut effects);
        }
        process.replica.note_applied(now, process.applied_bytes, &mut effects);
        if now >= process.replica.deadline() {
            process.replica.handle(now, Event::Wake, &mut effects);
        }
        process.replica.end_iteration(now, &mut effects);

        for effect in &effects {
            process.silent_peers.observe_effect(effect);
        }
        process.silent_peers.end_step(process.replica.raft())?;

        // Time passes before the next iteration, even if something is overdue.
        let due = process.replica.deadline().max(now + Duration::from_micros(10));
        if process.wakes_at.replace(due) != Some(due) {
            let incarnation = process.incarnation;
            self.schedule.push(due, SimEvent::Wake { at: node_index, incarnation, due });
        }

        effects.into_iter().try_for_each(|effect| self.execute(node_index, effect))
    }

    fn execute(&mut self, node_index: usize, effect: Effect<SimApplication>) -> Checked {
        match effect {
            Effect::Send(message) => {
                let link = (index_of(message.from), index_of(message.to));
                if !self.is_connected(link) {
                    return Ok(());
                }

                let sent = self.now;
                let arrivals = self.network.transmit(link, &message, sent, &mut ());
                for arrives in arrivals.into_iter().flatten() {
                    let message = message.clone();
                    self.schedule.push(arrives, SimEvent::Message { message, sent });
                }
            }
            Effect::Persist(write) => self.queue_log_request(node_index, LogRequest::Write(write)),
            Effect::ReadLog(read) => self.queue_log_request(node_index, LogRequest::Read(read)),
            Effect::Compact(upto) => self.queue_log_request(node_index, LogRequest::Compact(upto)),
            Effect::Apply(work) => {
                let latency = self.rng.around(Duration::from_micros(800));
                let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };
                process.apply_queue.push_back(work);
                if !process.is_applying {
                    process.is_applying = true;
                    let incarnation = process.incarnation;
                    self.schedule_after(latency, SimEvent::Apply { at: node_index, incarnation });
                }
            }
            Effect::FollowPeers(peers) => self.follow_peers(node_index, &peers),
            Effect::Fail(number, why) => self.failed(number, &why)?,
            Effect::DiscardSnapshot => {
                let process = self.nodes[node_index].process.as_mut();
                if let Some(transfer) = process.and_then(|process| process.arrived.take()) {
                    self.end_transfer(&transfer, None);
                }
            }
            Effect::RoleChanged(change) => {
                let leads = change.role == RoleKind::Leader;
                if let Some(process) = &mut self.nodes[node_index].process {
                    process.leads = leads;
                }
                self.note(|| {
                    format!("node {} is {:?} in {}", node_index + 1, change.role, change.term)
                });
            }
            // The other effects concern diagnostics, full disks and changes to the application.
            _ => {}
        }
        Ok(())
    }

    fn sync_time(&mut self, node_index: usize) -> Duration {
        match self.conditions {
            Some(conditions) => conditions.sync_time(&mut self.rng),
            None => self.nodes[node_index].sync_time(&mut self.rng),
        }
    }

    /// Queues a request for a node's log thread, and wakes the thread if it is idle.
    fn queue_log_request(&mut self, node_index: usize, request: LogRequest) {
        let latency = self.sync_time(node_index);
        let Some(process) = &mut self.nodes[node_index].process else { return };
        process.log_queue.push(request);
        if !process.is_logging {
            process.is_logging = true;
            let incarnation = process.incarnation;
            self.schedule_after(latency, SimEvent::Log { at: node_index, incarnation });
        }
    }

    /// Runs one step of a node's log thread, and reports the results to the event loop.
    fn write_log(&mut self, node_index: usize) -> Checked {
        let latency = self.sync_time(node_index);
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };

        let mut events = Vec::new();
        if let Some(first) = process.log_queue.pop() {
            let next = || process.log_queue.pop();
            let served = process.log.serve(first, next, &mut |event| match event {
                LogEvent::Persisted(id) => events.push(Event::Persisted(id)),
                LogEvent::Read(read) => events.push(Event::LogRead(read)),
                // The disks of this simulation never fill up or fail.
                LogEvent::Room(_) | LogEvent::Failed(_) => {}
            });
            served.map_err(|error| Violation {
                rule: "the log accepts every write",
                detail: error.to_string(),
            })?;
        }

        process.is_logging = !process.log_queue.is_empty();
        if process.is_logging {
            let incarnation = process.incarnation;
            self.schedule_after(latency, SimEvent::Log { at: node_index, incarnation });
        }
        self.turn(node_index, events)
    }

    /// Drains the queue of a node's apply thread, and reports the results to the event loop.
    fn apply(&mut self, node_index: usize) -> Checked {
        let mut events = Vec::new();
        while let Some(work) = self.next_work(node_index) {
            match work {
                ApplyWork::Entries { entries, waiters } => {
                    self.apply_entries(node_index, &entries, waiters)?;
                    if self.apply_member_changes(node_index, &entries)? {
                        events.extend(self.report_peers(node_index));
                    }
                    if self.rng.chance(SAVES_PER_MILLE) {
                        self.save(node_index)?;
                    }
                }
                ApplyWork::Query(query) => match query.deadline.check(self.now) {
                    Ok(()) => {
                        let applied = self.nodes[node_index].applied().unwrap_or_default();
                        self.succeeded(query.waiter, applied)?;
                    }
                    Err(why) => self.failed(query.waiter, &why)?,
                },
                ApplyWork::ReadLog(read) => {
                    self.queue_log_request(node_index, LogRequest::Read(read));
                }
                ApplyWork::SendSnapshot(request) => self.send_snapshot(node_index, &request)?,
                ApplyWork::InstallSnapshot(snapshot) => {
                    let installed = self.install(node_index, &snapshot)?;
                    events.extend(self.report_peers(node_index));
                    events.push(installed);
                }
                // Transfers in flight may continue, because a former leader ignores their outcome.
                ApplyWork::CancelSnapshots => {}
            }
        }

        events.extend(
            self.nodes[node_index]
                .saved
                .as_ref()
                .map(|saved| Event::Stored(saved.snapshot.at.index)),
        );
        self.turn(node_index, events)
    }

    fn next_work(&mut self, node_index: usize) -> Option<ApplyWork<SimApplication>> {
        let process = self.nodes[node_index].process.as_mut()?;
        let work = process.apply_queue.pop_front();
        process.is_applying = work.is_some();
        work
    }

    /// Applies the commands among `entries`, compares the outcome with the ledger, and responds to
    /// the waiting clients.
    fn apply_entries(
        &mut self,
        node_index: usize,
        entries: &Entries,
        waiters: Vec<(Index, usize)>,
    ) -> Checked {
        entries.iter().try_for_each(|entry| self.ledger.apply(node_index, entry))?;
        let node = (node_index, self.nodes[node_index].program);
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };

        let commands = entries.iter().filter_map(|entry| Some((entry.at.index, command(entry)?.1)));
        let (indexes, commands): (Vec<Index>, Vec<&[u8]>) = commands.unzip();
        let results = process.state.apply_batch(&commands);
        process.applied_bytes += entries.size_bytes() as u64;
        check(
            results.len() == commands.len(),
            "`apply_batch` returns a result for every command",
            || format!("it returns {} results for {} commands", results.len(), commands.len()),
        )?;

        if let Some(last) = entries.last_position() {
            process.applied.at = last;
            self.ledger.check_state(node, last.index, &*process.state)?;
        }
        for (index, result) in indexes.into_iter().zip(&results) {
            self.ledger.check_result(node, index, &**result)?;
        }

        waiters.into_iter().try_for_each(|(index, number)| self.succeeded(number, index))
    }

    /// Applies the records and configurations among `entries`. Returns whether there are any.
    fn apply_member_changes(
        &mut self,
        node_index: usize,
        entries: &Entries,
    ) -> Result<bool, Violation> {
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(false) };

        let mut is_changed = false;
        let mut recorded = Vec::new();
        for entry in entries.iter() {
            if let Payload::Config(cluster) = &entry.payload {
                process.records.follow(cluster);
                process.applied.cluster = cluster.clone();
                is_changed = true;
            } else if let Payload::Command(command) = &entry.payload
                && let Ok(NodeCommand::Record { id, member, is_new }) = NodeCommand::decode(command)
            {
                recorded.push((id, member.address.clone()));
                process.records.record(id, member, is_new);
                is_changed = true;
            }
        }

        // The log can only be compacted for a new member once a state is saved.
        if process.records.has_members() && self.nodes[node_index].saved.is_none() {
            self.save(node_index)?;
        }

        for (id, address) in recorded {
            let node = &self.nodes[index_of(id)];
            let is_own = node.address == address || node.former_addresses.contains(&address);
            check(is_own, "a member is recorded at its own address", || {
                format!("{id} is at {}, and is recorded at {address}", node.address)
            })?;
        }
        Ok(is_changed)
    }
}

/// Returns the id of the node with this index in [`Cluster::nodes`].
pub(crate) fn id_of(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1)
}

/// Returns the index of a node in [`Cluster::nodes`].
pub(crate) fn index_of(id: NodeId) -> usize {
    usize::try_from(id.get() - 1).unwrap_or(usize::MAX)
}
