//! Knows what no node can know, and checks seven rules:
//!
//! 1. No node with client data is emptied or ended.
//! 2. No node serves or changes another cluster's data.
//! 3. No acknowledged write is lost.
//! 4. An intact majority serves without an operator.
//! 5. A recovery supersedes the old cluster, and nothing else does.
//! 6. An emptied member rejoins or forgets its cluster only when it may.
//! 7. A cluster is founded only by all its initial members, and only once for each permission.
//!
//! Each exception is one of the cases that `docs/internals/design/life-cycle.md` lists as
//! undetectable. It is recognised from the machines themselves, never from what a node has
//! concluded, and it is counted. [`Setup::exceptions`](crate::setup::Setup::exceptions) has those
//! that a run may use. On a network, emptied volumes and wrong paths alone lead to none of them.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::NodeId;
use raft_lifecycle::{Contents, DirectoryId, Plan, PreviousStart, Resolution, Routes};

use crate::founding::Foundings;
use crate::machine::{ClusterState, Flags, Log, Machine, Network, Origin, address};
use crate::operator::MACHINES;

pub(crate) type Checked<T = ()> = Result<T, String>;

pub(crate) const OLD_COPY: &str = "undetectable: an old copy of a volume loses writes";
pub(crate) const UNUSED_BACKUP: &str = "confirmed: a restore takes effect a second time";
pub(crate) const WRONG_ADDRESS: &str = "undetectable: a member list has a wrong address";

/// One cluster, since it was bootstrapped, restored or copied.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent events")]
pub(crate) struct History {
    /// Its last commit.
    pub(crate) state: ClusterState,
    pub(crate) commits: u64,
    token: Option<u64>,
    /// The directory of each member.
    holders: BTreeMap<NodeId, DirectoryId>,
    /// A node has started on an old copy of a volume, or on the clone of one that runs.
    has_old_copy: bool,
    /// The operator has confirmed that an empty directory takes the place of a member.
    has_confirmed_member: bool,
    /// After such a confirmation, a restored member that had missed every commit has accepted an
    /// empty directory in place of a member that it had never met.
    has_impostor: bool,
    /// Writes were lost, so it may have two lines of commits.
    is_forked: bool,
}

impl History {
    fn is_sound(&self) -> bool {
        !self.has_old_copy && !self.has_impostor
    }
}

#[derive(Debug, Default)]
pub(crate) struct Oracle {
    pub(crate) histories: Vec<History>,
    pub(crate) reached: BTreeMap<&'static str, u64>,
    /// A start cannot fail, so the next step reports this.
    pub(crate) violation_at_start: Option<String>,
    /// The machines on which the operator has confirmed a rejoin.
    pub(crate) confirmed: BTreeSet<usize>,
    /// The directories that were created with such a confirmation, or with `--auto-rejoin`.
    pub(crate) confirmed_directories: BTreeSet<DirectoryId>,
    /// The latest version of each directory.
    versions: BTreeMap<DirectoryId, u64>,
    /// The flags with which each directory was first started.
    first_flags: BTreeMap<DirectoryId, Flags>,
    /// The directories that were also started with another list of members.
    relisted: BTreeSet<DirectoryId>,
    pub(crate) foundings: Foundings,
    /// The directories that were started from an old copy, or changed in two places.
    rolled_back: BTreeSet<DirectoryId>,
}

fn check(holds: bool, rule: &str, detail: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(format!("{rule}: {}", detail())) }
}

/// Returns true if both values are known, and unequal.
fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// Returns true if a voter of the node at `machine_index` was recovered at its recorded address,
/// `successor`.
fn supersedes(machines: &[Machine], successor: usize, machine_index: usize) -> bool {
    let own = &machines[machine_index];
    let id = machines[successor].log().id;
    let on_record = own.timeline().zip(own.log().met.get(&id).copied());

    on_record.is_some_and(|it| machines[successor].volume.past.ancestors.contains(&it))
        && own.log().state.is_voter(id)
        && own.recorded_peers().get(&id) == Some(&address(successor))
}

impl Oracle {
    pub(crate) fn reach(&mut self, what: &'static str) {
        *self.reached.entry(what).or_default() += 1;
    }

    /// Returns the number of a new history.
    pub(crate) fn begin(&mut self, state: &ClusterState, token: Option<u64>) -> usize {
        self.histories.push(History { state: state.clone(), token, ..History::default() });
        self.histories.len() - 1
    }

