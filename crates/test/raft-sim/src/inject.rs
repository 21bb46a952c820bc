//! Fault injection: crashes and restarts, pauses, cut and slow links, and wrong clocks.

use std::sync::Arc;
use std::time::Duration;

use raft_core::{Input, Raft};

use crate::clock::{Direction, Speed};
use crate::coverage::Mark;
use crate::driver_mutations::DriverMutation;
use crate::faults::Fault;
use crate::machine::Machine;
use crate::nemesis::{FaultAction, Moment, Stop};
use crate::network::{Lag, Links};
use crate::node::{self, Seen};
use crate::oracle::is_quorum;
use crate::queue::Event;
use crate::storage::{End, Storage};
use crate::violation::{Checked, Violation};
use crate::world::World;

impl World {
    /// Schedules the next fault of this kind.
    pub(crate) fn schedule_fault(&mut self, fault: Fault) {
        let at = self.now + self.nemesis.gap(fault);
        self.queue.push(at, Event::Strike(fault));
    }

    /// A fault of this kind strikes, unless the faults have ended.
    pub(crate) fn strike(&mut self, fault: Fault) -> Checked {
        if self.recovery.is_some() {
            return Ok(());
        }
        self.schedule_fault(fault);

        if fault.is_wanted() {
            return self.intervene(fault);
        }
        if self.nemesis.waits(fault) {
            self.at_election = Some(fault);
            return Ok(());
        }

        let leader = self.leader();
        self.nemesis.action(fault, leader).map_or(Ok(()), |action| self.inject(fault, action))
    }

    /// Injects a fault that has waited for an election into the new leader.
    pub(crate) fn strike_elected(&mut self, fault: Fault, node_index: usize) -> Checked {
        if self.recovery.is_some() {
            return Ok(());
        }
        self.coverage.reach(Mark::ElectedAndStruck);
        let action = self.nemesis.action_at(fault, node_index, Some(node_index));
        action.map_or(Ok(()), |action| self.inject(fault, action))
    }

    fn inject(&mut self, fault: Fault, action: FaultAction) -> Checked {
        match action {
            FaultAction::Cut(links, lasts) => {
                let is_partition = fault == Fault::Partitions;
                self.coverage.reach(if is_partition { Mark::Partitioned } else { Mark::LinkCut });
                self.cut(links, lasts);
                Ok(())
            }
            FaultAction::Isolate { leader, lasts, restart } => self.isolate(leader, lasts, restart),
            FaultAction::Lag { first, then, turn, lasts } => {
                self.lag_behind(first, then, turn, lasts)
            }
            FaultAction::Disconnect { from, to, notifies_sender, is_bidirectional } => {
                self.disconnect(from, to, notifies_sender)?;
                if is_bidirectional { self.disconnect(to, from, notifies_sender) } else { Ok(()) }
            }
            FaultAction::Stop(node_index, stop, Moment::Now) => self.stop(node_index, stop),
            FaultAction::Stop(node_index, stop, moment) => {
                self.nodes[node_index].pending_stop = Some((stop, moment));
                Ok(())
            }
            FaultAction::Damage { at: node_index, stop, again } => {
                if let Some(after) = again {
                    self.queue.push(self.now + stop.lasts + after, Event::DamageAgain(node_index));
                }
                self.damage(node_index, stop)
            }
            FaultAction::Pause(node_index, lasts) if self.nodes[node_index].runs() => {
                self.pause(node_index);
                self.queue.push(self.now + lasts, Event::Resume(node_index));
                Ok(())
            }
            FaultAction::Pause(..) => Ok(()),
            FaultAction::Speed(node_index, speed) => {
                let is_slow = speed.percent() < Speed::TRUE.percent();
                self.coverage.reach(if is_slow { Mark::ClockSlow } else { Mark::ClockFast });
                self.trace
                    .note(self.now, || format!("{} clock runs at {speed:?}", node::id(node_index)));
                self.nodes[node_index].clock.set_speed(speed, self.now);
                self.set_timer(node_index);
                Ok(())
            }
            FaultAction::Jump(node_index, direction, by) => {
                let (mark, way) = match direction {
                    Direction::Forward => (Mark::ClockForward, "forward"),
                    Direction::Back => (Mark::ClockBack, "back"),
                };
                self.coverage.reach(mark);
                self.trace
                    .note(self.now, || format!("{} clock {way} by {by:?}", node::id(node_index)));
                self.nodes[node_index].clock.jump(direction, by, self.now);
                self.set_timer(node_index);
                Ok(())
            }
        }
    }

