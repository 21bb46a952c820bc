//! [`Cluster`]: the nodes, the network and the clients on one thread. What a real node has threads
//! and sockets for is an event here.

use std::time::Duration;

use raft_core::{ClusterConfig, Entries, Index, Message, NodeId, Payload, RoleKind, Time};
use raft_node::replica::{ApplyWork, Effect, Event};
use raft_node::simulation::NodeCommand;
use raft_storage::thread::{LogEvent, LogRequest};

use crate::clients::Asked;
use crate::faults::{self, Fault, FaultEnd};
use crate::ledger::{Ledger, command};
use crate::node::{Duty, End, Loop, NeedsSnapshots, Node};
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

/// How long a healed cluster may take to go on.
const RECOVERY_TIME: Duration = Duration::from_mins(2);

/// How often a node saves its state after it has applied commands, in a thousand times.
const SAVES_PER_MILLE: u64 = 100;

/// Something that is going to happen.
pub(crate) enum Happening {
    /// A message arrives that was sent at this time.
    Message {
        message: Message,
        sent: Time,
    },
    /// The timer of a process goes off, unless it was set again.
    Wake {
        at: usize,
        start: u64,
        due: Time,
    },
    /// The log of a process has done what it was asked for.
    Log {
        at: usize,
        start: u64,
    },
    /// The apply thread of a process works off its queue.
    Apply {
        at: usize,
        start: u64,
    },
    /// The loop of a process hears this.
    Told {
        at: usize,
        start: u64,
        event: Event<Loop>,
    },
    /// A snapshot arrives that was sent at this time.
    Snapshot {
        transfer: Transfer,
        sent: Time,
    },
    /// A process looks for the peers to which it is not connected.
    Discover {
        at: usize,
        start: u64,
    },
    /// The operator takes the next step.
    Operate,
    /// The operator starts a node that was stopped.
    Resume(usize),
    /// A client asks.
    Ask(usize),
    /// The client of this request waits no longer.
    GiveUp(usize),
    /// A node restarts with the other version of the program.
    Upgrade,
    Strike,
    FaultEnd(FaultEnd),
}

impl Happening {
    /// Returns true if this event cannot happen while the process of `node` is paused.
    fn waits_for(&self, node: usize) -> bool {
        match self {
            Self::Message { message, .. } => seat(message.to) == node,
            Self::Wake { at, .. }
            | Self::Log { at, .. }
            | Self::Apply { at, .. }
            | Self::Told { at, .. }
            | Self::Discover { at, .. } => *at == node,
            // The client has not chosen its node yet.
            Self::Ask(_) => true,
            _ => false,
        }
    }
}