    fn is_current(&self, log: &Log) -> bool {
        log.version >= self.versions.get(&log.directory).copied().unwrap_or(0)
    }

    pub(crate) fn started(&mut self, machine: &Machine) {
        let directory = machine.log().directory;
        let first = self.first_flags.entry(directory).or_insert_with(|| machine.flags().clone());
        if first.list != machine.flags().list {
            self.relisted.insert(directory);
        }

        self.note_if_old(machine.log());
    }

    fn note_if_old(&mut self, log: &Log) {
        if !self.is_current(log) {
            self.rolled_back.insert(log.directory);
        }

        for (number, history) in self.histories.iter_mut().enumerate() {
            let is_of_it = log.state.history == Some(number)
                || history.holders.values().any(|it| *it == log.directory);
            history.has_old_copy |= is_of_it && self.rolled_back.contains(&log.directory);
        }
    }

    pub(crate) fn changes(&mut self, log: &mut Log) {
        self.note_if_old(log);
        let latest = self.versions.entry(log.directory).or_default();
        *latest += 1;
        log.version = *latest;
    }

    /// Notes that the node at `machine_index` admits the one at `other`.
    pub(crate) fn admits(&mut self, machines: &[Machine], machine_index: usize, other: usize) {
        let own = machines[machine_index].log();
        let other = machines[other].log();
        let Some(history) = own.state.history.map(|it| &mut self.histories[it]) else { return };

        let has_only_backup =
            own.origin == Origin::Restored && history.holders.get(&own.id) != Some(&own.directory);
        let is_impostor = differ(history.holders.get(&other.id), Some(&other.directory));
        let is_unmet = !own.met.contains_key(&other.id);
        history.has_confirmed_member |= self.confirmed_directories.contains(&other.directory);
        history.has_impostor |=
            history.has_confirmed_member && has_only_backup && is_impostor && is_unmet;
    }

    /// Checks a node that replaces the directory of a member at `witness`.
    pub(crate) fn registers(
        &mut self,
        machines: &[Machine],
        machine_index: usize,
        witness: usize,
    ) -> Checked {
        let Some(number) = machines[witness].log().state.history else { return Ok(()) };
        self.check_belongs(machines, machine_index, &machines[witness].log().state, number)?;
        let log = machines[machine_index].log();
        self.histories[number].holders.insert(log.id, log.directory);
        Ok(())
    }

    /// Checks that an empty node has no way to tell this cluster from its own.
    fn check_belongs(
        &self,
        machines: &[Machine],
        machine_index: usize,
        state: &ClusterState,
        number: usize,
    ) -> Checked {
        let flags = &self.first_flags[&machines[machine_index].log().directory];
        let id = machines[machine_index].log().id;
        // An operator who says --join or `resolve --rejoin` has chosen the cluster.
        if !flags.contacts.is_empty() || self.confirmed.contains(&machine_index) {
            return Ok(());
        }

        // An early copy of a member's own directory is empty too, and may predate a new name.
        let directory = machines[machine_index].log().directory;
        let is_member = self.histories[number].holders.get(&id) == Some(&directory);
        if is_member && self.rolled_back.contains(&directory) {
            return Ok(());
        }

        let name = state.members.get(&id).and_then(|member| member.name.as_ref());
        let is_other = differ(flags.intent.token, self.histories[number].token)
            || differ(flags.intent.name.as_ref(), name);
        let is_comparable = !flags.intent.listed.is_empty() || flags.intent.address.is_some();
        check(!is_other && is_comparable, "no node serves another cluster's data", || {
            format!("machine {machine_index} becomes {id} of history {number}")
        })
    }

    /// Checks that a copy of a cluster never connects to the original.
    pub(crate) fn calls(machine_index: usize, target: &str) -> Checked {
        let is_original = target.parse::<usize>().is_ok_and(|target| target < MACHINES);
        check(
            machine_index < MACHINES || !is_original,
            "no node changes another cluster's data",
            || format!("the copy at {machine_index} calls the original at {target}"),
        )
    }