    /// A leader is cut off from everybody. An operator of the others may restart them, and
    /// tells one of them to campaign.
    fn isolate(&mut self, node_index: usize, lasts: Duration, restart: Option<Stop>) -> Checked {
        self.coverage.reach(Mark::LeaderIsolated);
        let outbound = Links::between(|from| from == node_index, |to| to != node_index);
        let inbound = Links::between(|from| from != node_index, |to| to == node_index);
        self.cut(outbound.union(inbound), lasts);
        if self.scenario.faults.has(Fault::Disconnects) {
            // The firewall rejects connections, so that all others take a live leader for dead.
            (0..self.nodes.len()).for_each(|other| self.suspect(other, node_index));
        }

        self.pull_clocks_apart(node_index);
        self.start_stranded_client(node_index);

        let restart = restart.filter(|_| self.scenario.faults.has(Fault::Kills));
        if let Some(stop) = restart {
            self.coverage.reach(Mark::OthersRestarted);
            let mut others = (0..self.nodes.len()).filter(|other| *other != node_index);
            others.try_for_each(|other| self.stop(other, stop))?;
        }

        if self.scenario.faults.has(Fault::Campaigns) {
            let (whom, soon) = self.operator.summon(node_index, self.scenario.timing.election_min);
            let after = restart.map_or(Duration::ZERO, |stop| stop.lasts);
            self.queue.push(self.now + after + soon, Event::Campaign(whom));
        }
        Ok(())
    }

    /// Injects [`FaultAction::Lag`], and schedules its end.
    fn lag_behind(
        &mut self,
        first: Lag,
        then: Option<Lag>,
        turn: Duration,
        lasts: Duration,
    ) -> Checked {
        self.coverage.reach(Mark::LinksLagged);
        self.lag(first);
        if let Some(then) = then {
            self.queue.push(self.now + turn, Event::Lag(then));
        }
        self.queue.push(self.now + 2 * turn + lasts, Event::CatchUp(first.node));

        if self.leader() == Some(first.node) {
            self.pull_clocks_apart(first.node);
            self.start_stranded_client(first.node);
        }

        let (other, lag) = first.to_one;
        if lag > first.outward { self.hand_over_late(first.node, other) } else { Ok(()) }
    }

    /// Adds latency to the links of a node, unless the faults have stopped.
    pub(crate) fn lag(&mut self, lag: Lag) {
        if self.recovery.is_none() {
            self.trace.note(self.now, || format!("{lag:?}"));
            self.network.lag(lag);
        }
    }

    /// These links are cut, for so long.
    fn cut(&mut self, links: Links, lasts: Duration) {
        self.network.cut(links);
        let nodes = self.nodes.len();
        self.trace.note(self.now, || format!("cut {}", show_links(links, nodes)));
        self.queue.push(self.now + lasts, Event::Heal(links));
    }

    /// If lease reads are enabled, creates the worst permitted drift: this node's clock runs at the
    /// minimum speed, and all other clocks at the maximum.
    fn pull_clocks_apart(&mut self, slow: usize) {
        if self.scenario.lease_drift.is_none() {
            return;
        }

        for node_index in 0..self.nodes.len() {
            let speed =
                if node_index == slow { Speed::SLOWEST_SOUND } else { Speed::FASTEST_SOUND };
            self.nodes[node_index].clock.set_speed(speed, self.now);
            self.set_timer(node_index);
        }
    }

    fn damage(&mut self, node_index: usize, stop: Stop) -> Checked {
        self.nodes[node_index].is_damaged = self.may_damage(node_index);
        self.stop(node_index, stop)
    }

