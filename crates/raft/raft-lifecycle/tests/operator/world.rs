//! Executes what this crate decides, as `raft-net-tcp` and `kv-server` do.

use std::collections::BTreeMap;

use raft_core::{Index, NodeId, Position, Term};
use raft_lifecycle::{
    Addresses, Caller, DirectoryId, Former, Founder, Intent, Marks, Objection, Place, Plan, Reason,
    Resolution, Response, Roster, RosterPeer, Routes, Survey, Verdict, admit, choose_id, decide,
    is_guest, review, shows_removal,
};

use crate::founding::Founding;
use crate::machine::{
    ClusterState, Guard, Log, Machine, Member, Network, Origin, Process, Volume, address,
};
use crate::oracle::{Checked, Oracle};

/// After this many rounds, every member has tried each of its addresses for a peer.
const LISTENING_ROUNDS: u32 = 3;

pub(crate) struct World {
    pub(crate) machines: Vec<Machine>,
    pub(crate) oracle: Oracle,
    next_id: u64,
    is_traced: bool,
}

impl World {
    pub(crate) fn new(size: usize, is_traced: bool) -> Self {
        let machines = (0..size).map(|_| Machine::default()).collect();
        Self { machines, oracle: Oracle::default(), next_id: 1000, is_traced }
    }