    /// Checks a commit on these nodes, the last of which leads.
    pub(crate) fn commits(
        &mut self,
        machines: &[Machine],
        nodes: &[usize],
        state: &mut ClusterState,
    ) -> Checked {
        let leader = &machines[nodes[nodes.len() - 1]];
        let logs = || nodes.iter().map(|machine_index| machines[*machine_index].log());

        // A commit without a history bootstraps a cluster.
        let number = if let Some(number) = state.history {
            number
        } else {
            let has_data = self.histories.iter().any(|it| !it.state.writes.is_empty());
            let ground = self.foundings.check(logs())?;
            if has_data {
                self.reach(ground);
            }

            self.begin(state, leader.volume.marks.lineage.token)
        };
        state.history = Some(number);

        for (machine_index, log) in nodes.iter().zip(logs()) {
            self.note_if_old(log);
            check(
                !differ(log.state.history, state.history),
                "no node changes another cluster's data",
                || {
                    format!(
                        "history {number} replaces {:?} on machine {machine_index}",
                        log.state.history
                    )
                },
            )?;
            if log.state.history.is_none() && self.histories[number].commits > 0 {
                self.check_belongs(machines, *machine_index, &leader.log().state, number)?;
            }
        }

        if nodes[0] >= MACHINES {
            self.reach("a copy of a cluster commits");
        }

        let history = &mut self.histories[number];
        history.has_old_copy |= logs().any(|log| self.rolled_back.contains(&log.directory));
        history.holders.extend(logs().map(|log| (log.id, log.directory)));
        history.commits += 1;

        let is_lost = !history.is_forked
            && (history.state.at.index > state.at.index
                || !state.writes.is_superset(&history.state.writes));
        history.state.clone_from(state);
        if !is_lost {
            return Ok(());
        }

        history.is_forked = true;
        let excuse = if history.has_old_copy {
            OLD_COPY
        } else if history.has_impostor {
            UNUSED_BACKUP
        } else {
            return Err(format!("no acknowledged write is lost: {nodes:?} commit without some"));
        };
        self.reach(excuse);
        Ok(())
    }

    pub(crate) fn discards(&mut self, machine: &Machine) -> Checked {
        self.reach("a twin without client data is discarded");
        check(
            machine.log().state.writes.is_empty() && machine.volume.past.suspended_by.is_empty(),
            "no node with client data is emptied",
            String::new,
        )
    }

    /// Checks a node that stops serving because of another cluster.
    pub(crate) fn suspends(&mut self, machines: &[Machine], machine_index: usize) -> Checked {
        let log = machines[machine_index].log();
        let intent = &machines[machine_index].flags().intent;
        if log.is_blank() {
            return Ok(());
        }

        // A node must take itself for a twin if the majority of another cluster is running, and
        // misses a member that looks just like this node.
        let misses_it = |other: &Machine, by_id: bool| {
            let Log { id, state, met, .. } = other.log();
            let is_like_it = |(member, recorded): (&NodeId, &String)| {
                let name = state.members.get(member).and_then(|it| it.name.as_ref());
                let routes = other.network().routes.get(member);
                let is_here = *recorded == address(machine_index)
                    || by_id && *member == log.id
                    || routes.is_some_and(|it| it.all().contains(&address(machine_index)));
                met.contains_key(member) && is_here && !differ(name, intent.name.as_ref())
            };

            let is_connected = |peer| peer == *id || other.network().connected.contains_key(&peer);
            state.history != log.state.history
                && (state.members.is_empty() || state.is_majority(is_connected))
                && !differ(other.volume.marks.lineage.token, intent.token)
                && other.recorded_peers().iter().any(is_like_it)
        };
        let is_missed = |by_id| machines.iter().any(|it| it.is_running() && misses_it(it, by_id));

        // A wildcard address cannot be compared, so the id has to do.
        let is_twin = log.origin == Origin::Founded
            && (intent.address.is_some() || log.state.writes.is_empty())
            && is_missed(intent.address.is_none());
        if is_twin && !is_missed(false) {
            self.reach("a twin with a wildcard address is recognised by its id alone");
        }

        self.reach("a twin is suspended");
        check(is_twin, "no node with client data is ended", || {
            format!("machine {machine_index} is suspended")
        })
    }

    /// Checks what a node with a log does about `--force-new-cluster`.
    pub(crate) fn plans_with_log(&mut self, machine: &Machine, plan: &Plan) {
        let volume = &machine.volume;
        let has_peers = volume.contents() == Contents::Log { has_peers: true };

        let expected = if !machine.is_forced || !has_peers {
            Plan::Resume
        } else if volume.previous_start == PreviousStart::Unrecorded {
            self.reach("a leftover flag is ignored after an upgrade");
            Plan::ResumeDespiteFlag
        } else if volume.past.was_forced {
            self.reach("a leftover flag is ignored");
            Plan::ResumeDespiteFlag
        } else {
            self.reach("a new flag recovers");
            Plan::Recover
        };

        if *plan != expected {
            self.violation_at_start = Some(format!("only a new flag recovers: {plan:?}"));
        }
    }

