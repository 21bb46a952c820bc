//! The operator, who reads no message and has two installations on the same machines.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use raft_core::NodeId;
use raft_lifecycle::{DirectoryId, Intent, PreviousStart, Resolution, WantedId};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use crate::machine::{
    ClusterState, Flags, Guard, Log, Machine, Member, Origin, Process, Volume, address,
};
use crate::oracle::Checked;
use crate::setup::Setup;
use crate::world::World;

/// The machines that the installations share. As many again are for a copy of a cluster.
pub(crate) const MACHINES: usize = 7;

const BLUNDER_KINDS: usize = 44;

/// The rounds in which a cluster must settle.
const SETTLING_ROUNDS: usize = 12;

/// How the nodes of an installation are started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// With numbers for ids, and without names.
    Numbered,
    /// The same, with the wildcard address of a container.
    Container,
    /// With the chart's command line.
    Pods,
    /// With etcd's flags: names, and a token.
    Etcd,
}

/// The flags for each machine of an installation, initial members first.
type Installation = Vec<(usize, Flags)>;

pub(crate) struct Operator {
    pub(crate) world: World,
    random: SplitMix64,
    installations: [Installation; 2],
    /// Snapshots of volumes.
    shelf: Vec<Volume>,
    setup: Setup,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Operator {
    pub(crate) fn new(setup: Setup, seed: u64, is_traced: bool) -> Self {
        let world = World::new(2 * MACHINES, is_traced);
        let random = SplitMix64::seed_from_u64(seed);
        let mut operator =
            Self { world, random, installations: [vec![], vec![]], shelf: vec![], setup };

        let first = operator.plan_installation("a", 0);
        // A second installation of a chart has the very same flags.
        let offset = [0, 0, 1, 2][operator.below(4)];
        let is_same = operator.below(3) == 0;
        let second = if is_same { first.clone() } else { operator.plan_installation("b", offset) };

        operator.installations = [first, second];
        operator
    }

    /// Returns the machines of an installation's initial members.
    fn founders(&self, installation: usize) -> Vec<usize> {
        let founders = self.installations[installation].iter().filter(|it| !it.1.intent.joins);
        founders.map(|(machine_index, _)| *machine_index).collect()
    }

    fn any_founder(&mut self, installation: usize) -> usize {
        let founders = self.founders(installation);
        founders[self.below(founders.len())]
    }

    /// Permits a bootstrap on every initial member of an installation.
    fn permit_all(&mut self, installation: usize) {
        for machine_index in self.founders(installation) {
            self.world.permit_bootstrap(machine_index);
        }
    }

    /// Runs `member add` for each node of an installation that is selected.
    fn invite(&mut self, installation: usize, is_selected: impl Fn(&Flags) -> bool) {
        for (machine_index, flags) in &self.installations[installation] {
            self.world.machines[*machine_index].is_invited |= is_selected(flags);
        }
    }

    /// Does what the manual asks for before the first start, and no more.
    fn prepare(&mut self, installation: usize) {
        self.invite(installation, |flags| flags.intent.joins);
        if self.guard(installation) == Guard::Permission {
            let founder = self.any_founder(installation);
            self.world.permit_bootstrap(founder);
        }
    }

    fn guard(&self, installation: usize) -> Guard {
        self.installations[installation][0].1.guard
    }

    /// Draws a number below `limit`.
    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.random.next_u64() % limit as u64).unwrap()
    }

    /// Draws the flags of an installation on consecutive machines, beginning with `offset`.
    fn plan_installation(&mut self, label: &str, offset: usize) -> Installation {
        let style = [Style::Numbered, Style::Container, Style::Pods, Style::Etcd][self.below(4)];
        let founders = if style == Style::Container { 1 } else { [1, 3, 3, 3, 5][self.below(5)] };
        let size = (founders + self.below(3)).min(MACHINES - offset);
        let guard = match (self.setup, style) {
            (Setup::Loopback, _) => Guard::Nothing,
            (_, Style::Etcd) => Guard::Record,
            _ => Guard::Permission,
        };
        let may_rejoin = self.setup == Setup::AutoRejoin;
        let token = (style == Style::Etcd).then_some(hash([label, "default"][self.below(2)]));

        let id = |place: usize| NodeId::new(place as u64 + 1);
        let list: BTreeMap<_, _> = (0..founders).map(|it| (id(it), address(offset + it))).collect();
        let flags = |place: usize| {
            let mut listed = list.clone();
            listed.remove(&id(place));
            let mut intent = Intent::new(id(place), hash(&list), listed);
            intent.is_id_derived = matches!(style, Style::Pods | Style::Etcd);
            intent.is_cluster_id_derived = true;
            intent.address = (style != Style::Container).then_some(address(offset + place));
            intent.name = match style {
                Style::Pods => Some(format!("kv-{place}")),
                Style::Etcd => Some(format!("{label}-{place}")),
                Style::Numbered | Style::Container => None,
            };
            intent.token = token.filter(|_| place < founders);
            // Whatever is not set here is the crate's default.
            intent.needs_permission &= guard == Guard::Permission;
            intent.may_rejoin |= may_rejoin;
            intent.can_join = true;
            intent.joins = place >= founders;

            let wanted = match style {
                Style::Pods => WantedId::OfHost(id(place).get()),
                _ if intent.joins => WantedId::Any,
                _ => WantedId::OfFounder(id(place).get()),
            };
            let contacts = list.values().filter(|_| intent.joins).cloned().collect();
            let has_list = style == Style::Pods || !intent.joins;
            let list = if has_list { list.clone() } else { BTreeMap::new() };
            (offset + place, Flags { intent, list, contacts, wanted, guard })
        };

        let installation: Installation = (0..size).map(flags).collect();
        self.world.trace(offset, || format!("{label}: {style:?}, {founders} of {size}"));
        installation
    }

    fn start(&mut self, installation: usize, place: usize) {
        let (machine_index, flags) = self.installations[installation][place].clone();
        self.world.trace(machine_index, || {
            format!("starts as node {place} of installation {installation}")
        });
        self.world.machines[machine_index].flags = Some(flags);
        self.world.start(machine_index);
    }

    /// Lets every machine take some steps, in any order.
    fn run_rounds(&mut self, rounds: usize) -> Checked {
        for _ in 0..rounds {
            let first = self.below(2 * MACHINES);
            let stride = [1, 3, 5, 9, 11, 13][self.below(6)];
            for turn in 0..2 * MACHINES {
                self.world.step((first + turn * stride) % (2 * MACHINES))?;
            }
        }
        Ok(())
    }

    /// Starts the nodes of an installation in any order, with any pauses.
    fn start_all(&mut self, installation: usize, count: usize) -> Checked {
        let mut places: Vec<usize> = (0..count).collect();
        while !places.is_empty() {
            let place = places.swap_remove(self.below(places.len()));
            self.start(installation, place);
            let rounds = [0, 0, 1, 5][self.below(4)];
            self.run_rounds(rounds)?;
        }
        Ok(())
    }

    /// Lets the nodes of the first installation take single steps, between crashes and partitions.
    fn stumble(&mut self, steps: usize) -> Checked {
        for _ in 0..steps {
            let place = self.below(self.installations[0].len());
            let machine_index = self.installations[0][place].0;
            let kind = self.below(32);
            let machine = &mut self.world.machines[machine_index];

            match kind {
                0 => self.world.stop(machine_index),
                1..=3 => machine.is_slow = true,
                4..=9 if matches!(machine.process, Process::Stopped) => self.start(0, place),
                _ => self.step_and_risk_isolation(machine_index)?,
            }
        }
        Ok(())
    }

    /// A node that is cut off just after it has created its log is one that no peer has met.
    fn step_and_risk_isolation(&mut self, machine_index: usize) -> Checked {
        let was_running = self.world.machines[machine_index].is_running();
        self.world.step(machine_index)?;
        if was_running == self.world.machines[machine_index].is_running() || self.below(2) == 0 {
            return Ok(());
        }

        let victim = self.any_founder(0);
        self.world.trace(victim, || "changes sides".into());
        self.world.machines[victim].side ^= 1;
        Ok(())
    }

    /// Founds a cluster with one permission amid failures, and then empties volumes repeatedly.
    pub(crate) fn stumble_and_empty(&mut self) -> Checked {
        let size = self.installations[0].len();
        self.prepare(0);
        (0..size).for_each(|place| self.start(0, place));

        for _ in 0..5 {
            let steps = size * (1 + self.below(12));
            self.stumble(steps)?;
            let writer = self.any_founder(0);
            let write = self.world.unique();
            self.change(writer, |state| _ = state.writes.insert(write))?;

            // Losing just the newest data leaves the nodes that know the least.
            self.heal();
            let last = |it: &Machine| it.volume.log.as_ref().map(|log| log.state.at);
            let newest = self.world.machines.iter().filter_map(last).max();
            let has_cluster = !self.world.oracle.histories.is_empty();
            let kind = self.below(4);
            for place in 0..size {
                let machine_index = self.installations[0][place].0;
                let is_newest = last(&self.world.machines[machine_index]) == newest;
                if kind == 0 && has_cluster && is_newest || kind == 1 && self.below(3) == 0 {
                    self.mount(machine_index, Volume::default());
                }
                if kind == 2 && self.below(3) == 0 {
                    self.world.trace(machine_index, || "is cut off".into());
                    self.world.machines[machine_index].side = 1;
                }
                if matches!(self.world.machines[machine_index].process, Process::Stopped) {
                    self.start(0, place);
                }
            }
        }
        Ok(())
    }

    /// Checks that an installation without blunders forms exactly one cluster of all its nodes,
    /// with one permission, whatever crashes meanwhile.
    pub(crate) fn install_carefully(&mut self) -> Checked {
        let size = self.installations[0].len();
        if self.guard(0) == Guard::Permission && self.below(2) == 0 {
            self.invite(0, |flags| flags.intent.joins);
            self.start_all(0, size)?;
            self.run_rounds(5)?;
            let founder = self.any_founder(0);
            self.world.init(founder)?;
        } else {
            self.prepare(0);
        }

        let steps = size * self.below(20);
        self.stumble(steps)?;
        self.heal();
        self.start_all(0, size)?;
        // The founders follow a permission one at a time.
        self.run_rounds(SETTLING_ROUNDS + size)?;

        match &self.world.oracle.histories[..] {
            [only] if only.state.members.values().filter(|it| !it.is_learner).count() == size => {
                Ok(())
            }
            histories => Err(format!("no cluster of {size} voters: {histories:?}")),
        }
    }

    /// Installs a cluster, alternates between writes and blunders, and checks what still serves.
    pub(crate) fn run(&mut self) -> Checked {
        let count = self.installations[0].len() - usize::from(self.below(5) == 0);
        self.prepare(0);
        self.start_all(0, count)?;
        self.run_rounds(8)?;

        for _ in 0..5 + self.below(25) {
            for _ in 0..2 {
                let machine_index = self.below(MACHINES);
                let write = self.world.unique();
                self.change(machine_index, |state| _ = state.writes.insert(write))?;
            }
            self.blunder()?;
            let rounds = [0, 0, 1, 2, 6][self.below(5)];
            self.run_rounds(rounds)?;
        }

        self.check_service()
    }

    fn change(&mut self, machine_index: usize, change: impl FnOnce(&mut ClusterState)) -> Checked {
        if self.world.machines[machine_index].is_running() {
            self.world.commit(machine_index, change)?;
        }
        Ok(())
    }

    /// Stops a machine and replaces its volume. Returns the old volume.
    fn mount(&mut self, machine_index: usize, volume: Volume) -> Volume {
        self.world.trace(machine_index, || format!("gets the volume {volume:?}"));
        self.world.stop(machine_index);

        // `resolve` writes to the volume, so a confirmation moves with the volume.
        if volume.marks.resolution == Some(Resolution::Rejoin) {
            self.world.oracle.confirmed.insert(machine_index);
        }
        self.world.oracle.foundings.mounts(&volume);
        std::mem::replace(&mut self.world.machines[machine_index].volume, volume)
    }

    fn restart(&mut self, machine_index: usize) {
        if self.world.machines[machine_index].flags.is_some() {
            self.world.trace(machine_index, || "restarts".into());
            self.world.start(machine_index);
        }
    }

    /// Makes one random mistake, or causes one random failure.
    fn blunder(&mut self) -> Checked {
        let installation = usize::from(self.below(4) == 0);
        let size = self.installations[installation].len();
        let place = self.below(size);
        let machine_index = self.installations[installation][place].0;
        let other = self.below(MACHINES);

        match self.below(BLUNDER_KINDS) {
            0..=2 => {
                self.world.trace(machine_index, || "is stopped".into());
                self.world.stop(machine_index);
            }
            3..=5 => self.start(installation, place),
            // A volume is lost.
            6..=9 => {
                let lost = self.mount(machine_index, Volume::default());
                self.shelf.push(lost);
                self.start(installation, place);
            }
            // A snapshot of a volume is taken, or any earlier snapshot is mounted.
            10 => self.shelf.push(self.world.machines[machine_index].volume.clone()),
            11 if self.shelf.is_empty() => {}
            11 => {
                let snapshot = self.below(self.shelf.len());
                self.mount(machine_index, self.shelf[snapshot].clone());
                self.start(installation, place);
            }
            // Two machines swap their volumes.
            12 => {
                let volume = self.mount(machine_index, Volume::default());
                let volume = self.mount(other, volume);
                if machine_index != other {
                    self.mount(machine_index, volume);
                }
                self.restart(machine_index);
                self.restart(other);
            }
            13 => {
                for machine_index in 0..MACHINES {
                    self.world.machines[machine_index].side = u8::from(self.below(3) == 0);
                }
                let sides: Vec<_> = self.world.machines.iter().map(|it| it.side).collect();
                self.world.trace(0, || format!("partition {sides:?}"));
            }
            14 => self.heal(),
            // A power failure, or a new installation: some volumes are gone, and others overlooked.
            15..=17 => {
                (0..MACHINES).for_each(|machine_index| self.world.stop(machine_index));
                let founders = self.installations[installation].clone();
                let kept = self.below(4);
                for (machine_index, flags) in founders {
                    if self.below(4) >= kept && (!flags.intent.joins || self.below(3) == 0) {
                        self.mount(machine_index, Volume::default());
                    }
                }
                self.start_all(installation, size)?;
            }
            18 | 19 => self.remove(other, machine_index)?,
            // A member is added that never starts.
            20 => {
                let member = Member {
                    address: Some("nowhere".into()),
                    is_learner: true,
                    is_announced: true,
                    name: None,
                };
                self.change(machine_index, |state| {
                    if !state.removed.contains(&99) {
                        state.members.insert(NodeId::new(99), member);
                    }
                })?;
            }
            21 => {
                self.world.recover(machine_index);
                self.restart(machine_index);
            }
            22 => self.restore(installation, other),
            23 => self.copy(machine_index),
            24 => self.recover_from_outage(installation, machine_index)?,
            25 => self.drill(machine_index, other),
            26 => self.upgrade(),
            27 => (0..MACHINES)
                .for_each(|machine_index| self.world.resolve(machine_index, Resolution::Separate)),
            28 => self.world.resolve(machine_index, Resolution::Rejoin),
            29 => self.reinstall(installation)?,
            30 => self.installations[installation][place].1.intent.may_rejoin = false,
            31 => self.roll_out_wrong_path(installation)?,
            kind => self.meddle(kind, installation, machine_index)?,
        }
        Ok(())
    }

    /// Gives a permission, an invitation or a confirmation without thinking, or replaces machines.
    fn meddle(&mut self, kind: usize, installation: usize, machine_index: usize) -> Checked {
        let size = self.installations[installation].len();
        match kind {
            32 => self.world.permit_bootstrap(machine_index),
            33 => self.world.init(machine_index)?,
            // An installation script runs again.
            34 => {
                self.permit_all(installation);
                self.start_all(installation, size)?;
            }
            35 => {
                self.prepare(installation);
                self.start_all(installation, size)?;
            }
            36 | 37 => self.invite(installation, |_| true),
            38 => self.world.resolve_empty(machine_index, Resolution::Separate),
            // Machines are replaced, and their records are lost with their volumes.
            39 => {
                let is_total = self.below(2) == 0;
                for (other, _) in self.installations[installation].clone() {
                    if is_total || other == machine_index {
                        self.mount(other, Volume::default());
                        let machine = &mut self.world.machines[other];
                        machine.lost_records.append(&mut machine.records);
                    }
                }
                self.start_all(installation, size)?;
            }
            40 => self.world.resolve_empty(machine_index, Resolution::Rejoin),
            _ => (0..MACHINES).for_each(|it| self.world.resolve_empty(it, Resolution::Rejoin)),
        }
        Ok(())
    }

    /// Restarts one node after the other on an empty directory, for as long as each becomes ready.
    /// Then notices the mistake, and mounts the original volumes again.
    fn roll_out_wrong_path(&mut self, installation: usize) -> Checked {
        let mut originals = Vec::new();
        for (machine_index, _) in self.installations[installation].clone() {
            let machine = &self.world.machines[machine_index];
            if !machine.is_running() || !self.world.oracle.holds_its_place(machine.log()) {
                continue;
            }

            originals.push((machine_index, self.mount(machine_index, Volume::default())));
            self.restart(machine_index);
            self.run_rounds(SETTLING_ROUNDS)?;
            if !self.world.machines[machine_index].is_running() {
                self.world.oracle.reach("a rollout with a wrong path stops");
                break;
            }

            let write = self.world.unique();
            self.change(machine_index, |state| _ = state.writes.insert(write))?;
        }

        for (machine_index, original) in originals {
            let log = original.log.as_ref().expect("the node was running");
            self.world.oracle.returns_from_wrong_path(&self.world.machines[machine_index], log)?;
            self.mount(machine_index, original);
            self.restart(machine_index);
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.world.trace(0, || "the partition ends".into());
        self.world.machines.iter_mut().for_each(|machine| machine.side = 0);
    }

    /// Has the node at `machine_index` remove the member at `victim`.
    fn remove(&mut self, machine_index: usize, victim: usize) -> Checked {
        let leader = &self.world.machines[machine_index];
        let victim = &self.world.machines[victim];
        let Some(id) = victim.volume.log.as_ref().map(|log| log.id) else { return Ok(()) };
        if !leader.is_running() || leader.log().id == id {
            return Ok(());
        }

        let mut after = leader.log().state.clone();
        let is_up =
            |peer| peer == leader.log().id || leader.network().connected.contains_key(&peer);
        if after.members.remove(&id).is_none() || !after.is_majority(is_up) {
            return Ok(());
        }

        self.change(machine_index, |state| {
            state.members.remove(&id);
            state.removed.insert(id.get());
        })
    }

    /// Returns a volume for a member of a new cluster with this state.
    fn successor(
        &mut self,
        id: NodeId,
        cluster_id: u64,
        first: BTreeMap<NodeId, String>,
        state: ClusterState,
    ) -> Volume {
        let term = state.at.term.get();
        let log =
            Log { first, term, state, ..self.world.new_log(id, cluster_id, Origin::Restored) };
        Volume { log: Some(log), ..Volume::default() }
    }

    /// Returns the first state of a cluster with these members and the data of the node at
    /// `machine_index`.
    fn backup(
        &mut self,
        machine_index: usize,
        members: impl Iterator<Item = NodeId>,
    ) -> Option<ClusterState> {
        let old = &self.world.machines[machine_index]
            .volume
            .log
            .as_ref()
            .filter(|log| !log.is_blank())?
            .state;
        let mut state = ClusterState {
            at: old.at,
            writes: old.writes.clone(),
            ..ClusterState::of_initial_members(members)
        };
        state.history = Some(self.world.oracle.begin(&state, None));
        Some(state)
    }

    /// Recovers the node at `machine_index` while the others are down. They return, some of them
    /// emptied.
    fn recover_from_outage(&mut self, installation: usize, machine_index: usize) -> Checked {
        (0..MACHINES).for_each(|machine_index| self.world.stop(machine_index));
        self.world.trace(machine_index, || "gets --force-new-cluster after an outage".into());
        self.world.machines[machine_index].is_forced = true;
        self.restart(machine_index);
        self.run_rounds(1)?;

        self.world.machines[machine_index].is_forced = self.below(2) == 0;
        for (other, _) in self.installations[installation].clone() {
            if other != machine_index && self.below(2) == 0 {
                self.mount(other, Volume::default());
            }
        }
        self.start_all(installation, self.installations[installation].len())
    }

    /// Recovers a copy of a volume on another machine, whose flags still list the original's peers.
    fn drill(&mut self, of: usize, machine_index: usize) {
        let original = &self.world.machines[of];
        if of == machine_index || !original.is_running() || original.log().is_blank() {
            return;
        }

        let mut flags = original.flags().clone();
        flags.intent.address = Some(address(machine_index));
        flags.list.entry(flags.intent.id).and_modify(|own| *own = address(machine_index));
        self.mount(machine_index, original.volume.clone());
        self.world.machines[machine_index].flags = Some(flags);

        self.world.recover(machine_index);
        self.restart(machine_index);
        self.world.oracle.reach("a drill runs");
    }

    /// Restarts the recovered nodes as if version 0.2.0 had run them until now.
    fn upgrade(&mut self) {
        for machine_index in 0..MACHINES {
            let volume = &mut self.world.machines[machine_index].volume;
            if !volume.past.ancestors.is_empty() {
                volume.previous_start = PreviousStart::Unrecorded;
                self.restart(machine_index);
            }
        }
    }

    /// Empties the nodes of an installation. The last ones run on while the first ones start.
    fn reinstall(&mut self, installation: usize) -> Checked {
        let mut places: Vec<_> = (0..self.installations[installation].len()).collect();
        let last = places.remove(self.below(places.len()));

        for group in [places, vec![last]] {
            for place in group {
                self.mount(self.installations[installation][place].0, Volume::default());
                self.start(installation, place);
            }
            self.run_rounds(5)?;
        }
        Ok(())
    }

    /// Checks that an installation whose nodes are all emptied forms a new cluster when the
    /// operator says so.
    pub(crate) fn reinstall_carefully(&mut self) -> Checked {
        self.install_carefully()?;
        let size = self.installations[0].len();
        // One of two members rejoins instead.
        if size == 2 && self.setup == Setup::AutoRejoin {
            return Ok(());
        }

        self.reinstall(0)?;
        self.run_rounds(SETTLING_ROUNDS)?;

        // With `--auto-rejoin`, the nodes have forgotten their cluster by themselves.
        if self.setup != Setup::AutoRejoin {
            (0..MACHINES).for_each(|it| self.world.resolve_empty(it, Resolution::Separate));
        }
        // Each record needs its own permission, even that of a member that was added.
        if self.guard(0) == Guard::Record {
            (0..size).for_each(|machine_index| self.world.permit_bootstrap(machine_index));
        }
        self.prepare(0);
        self.run_rounds(SETTLING_ROUNDS)?;

        match &self.world.oracle.histories[..] {
            [_, new] if new.state.members.len() == size => Ok(()),
            histories => Err(format!("no new cluster of {size} members: {histories:?}")),
        }
    }

    /// Restores a backup of the node at `source` on some of the founders, and empties the rest.
    fn restore(&mut self, installation: usize, source: usize) {
        let list = self.installations[installation][0].1.list.clone();
        let Some(state) = self.backup(source, list.keys().copied()) else { return };
        let cluster_id = self.world.unique();

        for (place, (id, at)) in list.iter().enumerate() {
            let volume = self.successor(*id, cluster_id, list.clone(), state.clone());
            let is_restored = place == 0 || self.below(2) == 0;
            self.mount(at.parse().unwrap(), if is_restored { volume } else { Volume::default() });
            self.start(installation, place);
        }
    }

    /// Starts copies of a cluster's volumes elsewhere, with only new addresses in the flags.
    fn copy(&mut self, of: usize) {
        let Some(state) = self.world.machines[of].volume.log.as_ref().map(|log| log.state.clone())
        else {
            return;
        };
        let Some(number) = state.history else { return };

        let latest = self.world.oracle.histories[number].state.clone();
        let intact = self.world.oracle.intact_majority(&self.world.machines, number);
        let places: BTreeMap<_, _> = (intact.into_iter().flatten())
            .filter(|machine_index| self.world.machines[*machine_index].log().state.at == latest.at)
            .map(|machine_index| (self.world.machines[machine_index].log().id, machine_index))
            .collect();

        let has_copy = self.world.machines[MACHINES..].iter().any(|it| it.flags.is_some());
        let is_complete = places.keys().eq(latest.members.keys());
        if has_copy || !is_complete {
            return;
        }

        // A chart lists only its founders, and may have fewer replicas than the original.
        let mut places = places;
        while places.len() > 2 && self.below(3) == 0 {
            places.pop_last();
        }
        let list: BTreeMap<_, _> = places
            .iter()
            .map(|(id, machine_index)| (*id, address(machine_index + MACHINES)))
            .collect();

        let history = Some(self.world.oracle.begin(&latest, None));
        for (id, machine_index) in places {
            let mut volume = self.world.machines[machine_index].volume.clone();
            let log = volume.log.as_mut().unwrap();
            log.state.history = history;

            // The copies get new directory ids, or the oracle would take them for old volumes.
            for directory in log.met.values_mut().chain([&mut log.directory]) {
                *directory = DirectoryId::new(directory.get() << 32);
            }

            let mut listed = list.clone();
            listed.remove(&id);
            let mut intent = Intent::new(id, log.cluster_id, listed);
            intent.address = Some(address(machine_index + MACHINES));
            let wanted = WantedId::Any;
            let guard = self.world.machines[machine_index].flags().guard;
            let flags = Flags { intent, list: list.clone(), contacts: vec![], wanted, guard };

            self.world.machines[machine_index + MACHINES].flags = Some(flags);
            self.mount(machine_index + MACHINES, volume);
            self.restart(machine_index + MACHINES);
        }
    }

    /// Starts every machine that is down, and checks that each intact majority serves.
    fn check_service(&mut self) -> Checked {
        self.heal();
        for machine_index in 0..MACHINES {
            if matches!(self.world.machines[machine_index].process, Process::Stopped) {
                self.restart(machine_index);
            }
        }
        self.run_rounds(SETTLING_ROUNDS)?;

        let before: Vec<u64> = self.world.oracle.histories.iter().map(|it| it.commits).collect();
        self.run_rounds(3)?;

        let World { machines, oracle, .. } = &mut self.world;
        oracle.check_no_split(machines)?;
        for (number, commits) in before.into_iter().enumerate() {
            let Some(intact) = oracle.intact_majority(machines, number) else { continue };
            if oracle.histories[number].commits == commits {
                return Err(format!(
                    "an intact majority serves: {intact:?} of history {number} do not"
                ));
            }
            oracle.reach("an intact majority serves");
        }
        Ok(())
    }
}