    pub(crate) fn trace(&self, machine_index: usize, what: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{machine_index}: {}", what());
        }
    }

    /// Returns a number that stands for a random one.
    pub(crate) fn unique(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Returns the other machine at this address, unless a partition is in between.
    fn reach(&self, from: usize, address: &str) -> Option<usize> {
        let to = address.parse::<usize>().ok().filter(|to| *to != from)?;
        (self.machines[to].side == self.machines[from].side).then_some(to)
    }

    pub(crate) fn start(&mut self, machine_index: usize) {
        self.stop(machine_index);
        let machine = &mut self.machines[machine_index];
        let (Some(log), None) = (&machine.volume.log, &machine.volume.superseded) else {
            machine.process = Process::Starting { survey: Survey::default(), rounds: 0 };
            return;
        };

        // The log rejects the flags of another initial member.
        let flags = machine.flags();
        let is_here = log.first.get(&log.id) == Some(&address(machine_index));
        let is_host =
            flags.intent.is_id_derived && (is_here || log.id.get() % 1000 == flags.intent.id.get());
        if flags.contacts.is_empty() && log.id != flags.intent.id && !is_host {
            return;
        }

        self.heed_flag(machine_index);
        self.run(machine_index);
    }

    /// Runs `kv-server resolve --bootstrap` on a machine.
    pub(crate) fn permit_bootstrap(&mut self, machine_index: usize) {
        let permission = self.unique();
        let volume = &mut self.machines[machine_index].volume;
        if volume.log.is_none() && !volume.marks.knows_of_cluster() {
            volume.marks.may_bootstrap = true;
            volume.past.permission = Some(permission);
            self.trace(machine_index, || format!("has the permission {permission}"));
        }
    }

    /// Runs `kv-cli init` against a machine. Its permission lasts for one decision.
    pub(crate) fn init(&mut self, machine_index: usize) -> Checked {
        let Machine { volume, process, .. } = &self.machines[machine_index];
        if !matches!(process, Process::Starting { .. }) || volume.marks.may_bootstrap {
            return Ok(());
        }

        self.permit_bootstrap(machine_index);
        self.step(machine_index)?;

        // A node that is about to found has stored the permission with its place.
        let Machine { volume, pending, .. } = &mut self.machines[machine_index];
        if pending.is_none() {
            volume.end_permission();
        }
        Ok(())
    }

    /// Runs `kv-server resolve` on an emptied member that waits for it.
    pub(crate) fn resolve_empty(&mut self, machine_index: usize, resolution: Resolution) {
        let Machine { volume, process, .. } = &mut self.machines[machine_index];
        if volume.log.is_some() || volume.marks.former.is_none() {
            return;
        }

        volume.marks.resolution = Some(resolution);
        if resolution == Resolution::Rejoin {
            self.oracle.confirmed.insert(machine_index);
        } else {
            volume.marks.former = None;
            if let Process::Starting { survey, .. } = process {
                *survey = Survey::default();
            }
        }
        self.trace(machine_index, || format!("is resolved: {resolution:?}"));
    }

    /// Starts the network of a node that has its log.
    fn run(&mut self, machine_index: usize) {
        let machine = &mut self.machines[machine_index];
        let log = machine.log();
        let flags = machine.flags();

        let others = |all: &BTreeMap<NodeId, String>| {
            let is_other =
                |(id, it): &(NodeId, String)| *id != log.id && *it != address(machine_index);
            all.clone().into_iter().filter(is_other).collect::<Vec<_>>()
        };
        let hints = others(&flags.list);
        let first = others(if log.is_blank() { &flags.list } else { &log.first });

        let network = Network { last_at_start: log.state.at, ..Network::default() };
        let record = |(id, it): (&NodeId, &Member)| Some((*id, it.address.clone()?));
        let mut records = log.first.clone();
        records.extend(log.state.members.iter().filter_map(record));
        let id = log.id;
        let contacts = flags.contacts.clone();

        machine.volume.book.start(&Addresses {
            own: (id, &address(machine_index)),
            flags: &hints,
            contacts: &contacts,
            original: &first,
            records: &records,
        });

        if machine.flags().guard == Guard::Record {
            machine.records.insert(machine.flags().intent.token);
        }

        machine.process = Process::Running(network);
        self.oracle.started(&self.machines[machine_index]);
    }

    pub(crate) fn stop(&mut self, machine_index: usize) {
        self.machines[machine_index].process = Process::Stopped;
        self.machines[machine_index].pending = None;
        for machine in self.machines.iter_mut().filter(|it| it.is_running()) {
            machine.network_mut().connected.retain(|_, to| *to != machine_index);
        }
    }

    /// Lets a machine do what it does in about one heartbeat.
    pub(crate) fn step(&mut self, machine_index: usize) -> Checked {
        if let Some(violation) = self.oracle.violation_at_start.take() {
            return Err(violation);
        }

        match self.machines[machine_index].process {
            Process::Stopped => return Ok(()),
            Process::Starting { .. } => return self.continue_start(machine_index),
            Process::Running(_) => {}
        }

        for (peer, recorded) in self.peers(machine_index) {
            if self.machines[machine_index].is_running() {
                self.call(machine_index, peer, &recorded)?;
            }
        }
        if self.machines[machine_index].is_running() {
            self.discover(machine_index)?;
        }
        if self.machines[machine_index].is_running() {
            self.commit(machine_index, |_| {})?;
        }
        Ok(())
    }

    fn respond(&self, from: usize, address: &str) -> Response {
        let Some(machine_index) = self.reach(from, address) else { return Response::Silence };
        let Machine { volume, process, .. } = &self.machines[machine_index];
        match process {
            Process::Stopped => Response::Silence,
            Process::Running(_) => Response::Running(self.roster(machine_index)),
            Process::Starting { .. } => {
                let intent = self.machines[machine_index].intent();
                Response::before_start(&intent, volume.contents(), &volume.marks)
            }
        }
    }

    pub(crate) fn roster(&self, machine_index: usize) -> Roster {
        let machine = &self.machines[machine_index];
        let log = machine.log();
        let network = machine.network();
        let is_voter = |id| (!log.state.members.is_empty()).then(|| log.state.is_voter(id));

        let mut roster = Roster::new(log.id, address(machine_index), log.cluster_id);
        roster.timeline = machine.timeline();
        roster.applied = log.state.at;
        roster.last = Some(log.state.at);
        roster.directory = Some(log.directory);
        roster.is_voter = is_voter(log.id);
        roster.is_recovering = log.is_recovering;
        roster.lineage = machine.volume.marks.lineage.clone();
        roster.recovered_from = machine.volume.recovered_from.clone();
        if log.origin == Origin::Restored && !machine.flags().list.is_empty() {
            roster.lineage.succeed(machine.flags().intent.cluster_id);
        }

        for (id, recorded) in machine.recorded_peers() {
            let addresses = network.routes.get(&id).map_or_else(|| vec![recorded], Routes::all);
            let mut peer = RosterPeer::new(id, addresses);
            peer.directory = log.met.get(&id).copied();
            peer.was_met = peer.directory.is_some();
            peer.is_connected = network.connected.contains_key(&id);
            peer.is_voter = is_voter(id);
            peer.name = log.state.members.get(&id).and_then(|member| member.name.clone());
            roster.peers.push(peer);
        }
        roster
    }

    /// Lets a node without a usable log decide what to do, and executes that plan.
    fn continue_start(&mut self, machine_index: usize) -> Checked {
        if let Some((place, founding)) = self.machines[machine_index].pending.take() {
            self.found(machine_index, place, founding);
            return Ok(());
        }

        let intent = self.machines[machine_index].intent();
        let mut plan = self.decide(machine_index, &intent);
        if let Plan::Join(contact) = plan {
            let contacts = contact
                .map_or(self.machines[machine_index].flags().contacts.clone(), |it| vec![it]);
            let Some(intent) = self.join(machine_index, &contacts)? else { return Ok(()) };
            plan = self.decide(machine_index, &intent);
        }

        let resolution = self.machines[machine_index].volume.marks.resolution;
        let is_confirmed = intent.may_rejoin || resolution == Some(Resolution::Rejoin);

        match plan {
            Plan::Found(place) => {
                let founding = self.oracle.foundings.observe(&self.machines, machine_index);
                let machine = &mut self.machines[machine_index];
                if std::mem::take(&mut machine.is_slow) {
                    machine.volume.marks = place.marks.clone();
                    machine.pending = Some((place, founding));
                } else {
                    self.found(machine_index, place, founding);
                }
            }
            Plan::Enter(place) => {
                self.oracle.reach("enters a restored cluster");
                self.create_log(machine_index, place, Origin::Joined, ClusterState::default());
            }
            Plan::Rejoin(place, witnesses) => self.rejoin(machine_index, place, &witnesses)?,
            Plan::Discard | Plan::SetAside => {
                if plan == Plan::Discard {
                    self.oracle.discards(&self.machines[machine_index])?;
                }
                let volume = std::mem::take(&mut self.machines[machine_index].volume);
                let former = Former::new(intent.id, intent.cluster_id, volume.superseded.unwrap());
                self.machines[machine_index].volume.marks.former = Some(former);
                self.machines[machine_index].volume.marks.resolution = volume.marks.resolution;
            }
            Plan::Forget => {
                self.oracle.forgets(&self.machines, machine_index)?;
                self.machines[machine_index].volume = Volume::default();
            }
            Plan::Wait(Reason::RejoinUnconfirmed) => self.oracle.reach("waits for a confirmation"),
            Plan::Wait(Reason::RestoredMinority { .. }) => {
                self.oracle.reach("waits beside a restored minority");
            }
            Plan::Wait(Reason::NoPermission) => self.oracle.reach("waits for a permission"),
            Plan::Wait(Reason::HasRecord) => self.oracle.reach("waits because of its record"),
            Plan::Wait(Reason::SeatUnconfirmed(_)) => self.oracle.reach("waits for its seat"),
            Plan::Wait(Reason::Claimed { .. }) => {
                self.machines[machine_index].volume.end_permission();
                self.oracle.reach("waits in doubt");
            }
            Plan::Wait(_) | Plan::Reject(_) => {}
            Plan::Resume
            | Plan::ResumeDespiteFlag
            | Plan::Recover
            | Plan::TakeOver
            | Plan::Join(_) => {
                panic!("{plan:?} for a node without a usable log")
            }
        }

        let created = self.machines[machine_index].volume.log.as_ref().filter(|_| is_confirmed);
        self.oracle.confirmed_directories.extend(created.map(|log| log.directory));
        Ok(())
    }

    fn found(&mut self, machine_index: usize, place: Place, founding: Founding) {
        self.trace(machine_index, || format!("creates the log of a founder: {founding:?}"));
        let founders = place.peers.keys().copied().chain([place.id]);
        let state = ClusterState::of_initial_members(founders);
        self.create_log(machine_index, place, Origin::Founded, state);
        self.oracle.foundings.note(self.machines[machine_index].log(), founding);
    }

    /// Runs one round of inquiries, and stores the evidence.
    fn decide(&mut self, machine_index: usize, intent: &Intent) -> Plan {
        let process = std::mem::take(&mut self.machines[machine_index].process);
        let Process::Starting { mut survey, rounds } = process else { panic!("it has started") };

        let volume = &self.machines[machine_index].volume;
        let contents = volume.contents();
        let addresses = survey.addresses(intent, &volume.marks);
        survey.record(addresses.iter().map(|it| (it.clone(), self.respond(machine_index, it))));
        if rounds >= LISTENING_ROUNDS {
            survey.finish_listening();
        }

        let decision = decide(intent, contents, &volume.marks, &survey);
        self.trace(machine_index, || format!("{decision:?}"));

        let machine = &mut self.machines[machine_index];
        machine.process = Process::Starting { survey, rounds: rounds + 1 };
        if let Some(former) = decision.former {
            machine.volume.marks.remember(former);
            machine.volume.past.permission = None;
        }
        if decision.former_members.is_some() {
            machine.volume.marks.former_members = decision.former_members;
        }

        let asked: Vec<_> =
            addresses.iter().filter_map(|it| self.reach(machine_index, it)).collect();
        Oracle::has_asked(&mut self.machines, machine_index, &asked);
        decision.plan
    }

    pub(crate) fn new_log(&mut self, id: NodeId, cluster_id: u64, origin: Origin) -> Log {
        Log {
            directory: DirectoryId::new(self.unique()),
            id,
            cluster_id,
            origin,
            first: BTreeMap::new(),
            met: BTreeMap::new(),
            term: 0,
            is_recovering: origin == Origin::Rejoined,
            state: ClusterState::default(),
            version: 0,
        }
    }

    fn create_log(
        &mut self,
        machine_index: usize,
        place: Place,
        origin: Origin,
        state: ClusterState,
    ) {
        let mut log = Log { state, ..self.new_log(place.id, place.cluster_id, origin) };
        log.first = place.peers;
        log.first.insert(place.id, address(machine_index));

        let mut marks = place.marks;
        marks.may_bootstrap = false;
        self.machines[machine_index].volume = Volume { log: Some(log), marks, ..Volume::default() };
        self.start(machine_index);
    }

    /// Asks a contact to add the node. If it is a member already, returns the intent to rejoin.
    fn join(&mut self, machine_index: usize, contacts: &[String]) -> Checked<Option<Intent>> {
        let reachable = contacts.iter().filter_map(|contact| self.reach(machine_index, contact));
        let mut running = reachable.filter(|it| self.machines[*it].is_running());
        let Some(contact) = running.find(|it| !self.machines[*it].log().is_blank()) else {
            return Ok(None);
        };

        let roster = self.roster(contact);
        let state = self.machines[contact].log().state.clone();
        let mut peers = self.machines[contact].recorded_peers();
        peers.insert(roster.node_id, roster.address.clone());

        let here = peers.iter().find(|(_, it)| **it == address(machine_index)).map(|(id, _)| *id);
        let members = peers.keys().map(|id| id.get()).collect();
        let chosen =
            choose_id(self.machines[machine_index].flags().wanted, &members, &state.removed);
        let flags = &self.machines[machine_index].flags().intent;
        let fits = |id: &NodeId| flags.joins || flags.is_id_derived || *id == flags.id;
        let Some(id) = here.or(chosen.map(NodeId::new)).filter(fits) else {
            self.oracle.reach("a removed founder waits");
            return Ok(None);
        };

        if peers.remove(&id).is_some() && !state.members[&id].is_announced {
            let mut intent = Intent::new(id, roster.cluster_id, peers);
            intent.rejoins = true;
            intent.may_rejoin = flags.may_rejoin;
            intent.name = flags.name.clone().filter(|_| !flags.joins);
            return Ok(Some(intent));
        }

        let machine = &self.machines[machine_index];
        if !machine.is_invited && self.machines[contact].flags().guard != Guard::Nothing {
            self.oracle.reach("waits for an invitation");
            return Ok(None);
        }

        let member =
            Member { address: Some(address(machine_index)), is_learner: true, ..Member::default() };
        if self.commit(contact, |state| _ = state.members.insert(id, member))? {
            self.oracle.reach("joins");
            self.machines[machine_index].is_invited = false;
            let mut log = self.new_log(id, roster.cluster_id, Origin::Joined);
            log.first = peers;
            log.first.insert(id, address(machine_index));
            let mut marks = Marks::default();
            marks.timeline = self.machines[contact].timeline();
            marks.lineage = roster.lineage;
            self.machines[machine_index].volume =
                Volume { log: Some(log), marks, ..Volume::default() };
            self.start(machine_index);
        }
        Ok(None)
    }

    fn rejoin(
        &mut self,
        machine_index: usize,
        place: Place,
        witnesses: &BTreeMap<NodeId, String>,
    ) -> Checked {
        self.oracle.rejoins(&self.machines[machine_index])?;
        if witnesses.len() < place.peers.len() {
            self.oracle.reach("rejoins without a member that never ran");
        }

        self.create_log(machine_index, place, Origin::Rejoined, ClusterState::default());
        let machines = witnesses.values().filter_map(|address| self.reach(machine_index, address));
        let latest = machines.max_by_key(|it| self.machines[*it].log().state.at).unwrap();
        self.oracle.registers(&self.machines, machine_index, latest)?;

        for (id, address) in witnesses {
            let witness = self.reach(machine_index, address).expect("it has just responded");
            let own = self.machines[machine_index].log().clone();
            let other = self.machines[witness].log().clone();
            self.record(witness, own.id, own.directory);
            self.record(machine_index, *id, other.directory);
            self.machines[machine_index].log_mut().term = own.term.max(other.term);
        }
        Ok(())
    }

    fn record(&mut self, machine_index: usize, peer: NodeId, directory: DirectoryId) {
        let log = self.machines[machine_index].log_mut();
        if log.met.insert(peer, directory) != Some(directory) {
            self.oracle.changes(log);
        }
    }

    fn peers(&self, machine_index: usize) -> BTreeMap<NodeId, String> {
        let mut peers = self.machines[machine_index].network().guests.clone();
        peers.extend(self.machines[machine_index].recorded_peers());
        peers
    }

    /// Makes one attempt to connect to a peer, or keeps the connection.
    fn call(&mut self, machine_index: usize, peer: NodeId, recorded: &str) -> Checked {
        let machine = &mut self.machines[machine_index];
        let applied = machine.log().state.at;
        let configured = machine.volume.book.address(peer, recorded, applied.index).to_owned();
        let hint = machine.flags().list.get(&peer).cloned().unwrap_or_default();

        let network = machine.network_mut();
        let was_connected = network.connected.remove(&peer).is_some();
        let routes = network.routes.entry(peer).or_insert_with(|| {
            let mut routes = Routes::new(&configured);
            routes.suggest(&hint, false);
            routes
        });
        routes.configure(&configured, was_connected);

        let target = routes.current().to_owned();
        let is_found = routes.all().iter().any(|it| it == recorded);
        let is_replayed = applied >= network.last_at_start;

        Oracle::calls(machine_index, &target)?;
        let accepted_at = match self.reach(machine_index, &target) {
            Some(to) => self.shake_hands(machine_index, peer, to)?.then_some(to),
            None => None,
        };

        let machine = &mut self.machines[machine_index];
        let Process::Running(network) = &mut machine.process else { return Ok(()) };
        let Some(to) = accepted_at else {
            network.routes.get_mut(&peer).unwrap().fail(&target);
            return Ok(());
        };

        network.connected.insert(peer, to);
        network.rejections.accepted(peer);
        if is_found && is_replayed {
            machine.volume.book.confirm(peer, applied.index);
        }
        Ok(())
    }

    fn note_caller(&mut self, machine_index: usize, caller: Caller) {
        match &mut self.machines[machine_index].process {
            Process::Stopped => {}
            Process::Starting { survey, .. } => survey.note_caller(caller),
            Process::Running(network) => network.callers.push(caller),
        }
    }

    /// Returns true if the node at `to` is `peer`, and the two admit each other.
    fn shake_hands(&mut self, machine_index: usize, peer: NodeId, to: usize) -> Checked<bool> {
        let caller = &self.machines[machine_index];
        let target = &self.machines[to];
        let Log { id, cluster_id, directory, .. } = *caller.log();
        let last = caller.log().state.at;
        let own = caller.party(peer);
        let noted = Caller::new(address(machine_index), Some(peer), last != Position::ORIGIN);

        let is_peer =
            target.is_running() && target.log().id == peer && target.log().cluster_id == cluster_id;
        if !is_peer {
            self.note_caller(to, noted);
            return Ok(false);
        }

        // The called node decides first.
        let other = target.party(id);
        let is_elsewhere =
            target.network().connected.get(&id).is_some_and(|it| *it != machine_index);
        if is_guest(&other, target.log().state.at, &own, last) {
            self.machines[to]
                .network_mut()
                .guests
                .entry(id)
                .or_insert_with(|| address(machine_index));
        }

        let objection = admit(&other, &own, self.peers(to).contains_key(&id)).err();
        if is_elsewhere || objection.is_some() {
            self.note_caller(to, noted);
            if let Some(objection) = objection.filter(|_| !is_elsewhere) {
                self.on_rejection(machine_index, peer, to, objection)?;
            }
            return Ok(false);
        }

        self.oracle.admits(&self.machines, to, machine_index);
        self.record(to, id, directory);
        let network = self.machines[to].network_mut();
        let is_connected = network.connected.contains_key(&id);
        if let Some(routes) = network.routes.get_mut(&id) {
            routes.suggest(&address(machine_index), is_connected);
        }

        // Then the caller decides.
        if admit(&own, &other, true).is_err() {
            return Ok(false);
        }
        self.oracle.admits(&self.machines, machine_index, to);
        self.record(machine_index, peer, other.directory.unwrap());
        Ok(true)
    }

    fn on_rejection(
        &mut self,
        machine_index: usize,
        peer: NodeId,
        to: usize,
        objection: Objection,
    ) -> Checked {
        let members = self.machines[machine_index].recorded_peers();
        let log = self.machines[machine_index].log();
        let has_history = !log.is_blank() || log.is_recovering;

        let rejections = &mut self.machines[machine_index].network_mut().rejections;
        let must_stop = match objection {
            Objection::Directory if !has_history => {
                return self.give_way(machine_index, address(to));
            }
            Objection::Directory if members.contains_key(&peer) => {
                rejections.replaced(peer, members.len() + 1) == Verdict::Stop
            }
            _ => false,
        };

        if must_stop {
            self.trace(machine_index, || "stops: its directory was replaced".into());
            self.oracle.ends(&self.machines[machine_index])?;
            self.stop(machine_index);
        }
        Ok(())
    }

    fn give_way(&mut self, machine_index: usize, claimant: String) -> Checked {
        self.trace(machine_index, || format!("gives way to {claimant}"));
        self.oracle.suspends(&self.machines, machine_index)?;
        self.machines[machine_index].volume.superseded = Some(claimant);
        self.start(machine_index);
        Ok(())
    }

    /// Asks the other nodes if something is amiss.
    fn discover(&mut self, machine_index: usize) -> Checked {
        let callers = std::mem::take(&mut self.machines[machine_index].network_mut().callers);
        let machine = &self.machines[machine_index];
        let log = machine.log();
        let network = machine.network();
        let flags = machine.flags();

        let is_missing = |peer: &NodeId| !network.connected.contains_key(peer);
        let mut addresses: Vec<String> = Vec::new();
        if log.origin == Origin::Restored || self.peers(machine_index).keys().any(is_missing) {
            addresses.extend(network.routes.values().map(|routes| routes.current().to_owned()));
            for (peer, recorded) in machine.recorded_peers() {
                let is_route =
                    network.routes.get(&peer).is_some_and(|it| it.all().contains(&recorded));
                addresses.extend((is_route && is_missing(&peer)).then_some(recorded));
            }
            addresses.extend(flags.list.values().chain(&flags.contacts).cloned());
        }

        let ask = |address: &String| (address.clone(), self.respond(machine_index, address));
        let responses: BTreeMap<_, _> = addresses.iter().map(ask).collect();
        let of_callers: BTreeMap<_, _> = callers.iter().map(|it| ask(&it.address)).collect();
        if let Some((successor, point)) =
            self.find_successor(machine_index, responses.values().chain(of_callers.values()))
        {
            return self.suspend(machine_index, successor, point);
        }

        if log.origin == Origin::Founded && log.state.is_voter(log.id) {
            let mut survey = Survey::default();
            for caller in &callers {
                survey.note_caller(caller.clone());
            }
            survey.record(responses.clone().into_iter().chain(of_callers));

            let mut intent = flags.intent.clone();
            intent.id = log.id;
            intent.cluster_id = log.cluster_id;
            intent.listed = machine.recorded_peers();
            intent.listed.retain(|id, _| log.first.contains_key(id));
            let founder = Founder {
                intent: &intent,
                marks: &machine.volume.marks,
                directory: log.directory,
                timeline: machine.timeline(),
                has_entries: !log.is_blank(),
                may_have_client_data: !log.state.writes.is_empty(),
            };
            if let Some(claimant) = review(founder, &survey) {
                self.trace(machine_index, || format!("has surveyed {survey:?}"));
                return self.give_way(machine_index, claimant.address.clone());
            }
        }

        let is_restored = log.origin == Origin::Restored;
        for (address, response) in responses {
            if let Some(to) = self.reach(machine_index, &address).filter(|_| is_restored) {
                self.note_caller(
                    to,
                    Caller::new(crate::machine::address(machine_index), None, true),
                );
            }
            if let Response::Running(roster) = response
                && self.machines[machine_index].is_running()
            {
                self.learn(machine_index, &roster)?;
            }
        }
        Ok(())
    }

    fn learn(&mut self, machine_index: usize, roster: &Roster) -> Checked {
        let machine = &mut self.machines[machine_index];
        let log = machine.log();
        let timeline = machine.timeline();
        if roster.cluster_id != log.cluster_id || roster.node_id == log.id {
            return Ok(());
        }

        let is_alone = machine.network().connected.is_empty();
        if is_alone && shows_removal(roster, log.id, timeline, log.state.at) {
            self.trace(machine_index, || "stops: it was removed".into());
            self.oracle.ends(&self.machines[machine_index])?;
            self.stop(machine_index);
        } else if timeline.is_none() || roster.timeline == timeline {
            let network = machine.network_mut();
            for peer in roster.peers.iter().filter(|peer| peer.is_connected) {
                let is_connected = network.connected.contains_key(&peer.id);
                if let Some(routes) = network.routes.get_mut(&peer.id) {
                    routes.suggest(&peer.addresses[0], is_connected);
                }
            }
        }
        Ok(())
    }

    /// Elects the node at `machine_index` if a majority would, and commits `change` on every node
    /// that it reaches. Returns false without such a majority.
    pub(crate) fn commit(
        &mut self,
        machine_index: usize,
        change: impl FnOnce(&mut ClusterState),
    ) -> Checked<bool> {
        let leader = self.machines[machine_index].log();
        let is_mutual = |to: &usize| {
            let back = self.machines[*to].network().connected.get(&leader.id);
            back == Some(&machine_index)
                && self.machines[*to].side == self.machines[machine_index].side
        };
        let connected = self.machines[machine_index].network().connected.iter();
        let followers = connected.filter(|(id, _)| leader.state.members.contains_key(id));
        let mut nodes: Vec<usize> = followers.map(|(_, to)| *to).filter(is_mutual).collect();
        nodes.push(machine_index);

        let logs = || nodes.iter().map(|it| self.machines[*it].log());
        let votes = |id| logs().any(|it| it.id == id && !it.is_recovering);
        let is_behind = logs().any(|it| it.state.at > leader.state.at);
        if is_behind
            || !leader.state.is_voter(leader.id)
            || !votes(leader.id)
            || !leader.state.is_majority(votes)
        {
            return Ok(false);
        }

        let term = logs().map(|log| log.term).max().unwrap() + 1;
        let mut state = leader.state.clone();
        state.at = Position::new(Term::new(term), Index::new(state.at.index.get() + 1));

        // The commit also promotes learners, and records names and changed addresses.
        for node in &nodes {
            let machine = &self.machines[*node];
            let member = state.members.get_mut(&machine.log().id).unwrap();
            member.name = machine.flags().intent.name.clone().or(member.name.take());
            member.is_learner = false;
            if member.address.is_some()
                || leader.first.get(&machine.log().id) != Some(&address(*node))
            {
                member.address = Some(address(*node));
            }
        }

        state.timeline = state.timeline.or_else(|| Some(self.unique()));
        change(&mut state);
        self.oracle.commits(&self.machines, &nodes, &mut state)?;
        self.trace(machine_index, || format!("commits on {nodes:?}: {state:?}"));

        for node in nodes {
            let machine = &mut self.machines[node];
            machine.network_mut().guests.clear();
            let log = machine.log_mut();
            log.state.clone_from(&state);
            log.term = term;
            log.is_recovering = false;
            self.oracle.changes(log);
        }
        Ok(true)
    }
}