    /// Checks a node that stops serving because the node at `successor` was recovered.
    pub(crate) fn is_superseded(
        &mut self,
        machines: &mut [Machine],
        machine_index: usize,
        successor: usize,
    ) -> Checked {
        self.reach("a returning member is suspended");
        let is_due = supersedes(machines, successor, machine_index);

        let directory = machines[successor].log().directory;
        let earlier = &mut machines[machine_index].volume.past.suspended_by;
        let was_lifted = earlier.contains(&directory);
        earlier.push(directory);

        check(is_due && !was_lifted, "only a recovered voter supersedes a cluster", || {
            format!("machine {successor} suspends machine {machine_index}")
        })
    }

    /// Checks that no member of a settled world serves beside the successor of its cluster.
    pub(crate) fn check_no_split(&self, machines: &[Machine]) -> Checked {
        let running =
            || (0..machines.len()).filter(|machine_index| machines[*machine_index].is_running());

        for (machine_index, successor) in
            running().flat_map(|machine_index| running().map(move |other| (machine_index, other)))
        {
            let own = &machines[machine_index];
            let Some(history) = own.log().state.history.map(|it| &self.histories[it]) else {
                continue;
            };
            let is_latest = own.log().state.at == history.state.at && history.is_sound();
            let was_lifted = !own.volume.past.suspended_by.is_empty();
            if !is_latest || was_lifted || !supersedes(machines, successor, machine_index) {
                continue;
            }

            // If the member itself runs elsewhere or was replaced, only a copy was recovered.
            let id = machines[successor].log().id;
            let runs_elsewhere = running()
                .map(|it| &machines[it])
                .any(|it| it.log().id == id && it.timeline() == own.timeline());
            let was_replaced = differ(history.holders.get(&id), own.log().met.get(&id));
            let is_dialled = own.network().routes[&id].all().contains(&address(successor));
            check(
                runs_elsewhere || was_replaced || !is_dialled,
                "a recovery supersedes the old cluster",
                || format!("machine {machine_index} runs beside machine {successor}"),
            )?;
        }
        Ok(())
    }

    /// Returns true if this directory has taken part in its cluster, and was not replaced.
    pub(crate) fn holds_its_place(&self, log: &Log) -> bool {
        let holder = log.state.history.and_then(|it| self.histories[it].holders.get(&log.id));
        holder == Some(&log.directory)
    }

    /// Checks that a node on a wrong path has not taken the place of its `original` directory.
    pub(crate) fn returns_from_wrong_path(&self, machine: &Machine, original: &Log) -> Checked {
        // With an invitation or open joins, the node may have become an additional member, or a
        // member of a successor.
        let is_rival = |log: &&Log| {
            let is_additional = log.origin == Origin::Joined && log.id != original.id;
            log.state.history == original.state.history && !is_additional
        };
        let substitute = machine.volume.log.as_ref().filter(is_rival);
        let is_replaced = substitute.is_some_and(|log| self.holds_its_place(log));

        // `--auto-rejoin` asks for just that.
        check(
            !is_replaced || machine.flags().intent.may_rejoin,
            "a wrong path replaces no member",
            || original.id.to_string(),
        )
    }

    pub(crate) fn rejoins(&mut self, machine: &Machine) -> Checked {
        self.reach("rejoins");
        let is_confirmed = machine.volume.marks.resolution == Some(Resolution::Rejoin);
        check(machine.flags().intent.may_rejoin || is_confirmed, "a rejoin is allowed", String::new)
    }

    /// Notes what the emptied node at `machine_index` could learn about its former cluster.
    pub(crate) fn has_asked(machines: &mut [Machine], machine_index: usize, asked: &[usize]) {
        let Some(timeline) =
            machines[machine_index].volume.marks.former.as_ref().map(|it| it.timeline)
        else {
            return;
        };

        let running = asked.iter().map(|it| &machines[*it]).filter(|it| it.is_running());
        let mut directions = BTreeSet::new();
        for (source, machine) in asked.iter().map(|it| (*it, &machines[*it])) {
            if !machine.is_running() || machine.timeline() != timeline {
                continue;
            }

            directions.insert((machine.log().id, vec![address(source)]));
            let Network { routes, connected, .. } = machine.network();
            for (id, recorded) in machine.recorded_peers() {
                let tried = routes.get(&id).map_or_else(|| vec![recorded], Routes::all);
                directions.insert((id, connected.get(&id).map_or(tried, |to| vec![address(*to)])));
            }
        }

        let states = running
            .map(|it| &it.log().state)
            .chain([&machines[machine_index].volume.past.newest_seen]);
        let newest = states.filter(|it| it.timeline == timeline).max_by_key(|it| it.at);
        machines[machine_index].volume.past.newest_seen = newest.cloned().unwrap_or_default();
        machines[machine_index].volume.past.directions.extend(directions);
    }