    /// Damages a log a second time. The node restarts almost immediately, so it may receive
    /// responses to the requests of its first recovery.
    pub(crate) fn damage_again(&mut self, node_index: usize) -> Checked {
        if self.recovery.is_some() || self.nodes[node_index].raft.is_none() {
            return Ok(());
        }
        self.coverage.reach(Mark::DamagedAgain);
        self.damage(
            node_index,
            Stop { end: End::PowerLoss, lasts: self.scenario.timing.heartbeat / 4 },
        )
    }

    /// Returns whether every possible configuration has a quorum of intact logs without this node.
    fn may_damage(&self, node_index: usize) -> bool {
        let votes = |id| {
            node::index_of(id) != node_index && !self.nodes[node::index_of(id)].is_recovering()
        };
        let clusters = self.oracle.possible_clusters();
        clusters.iter().all(|cluster| is_quorum(cluster, votes))
    }

    fn disconnect(&mut self, from: usize, to: usize, notifies_sender: bool) -> Checked {
        if from == to {
            return Ok(());
        }

        self.coverage.reach(Mark::Disconnected);
        let name = node::id(from);
        let peer = node::id(to);
        self.trace.note(self.now, || format!("{name} -> {peer} loses what is under way"));
        self.network.lose_under_way((from, to), self.now);
        if !notifies_sender {
            return Ok(());
        }

        // A firewall that rejects the next connection makes a live peer look dead.
        self.suspect(from, to);
        self.input(from, Input::Unreachable(peer))
    }

    /// Tells a node that the process of another one has probably died.
    fn suspect(&mut self, node_index: usize, peer: usize) {
        let node = &mut self.nodes[node_index];
        let Some(raft) = node.raft.as_mut().filter(|_| !node.is_paused) else { return };

        let deadline = raft.deadline();
        raft.suspect(node.clock.read(self.now), node::id(peer));
        if raft.deadline() < deadline {
            self.coverage.reach(Mark::LeaderSuspected);
            self.trace.note(self.now, || format!("{} suspects {}", node.id, node::id(peer)));
            self.set_timer(node_index);
        }
    }

    pub(crate) fn heal(&mut self, links: Links) {
        if self.recovery.is_none() {
            let nodes = self.nodes.len();
            self.trace.note(self.now, || format!("mend {}", show_links(links, nodes)));
            self.network.heal(links);
        }
    }

    /// The process of a node ends, if it is not down already, and starts again later.
    pub(crate) fn stop(&mut self, at: usize, Stop { end, lasts }: Stop) -> Checked {
        if self.nodes[at].raft.is_none() {
            return Ok(());
        }

        self.coverage.reach(match end {
            End::PowerLoss => Mark::Crashed,
            End::Kill => Mark::Killed,
        });
        let node = &mut self.nodes[at];
        self.trace.note(self.now, || format!("{} stops: {end:?}", node.id));
        if node.storage.is_writing() {
            self.coverage.reach(Mark::CrashedWhileWriting);
        }

        node.storage.stop(end)?;
        node.raft = None;
        node.is_paused = false;
        node.inbox.clear();
        node.seen = Seen::default();
        node.pending_stop = None;
        node.received.clear();
        node.installing = None;

        self.queue.set_timer(at, None);
        self.queue.push(self.now + lasts, Event::Restart(at));

        let (proposals, free) = self.clients.stopped(node::id(at));
        if proposals > 0 {
            self.coverage.reach(Mark::CrashedWithProposals);
        }
        for client in free {
            self.think(client);
        }

        if end == End::Kill {
            // Its host is up, and refuses connections.
            (0..self.nodes.len()).for_each(|other| self.suspect(other, at));
        }
        if self.nodes.iter().all(|node| node.raft.is_none()) {
            self.coverage.reach(Mark::EveryoneDown);
        }
        Ok(())
    }