pub(crate) struct Cluster<'a> {
    pub(crate) seed: u64,
    pub(crate) now: Time,
    schedule: Schedule<Happening>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) faults: Vec<Fault>,
    pub(crate) operator: Operator,
    /// The commands that the founders have applied before the log begins.
    prehistory: Vec<Vec<u8>>,
    pub(crate) ledger: Ledger,
    pub(crate) asked: Vec<Asked>,
    /// The last place in the log from which a request was answered.
    pub(crate) answered_up_to: Index,
    /// Whether the command of each client was acknowledged since all faults are over.
    pub(crate) served: Vec<bool>,
    /// When all faults ended.
    calm_since: Option<Time>,
    /// The slow hardware on which the run ends.
    pub(crate) conditions: Option<Conditions>,
    /// The node that was paused last, and the end of that pause.
    pub(crate) pause: Option<(usize, Time)>,
    pub(crate) rng: Rng,
    /// For the commands: what else happens does not depend on them.
    pub(crate) commands: Rng,
    pub(crate) reached: Tally,
    trace: Trace,
    /// One version, or the old and the new one.
    pub(crate) programs: &'a [Program<'a>],
    /// The place of the first of those that a node may still run.
    pub(crate) oldest_program: usize,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(seed: u64, programs: &'a [Program<'a>], is_traced: bool) -> Self {
        let mut rng = Rng::new(seed, "cluster");
        let (traits, is_ordered) = faults::draw_network(&mut rng);
        let founders = ClusterConfig::of_voters((1..=rng.pick(&[1, 3, 3, 3, 5])).map(NodeId::new));
        let (is_operated, mut commands) = (rng.coin(), Rng::new(seed, "commands"));
        let length = if is_operated { 5 } else { 0 };
        let prehistory: Vec<_> =
            (0..length).map(|_| (programs[OLD].command)(&mut commands)).collect();
        let node = |id| Node::new(seed, id, founders.clone(), OLD);
        Self {
            seed,
            now: Time::ZERO,
            schedule: Schedule::default(),
            nodes: founders.members().map(node).collect(),
            network: Network::new(seed, traits, is_ordered, Duration::from_secs(1)),
            faults: Fault::draw(&mut rng),
            operator: Operator::new(is_operated),
            ledger: Ledger::new(programs.iter().map(|it| it.after(&prehistory)), founders),
            prehistory,
            asked: Vec::new(),
            answered_up_to: Index::ZERO,
            served: vec![false; rng.pick(&[2, 5])],
            calm_since: None,
            conditions: None,
            pause: None,
            rng,
            commands,
            reached: Tally::default(),
            trace: Trace::new(is_traced),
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
        self.expect_operator();
        self.expect_upgrade();
        (0..self.served.len()).for_each(|client| self.think(client));
        self.expect_fault();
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
        let Some((at, happening)) = self.schedule.pop() else {
            let detail = format!("nothing is scheduled after {:?}", self.now);
            return Err(Violation { rule: "a cluster is never still for ever", detail });
        };
        self.now = at;

        if let Some((paused, until)) = self.pause
            && self.now < until
            && happening.waits_for(paused)
        {
            self.schedule.push(until, happening);
            return Ok(());
        }
        self.happen(happening)
    }

    fn happen(&mut self, happening: Happening) -> Checked {
        match happening {
            Happening::Message { message, sent } => {
                let link = (seat(message.from), seat(message.to));
                let delivers = self.admits(link) && self.network.delivers(link, sent);
                if delivers { self.turn(link.1, vec![Event::Message(message)]) } else { Ok(()) }
            }
            Happening::Wake { at, start, due } => {
                let is_due = self.nodes[at].runs(start)
                    && self.nodes[at].process.as_ref().is_some_and(|it| it.wakes_at == Some(due));
                if is_due { self.turn(at, vec![Event::Wake]) } else { Ok(()) }
            }
            Happening::Log { at, start } if self.nodes[at].runs(start) => self.write_log(at),
            Happening::Apply { at, start } if self.nodes[at].runs(start) => self.apply(at),
            Happening::Told { at, start, event } if self.nodes[at].runs(start) => {
                self.turn(at, vec![event])
            }
            Happening::Discover { at, start } if self.nodes[at].runs(start) => self.discover(at),
            // The process has ended.
            Happening::Log { .. }
            | Happening::Apply { .. }
            | Happening::Told { .. }
            | Happening::Discover { .. } => Ok(()),
            Happening::Operate => self.operate(),
            Happening::Resume(at) => self.resume(at),
            Happening::Snapshot { transfer, sent } => self.snapshot_arrives(transfer, sent),
            Happening::Ask(client) => self.ask(client),
            Happening::GiveUp(number) => {
                self.give_up(number);
                Ok(())
            }
            Happening::Upgrade => self.upgrade(),
            Happening::Strike => self.strike(),
            Happening::FaultEnd(end) => self.heal(end),
        }
    }

    /// Schedules something.
    pub(crate) fn later(&mut self, after: Duration, happening: Happening) {
        self.schedule.push(self.now + after, happening);
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now, line);
    }

    /// Returns true if all faults are over.
    pub(crate) fn is_calm(&self) -> bool {
        self.calm_since.is_some()
    }

    /// Returns true if a client has nothing more to ask.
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

    fn calm_down(&mut self) -> Checked {
        self.note(|| "the faults stop".to_owned());
        self.calm_since = Some(self.now);
        self.network.calm_down();
        self.network.lose_nothing();
        self.nodes.iter_mut().for_each(|node| node.is_slow = false);
        (0..self.nodes.len()).try_for_each(|at| self.resume(at))
    }

    /// Returns the node that leads the latest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let term = |at: &usize| {
            let process = self.nodes[*at].process.as_ref().filter(|process| process.leads);
            process.map(|process| process.replica.raft().term())
        };
        (0..self.nodes.len()).filter(|at| term(at).is_some()).max_by_key(term)
    }

    /// Starts the process of a node that is down, unless the operator has stopped it.
    pub(crate) fn start(&mut self, at: usize) -> Checked {
        let node = &mut self.nodes[at];
        if node.process.is_some() || node.duty != Duty::Runs {
            return Ok(());
        }
        let prehistory = if node.founders.voters.is_empty() { &[][..] } else { &self.prehistory };
        node.start(self.seed, self.now, &self.programs[node.program], prehistory)?;
        let (address, program) = (node.address.clone(), node.program);
        self.note(|| format!("node {} starts at {address}", at + 1));
        let Some(process) = &self.nodes[at].process else { return Ok(()) };
        if let Some(saved) = &self.nodes[at].saved {
            self.ledger.check_state((at, program), saved.at.at.index, &*process.state)?;
            self.reached.reach("restarts from a saved state");
        }
        self.turn(at, self.report_peers(at))?;
        self.discover(at)?;
        (0..self.nodes.len()).filter(|other| *other != at).try_for_each(|other| self.dial(other))
    }

    /// Returns what the apply thread of a node tells its loop when the members have changed.
    fn report_peers(&self, at: usize) -> Vec<Event<Loop>> {
        let Node { id, started_with, saved, process: Some(process), .. } = &self.nodes[at] else {
            return Vec::new();
        };
        let mut events = Vec::new();
        if let Some(saved) = saved.as_ref().filter(|_| process.records.has_members()) {
            events.extend([Event::Notice(NeedsSnapshots), Event::Stored(saved.at.at.index)]);
        }
        let peers = process.records.peers(*id, &process.at.cluster, started_with);
        events.push(Event::PeersChanged(peers));
        events
    }

    /// Ends the process of a node.
    pub(crate) fn end(&mut self, at: usize, end: End) -> Checked {
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        if let Some(transfer) = process.arrived.take() {
            self.end_transfer(&transfer, None);
        }
        self.nodes[at].end(end, &mut self.rng);
        self.reached.reach("processes ended");
        let gone = self.nodes[at].id;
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

    /// One iteration of the event loop of a node.
    pub(crate) fn turn(&mut self, at: usize, events: Vec<Event<Loop>>) -> Checked {
        let now = self.now;
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        let mut effects = Vec::new();
        for event in events {
            process.replica.handle(now, event, &mut effects);
        }
        process.replica.note_applied(now, process.applied_bytes, &mut effects);
        if now >= process.replica.deadline() {
            process.replica.handle(now, Event::Wake, &mut effects);
        }
        process.replica.end_iteration(now, &mut effects);
        // Time passes before the next iteration, even if something is overdue.
        let due = process.replica.deadline().max(now + Duration::from_micros(10));
        if process.wakes_at.replace(due) != Some(due) {
            let start = process.start;
            self.schedule.push(due, Happening::Wake { at, start, due });
        }
        effects.into_iter().try_for_each(|effect| self.carry_out(at, effect))
    }

    fn carry_out(&mut self, at: usize, effect: Effect<Loop>) -> Checked {
        match effect {
            Effect::Send(message) => {
                let link = (seat(message.from), seat(message.to));
                if !self.is_connected(link) {
                    return Ok(());
                }
                let sent = self.now;
                let arrivals = self.network.transmit(link, &message, sent, &mut ());
                for arrives in arrivals.into_iter().flatten() {
                    let message = message.clone();
                    self.schedule.push(arrives, Happening::Message { message, sent });
                }
            }
            Effect::Persist(write) => self.ask_log(at, LogRequest::Write(write)),
            Effect::ReadLog(read) => self.ask_log(at, LogRequest::Read(read)),
            Effect::Compact(upto) => self.ask_log(at, LogRequest::Compact(upto)),
            Effect::Apply(work) => {
                let takes = self.rng.around(Duration::from_micros(800));
                let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
                process.works.push_back(work);
                if !std::mem::replace(&mut process.is_applying, true) {
                    let start = process.start;
                    self.later(takes, Happening::Apply { at, start });
                }
            }
            Effect::FollowPeers(peers) => self.follow_peers(at, &peers),
            Effect::Fail(number, why) => self.failed(number, &why)?,
            Effect::DiscardSnapshot => {
                let process = self.nodes[at].process.as_mut();
                if let Some(transfer) = process.and_then(|process| process.arrived.take()) {
                    self.end_transfer(&transfer, None);
                }
            }
            Effect::RoleChanged(change) => {
                let leads = change.role == RoleKind::Leader;
                if let Some(process) = &mut self.nodes[at].process {
                    process.leads = leads;
                }
                self.note(|| format!("node {} is {:?} in {}", at + 1, change.role, change.term));
            }
            // For people, for full disks, and for programs that change themselves.
            _ => {}
        }
        Ok(())
    }

    fn sync_time(&mut self, at: usize) -> Duration {
        match self.conditions {
            Some(conditions) => conditions.sync_time(&mut self.rng),
            None => self.nodes[at].sync_time(&mut self.rng),
        }
    }

    fn ask_log(&mut self, at: usize, request: LogRequest) {
        let takes = self.sync_time(at);
        let Some(process) = &mut self.nodes[at].process else { return };
        process.requests.push(request);
        if !std::mem::replace(&mut process.is_logging, true) {
            let start = process.start;
            self.later(takes, Happening::Log { at, start });
        }
    }

    /// The log of a node does what it was asked for.
    fn write_log(&mut self, at: usize) -> Checked {
        let takes = self.sync_time(at);
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        let mut events = Vec::new();
        if let Some(first) = process.requests.pop() {
            let next = || process.requests.pop();
            let served = process.log.serve(first, next, &mut |event| match event {
                LogEvent::Persisted(id) => events.push(Event::Persisted(id)),
                LogEvent::Read(read) => events.push(Event::LogRead(read)),
                // The disks have room, and do not fail.
                LogEvent::Room(_) | LogEvent::Failed(_) => {}
            });
            served.map_err(|error| Violation {
                rule: "the log accepts every write",
                detail: error.to_string(),
            })?;
        }
        process.is_logging = !process.requests.is_empty();
        if process.is_logging {
            let start = process.start;
            self.later(takes, Happening::Log { at, start });
        }
        self.turn(at, events)
    }

    /// The apply thread of a node works off its queue.
    fn apply(&mut self, at: usize) -> Checked {
        let mut events = Vec::new();
        while let Some(work) = self.next_work(at) {
            match work {
                ApplyWork::Entries { entries, waiters } => {
                    self.apply_entries(at, &entries, waiters)?;
                    if self.apply_member_changes(at, &entries)? {
                        events.extend(self.report_peers(at));
                    }
                    if self.rng.chance(SAVES_PER_MILLE) {
                        self.save(at)?;
                    }
                }
                ApplyWork::Query(query) => match query.deadline.check(self.now) {
                    Ok(()) => {
                        let applied = self.nodes[at].applied().unwrap_or_default();
                        self.answered(query.waiter, applied)?;
                    }
                    Err(why) => self.failed(query.waiter, &why)?,
                },
                ApplyWork::ReadLog(read) => self.ask_log(at, LogRequest::Read(read)),
                ApplyWork::SendSnapshot(request) => self.send_snapshot(at, &request)?,
                ApplyWork::InstallSnapshot(snapshot) => {
                    let installed = self.install(at, &snapshot)?;
                    events.extend(self.report_peers(at));
                    events.push(installed);
                }
                // They arrive, or not: a node that leads no more ignores what becomes of them.
                ApplyWork::CancelSnapshots => {}
            }
        }
        events.extend(self.nodes[at].saved.as_ref().map(|saved| Event::Stored(saved.at.at.index)));
        self.turn(at, events)
    }

    fn next_work(&mut self, at: usize) -> Option<ApplyWork<Loop>> {
        let process = self.nodes[at].process.as_mut()?;
        let work = process.works.pop_front();
        process.is_applying = work.is_some();
        work
    }

    fn apply_entries(
        &mut self,
        at: usize,
        entries: &Entries,
        waiters: Vec<(Index, usize)>,
    ) -> Checked {
        entries.iter().try_for_each(|entry| self.ledger.apply(at, entry))?;
        let node = (at, self.nodes[at].program);
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        let commands = entries.iter().filter_map(|entry| Some((entry.at.index, command(entry)?.1)));
        let (indexes, commands): (Vec<Index>, Vec<&[u8]>) = commands.unzip();
        let answers = process.state.apply_batch(&commands);
        process.applied_bytes += entries.size_bytes() as u64;
        check(
            answers.len() == commands.len(),
            "`apply_batch` returns a result for every command",
            || format!("it returns {} results for {} commands", answers.len(), commands.len()),
        )?;
        if let Some(last) = entries.last_position() {
            process.at.at = last;
            self.ledger.check_state(node, last.index, &*process.state)?;
        }
        for (index, answer) in indexes.into_iter().zip(&answers) {
            self.ledger.check_answer(node, index, &**answer)?;
        }
        waiters.into_iter().try_for_each(|(index, number)| self.answered(number, index))
    }

    /// Applies the records and configurations among `entries`. Returns whether there are any.
    fn apply_member_changes(&mut self, at: usize, entries: &Entries) -> Result<bool, Violation> {
        let Some(process) = &mut self.nodes[at].process else { return Ok(false) };
        let (mut is_changed, mut recorded) = (false, Vec::new());
        for entry in entries.iter() {
            if let Payload::Config(cluster) = &entry.payload {
                process.records.follow(cluster);
                process.at.cluster = cluster.clone();
                is_changed = true;
            } else if let Payload::Command(command) = &entry.payload
                && let Ok(NodeCommand::Record { id, member, is_new }) = NodeCommand::decode(command)
            {
                recorded.push((id, member.address.clone()));
                process.records.record(id, member, is_new);
                is_changed = true;
            }
        }
        // The log can only be cut for a new member when a state is saved.
        if process.records.has_members() && self.nodes[at].saved.is_none() {
            self.save(at)?;
        }
        for (id, address) in recorded {
            let node = &self.nodes[seat(id)];
            let is_own = node.address == address || node.former_addresses.contains(&address);
            check(is_own, "a member is recorded at its own address", || {
                format!("{id} is at {}, and is recorded at {address}", node.address)
            })?;
        }
        Ok(is_changed)
    }
}

/// Returns the place of a node in the list.
pub(crate) fn seat(id: NodeId) -> usize {
    usize::try_from(id.get() - 1).unwrap_or(usize::MAX)
}