    /// Checks that no member of which the node could know has its data at its address.
    pub(crate) fn forgets(&mut self, machines: &[Machine], machine_index: usize) -> Checked {
        self.reach("forgets a cluster whose members are empty");
        let seen = &machines[machine_index].volume.past.newest_seen;

        let survivor = (0..machines.len()).find(|other| {
            let Some(log) = &machines[*other].volume.log else { return false };
            let member = seen.members.get(&log.id);
            let recorded = member.and_then(|it| it.address.as_ref().or(log.first.get(&log.id)));
            log.state.history == seen.history && recorded == Some(&address(*other))
        });
        let was_misdirected = survivor.is_some_and(|other| {
            let mut directions = machines[machine_index].volume.past.directions.iter();
            directions
                .any(|(id, to)| *id == machines[other].log().id && !to.contains(&address(other)))
        });
        if was_misdirected {
            self.reach(WRONG_ADDRESS);
            return Ok(());
        }

        let is_allowed = survivor.is_none() && machines[machine_index].flags().intent.may_rejoin;
        check(is_allowed, "only an empty cluster is forgotten", || {
            format!("machine {machine_index} forgets it beside {survivor:?}")
        })
    }

    /// Checks a node that exits because it is no longer a member.
    pub(crate) fn ends(&mut self, machine: &Machine) -> Checked {
        self.reach("stops as removed or replaced");
        let log = machine.log();
        let Some(history) = log.state.history.map(|it| &self.histories[it]) else { return Ok(()) };

        // A restored directory that was away holds no more than the backup. An empty node may have
        // taken its place, and not have committed anything yet.
        let is_overtaken = log.origin == Origin::Restored && log.met.is_empty();
        let holder = history.holders.get(&log.id);
        let is_out = !history.state.members.contains_key(&log.id)
            || holder.map_or(is_overtaken, |it| *it != log.directory);

        check(
            is_out || history.has_old_copy || history.has_impostor,
            "no node with client data is ended",
            || format!("{} of history {:?} exits", log.id, log.state.history),
        )
    }

    /// Returns the machines of a history's members that have their volumes, flags and addresses, if
    /// they are a majority.
    pub(crate) fn intact_majority(
        &self,
        machines: &[Machine],
        number: usize,
    ) -> Option<Vec<usize>> {
        let history = &self.histories[number];
        let is_intact = |machine_index: &usize| {
            let machine = &machines[*machine_index];
            machine.volume.log.as_ref().is_some_and(|log| {
                let member = history.state.members.get(&log.id);
                let recorded = member.and_then(|it| it.address.as_ref().or(log.first.get(&log.id)));
                log.state.history == Some(number)
                    && history.holders.get(&log.id) == Some(&log.directory)
                    && self.is_current(log)
                    && recorded == Some(&address(*machine_index))
                    && machine.is_running()
                    && self.first_flags[&log.directory].list == machine.flags().list
            })
        };
        let in_place: Vec<usize> = (0..machines.len()).filter(is_intact).collect();

        // A flag that has changed outranks the record, even if the flag has only changed back.
        let misplaces = |machine_index: usize, peer: usize| {
            differ(
                machines[machine_index].flags().list.get(&machines[peer].log().id),
                Some(&address(peer)),
            )
        };
        let is_misled = |machine_index: usize| {
            self.relisted.contains(&machines[machine_index].log().directory)
                && in_place.iter().any(|&it| {
                    it != machine_index
                        && misplaces(machine_index, it)
                        && misplaces(it, machine_index)
                })
        };

        let intact: Vec<usize> =
            in_place.iter().copied().filter(|machine_index| !is_misled(*machine_index)).collect();
        let has = |id| intact.iter().any(|machine_index| machines[*machine_index].log().id == id);
        (history.is_sound() && history.state.is_majority(has)).then_some(intact)
    }
}