    /// The process of a node that is down starts.
    pub(crate) fn restart(&mut self, node_index: usize) -> Checked {
        let is_up = self.nodes[node_index].raft.is_some();
        if is_up || self.nodes[node_index].storage.is_lost() || self.is_given_up(node_index) {
            return Ok(());
        }

        let may_fail = self.recovery.is_none() && self.nodes[node_index].start > 0;
        let mut config = node::config(&self.scenario, node_index);
        let node = &mut self.nodes[node_index];

        // Inject the bugs and the damage that take effect while a node is down.
        if self.scenario.has(DriverMutation::Amnesia) && node.start.is_multiple_of(4) {
            node.saved = Machine::new(node::first_known(&self.scenario, node_index));
            node.storage = Storage::new(&self.scenario, node_index);
        }
        if self.scenario.has(DriverMutation::AppliedTwice) {
            let before = self.oracle.committed(node.saved.applied.index.prev());
            node.saved.applied = before.unwrap_or_default();
        }
        if std::mem::take(&mut node.is_damaged) && node.storage.damage(&mut self.coverage) {
            self.trace.note(self.now, || format!("{} is damaged", node.id));
            self.coverage.reach(Mark::LogDamaged);
        }

        let saved = node.saved.clone();
        let coverage = &mut self.coverage;
        let Some(boot) = node.storage.restart(&saved, may_fail, coverage)? else {
            self.trace.note(self.now, || format!("{} fails to start", node::id(node_index)));
            let again = self.now + self.scenario.timing.election_min;
            self.queue.push(again, Event::Restart(node_index));
            return Ok(());
        };

        if node.start > 0 {
            coverage.reach(Mark::Restarted);
        }
        let was_added = boot.last.index.get() > 0;
        if was_added && !self.oracle.cluster().1.is_member(node.id) {
            coverage.reach(Mark::RemovedRestarted);
        }
        if saved.applied.index.get() > 0 {
            coverage.reach(Mark::StateRestored);
        }

        node.start += 1;
        config.seed ^= node.start;
        self.trace.note(self.now, || format!("{} starts with {}", node.id, boot.last));
        let raft = Raft::restore(config, boot, node.clock.read(self.now));
        node.machine = saved;
        node.seen.cluster = Arc::clone(node.cluster());
        let raft = raft.map_err(|error| Violation {
            rule: "a node starts with what its disk held",
            detail: format!("{} does not: {error}", node.id),
        })?;

        // Share the core's allocation, so that the oracle only has to compare pointers.
        let told = raft.status().cluster;
        if *told == *node.machine.cluster {
            node.machine.cluster = told;
        }

        node.raft = Some(raft);
        self.replay_old_responses(node_index);
        self.drive(node_index, Input::Wake)
    }

    pub(crate) fn pause(&mut self, node_index: usize) {
        let leads = self.leader() == Some(node_index);
        self.coverage.reach(if leads { Mark::LeaderPaused } else { Mark::FollowerPaused });
        self.trace.note(self.now, || format!("{} is paused", node::id(node_index)));
        self.nodes[node_index].is_paused = true;
    }

    /// Resumes a paused process. Depending on the incarnation, its timer or its inbox comes first.
    pub(crate) fn resume(&mut self, node_index: usize) -> Checked {
        if !self.nodes[node_index].is_paused || self.is_given_up(node_index) {
            return Ok(());
        }

        self.trace.note(self.now, || format!("{} goes on", node::id(node_index)));
        let node = &mut self.nodes[node_index];
        node.is_paused = false;
        if node.seen.leads && self.oracle.has_leader_after(node.seen.led) {
            self.coverage.reach(Mark::DeposedWhilePaused);
        }

        let inbox = std::mem::take(&mut node.inbox);
        if node.start.is_multiple_of(2) {
            self.drive(node_index, Input::Wake)?;
        }
        for input in inbox {
            self.input(node_index, input)?;
        }

        self.start_disk(node_index);
        self.set_timer(node_index);
        Ok(())
    }
}

fn show_links(links: Links, nodes: usize) -> String {
    let shown = links.within(nodes).map(|(from, to)| format!("{}>{}", from + 1, to + 1));
    shown.collect::<Vec<_>>().join(" ")
}
