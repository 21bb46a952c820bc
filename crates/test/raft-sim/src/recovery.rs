//! The end of a run: the faults end for a majority of the members, and for them everything has to
//! go well from then on.
//!
//! All nodes are healed, or only as many as are needed, chosen at random: a majority of the last
//! committed configuration, and of each that may yet turn out to be in force. The others stay as
//! they are for ever: down, paused, cut off in either direction, or with wrong clocks. Within a
//! bounded time and a bounded number of elections, a write is accepted, each healed member serves a
//! read that was asked after it, and every ticket given to a healed member has its outcome. (Nobody
//! tells a node that was removed what became of its tickets.) The time is bounded between one step
//! forward and the next: a long log takes long to send where windows are small.
//!
//! After that, nothing is lost any more, and the healed nodes keep the leader they have: none of
//! them even looks for another, whatever the others say (partial connectivity). Only a node that
//! was asked to take over while there were faults may still do so, once its disk lets it.

use std::time::Duration;

use raft_core::{Index, Input, Raft};
use raft_node_sim::parts::conditions::check_progress;

use crate::asked::{Asker, Fate};
use crate::coverage::Mark;
use crate::network::Links;
use crate::node::index_of;
use crate::oracle::is_quorum;
use crate::queue::Event;
use crate::rng::Rng;
use crate::violation::{Checked, check};
use crate::world::World;

/// A recovery takes fewer elections than this.
const MAX_ELECTIONS: u64 = 20;

/// The maximum time without progress, in election timeouts. A slow sync that began before the
/// faults stopped may take much of that time.
const MAX_TIMEOUTS: u32 = 40;

/// The extra time for nodes that the faults have made back off. A few messages are still lost, so
/// this allows for three campaigns that fail.
const MAX_BACKOFF: Duration = Duration::from_mins(1);

/// How many election timeouts the nodes get to agree on a leader once no messages are lost.
const SETTLING_TIMEOUTS: u32 = 3;

/// For how many election timeouts that leader must then stay unchallenged.
const WATCHED_TIMEOUTS: u32 = 8;

#[derive(Debug)]
pub(crate) struct Recovery {
    is_healed: Vec<bool>,
    /// The number of the write that probes the cluster.
    write: Option<usize>,
    /// For each node, the number of the read that was sent after that write succeeded.
    reads: Vec<Option<usize>>,
    is_done: bool,
    /// From now on, nobody has a reason to look for another leader.
    is_settled: bool,
}

impl World {
    /// Ends the faults, and lets the cluster recover.
    pub(crate) fn recover(&mut self) -> Checked {
        let mut rng = Rng::new(self.scenario.seed, "recovery");
        self.withdraw_changes();
        let count = self.nodes.len();
        let Some(is_healed) = self.choose(&mut rng) else {
            self.coverage.reach(Mark::TooManyDamaged);
            return Ok(());
        };

        let is_all = is_healed.iter().all(|is_healed| *is_healed);
        self.coverage.reach(if is_all { Mark::RecoveredAll } else { Mark::RecoveredMajority });
        if self.oracle.cluster().0 > Index::ZERO {
            self.coverage.reach(Mark::RecoveredChanged);
        }

        self.trace.note(self.now, || format!("the faults end: {is_healed:?}"));
        self.network.calm_down();
        self.snapshot_sender.calm_down();
        for outsider in (0..count).filter(|node_index| !is_healed[*node_index]) {
            self.network.cut(cut_off_outsider(&mut rng, outsider));
        }

        let reads = vec![None; count];
        let healed: Vec<usize> = (0..count).filter(|node_index| is_healed[*node_index]).collect();
        self.recovery =
            Some(Recovery { is_healed, write: None, reads, is_done: false, is_settled: false });
        for node_index in healed {
            let node = &mut self.nodes[node_index];
            node.storage.calm_down();
            node.pending_stop = None;
            node.clock.heal(self.now);
            self.resume(node_index)?;
            self.restart(node_index)?;
            self.set_timer(node_index);
        }

        self.queue.push(self.now, Event::Probe);
        self.wait_for_recovery()?;
        self.watch()?;
        check_progress(self, self.scenario.seed)
    }

    /// Asks for another write, and for another read of each healed member.
    pub(crate) fn probe_again(&mut self) {
        let Some(recovery) = &mut self.recovery else { return };
        recovery.write = None;
        recovery.reads.fill(None);
        recovery.is_done = false;
        recovery.is_settled = false;
        self.queue.push(self.now, Event::Probe);
    }

    /// Whether the write and all reads have succeeded.
    pub(crate) fn has_recovered(&self) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| recovery.is_done)
    }

    /// Removes membership changes from the inboxes of paused processes. Such a change could need a
    /// quorum that includes nodes which are not healed.
    fn withdraw_changes(&mut self) {
        for node in &mut self.nodes {
            let is_change = |input: &mut Input| matches!(input, Input::ChangeConfig(..));
            while let Some(at) = node.inbox.iter_mut().position(is_change) {
                if let Some(Input::ChangeConfig(ticket, _)) = node.inbox.remove(at) {
                    self.clients.lose(ticket);
                }
            }
        }
    }

    /// Lets the recovered cluster run undisturbed, to check that it keeps its leader.
    fn watch(&mut self) -> Checked {
        self.network.lose_nothing();
        let election = self.scenario.timing.election_max;
        let settled = self.now + SETTLING_TIMEOUTS * election;
        while self.now < settled {
            self.step()?;
        }

        let is_settled = !self.is_takeover_due();
        if let Some(recovery) = &mut self.recovery {
            recovery.is_settled = is_settled;
        }
        let end = self.now + WATCHED_TIMEOUTS * election;
        while self.now < end {
            self.step()?;
        }
        Ok(())
    }

    /// Returns whether a node that was not healed is in a later term than the healed members. Such
    /// a node was the target of a leadership transfer, and its slow disk may delay its vote
    /// requests indefinitely. When they arrive, they legitimately cause an election.
    fn is_takeover_due(&self) -> bool {
        let term = |node_index: usize| self.nodes[node_index].raft.as_ref().map(Raft::term);
        let (healed, others): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|node_index| self.is_healed_member(*node_index));
        others.into_iter().filter_map(term).max() > healed.into_iter().filter_map(term).max()
    }

    /// Checks that an election timeout does not hit a healed member of a settled cluster.
    pub(crate) fn check_election_timeout(&self, node_index: usize) -> Checked {
        let is_settled = self.recovery.as_ref().is_some_and(|recovery| recovery.is_settled);
        let is_right = !is_settled || !self.is_healed_member(node_index);
        check(is_right, "healthy nodes keep the leader they have", || {
            format!("{} looks for another than {:?}", self.nodes[node_index].id, self.leader())
        })
    }

    fn wait_for_recovery(&mut self) -> Checked {
        let timeout = MAX_TIMEOUTS * self.scenario.timing.election_max + MAX_BACKOFF;
        let elections = self.coverage.count(Mark::Elected) + MAX_ELECTIONS;
        let mut limit = self.now + timeout;
        let mut reached = 0;

        while !self.has_recovered() {
            self.step()?;
            let progress = self.progress();
            if progress > reached {
                limit = self.now + timeout;
                reached = progress;
            }

            let is_early = self.now <= limit && self.coverage.count(Mark::Elected) <= elections;
            check(is_early, "a cluster recovers when the faults end", || self.obstacle())?;
        }
        Ok(())
    }

    /// Measures the progress of the healed logs. The value may fall, but eventually grows.
    fn progress(&self) -> u64 {
        let healed = (0..self.nodes.len()).filter(|node_index| !self.is_given_up(*node_index));
        let reached = healed.map(|node_index| {
            let node = &self.nodes[node_index];
            node.seen.commit.get() + node.storage.durable.last().index.get()
        });
        reached.sum()
    }

    /// Whether this node is left as it is: it was not chosen, or nobody can start it again.
    pub(crate) fn is_given_up(&self, node_index: usize) -> bool {
        let is_lost = self.nodes[node_index].storage.is_lost();
        self.recovery.as_ref().is_some_and(|recovery| is_lost || !recovery.is_healed[node_index])
    }

    /// Whether this node is healed, and belongs to the cluster as far as that is settled.
    fn is_healed_member(&self, node_index: usize) -> bool {
        !self.is_given_up(node_index)
            && self.oracle.cluster().1.is_member(self.nodes[node_index].id)
    }

    /// Chooses the nodes to heal: all, or a random minimal quorum and possibly some non-voters.
    /// Returns `None` if too many logs are damaged for a quorum.
    fn choose(&self, rng: &mut Rng) -> Option<Vec<bool>> {
        let count = self.nodes.len();
        let clusters = self.oracle.possible_clusters();
        let suffices = |is_healed: &[bool]| {
            let votes = |id| is_healed[index_of(id)] && !self.nodes[index_of(id)].is_recovering();
            clusters.iter().all(|cluster| is_quorum(cluster, votes))
        };
        if !suffices(&vec![true; count]) {
            return None;
        }
        if rng.coin() {
            return Some(vec![true; count]);
        }

        // Shuffle the nodes, and heal one after the other until they form a quorum.
        let mut is_healed = vec![false; count];
        let mut order: Vec<usize> = (0..count).collect();
        for node_index in (1..count).rev() {
            order.swap(node_index, rng.place(node_index + 1));
        }
        for node_index in &order {
            is_healed[*node_index] = !suffices(&is_healed);
        }

        // Drop the voters that later choices have made unnecessary.
        let votes = |id| clusters.iter().any(|cluster| cluster.is_voter(id));
        for node_index in order.into_iter().filter(|node_index| votes(self.nodes[*node_index].id)) {
            let was_healed = std::mem::replace(&mut is_healed[node_index], false);
            is_healed[node_index] = was_healed && !suffices(&is_healed);
        }
        Some(is_healed)
    }

    /// Sends the write or the reads that have yet to succeed.
    pub(crate) fn probe(&mut self) -> Checked {
        let Some(recovery) = &self.recovery else { return Ok(()) };
        if self.is_answered(recovery.write) {
            self.probe_reads()?;
        } else if !self.is_open(recovery.write) {
            self.probe_write()?;
        }
        self.conclude();
        Ok(())
    }

    fn probe_write(&mut self) -> Checked {
        let Some(at) = self.leader().filter(|at| !self.is_given_up(*at)) else { return Ok(()) };
        if let Some(recovery) = &mut self.recovery {
            recovery.write = Some(self.clients.asked());
        }
        let (ticket, command) = self.clients.write(Asker::Probe, 0, self.occasion(at));
        self.input(at, Input::ProposeOne(ticket, command))
    }

    fn probe_reads(&mut self) -> Checked {
        for node_index in 0..self.nodes.len() {
            let Some(recovery) = &self.recovery else { break };
            let read = recovery.reads[node_index];
            let is_asked = self.is_answered(read) || self.is_open(read);
            if !self.is_healed_member(node_index) || is_asked || !self.nodes[node_index].runs() {
                continue;
            }

            if let Some(recovery) = &mut self.recovery {
                recovery.reads[node_index] = Some(self.clients.asked());
            }
            let input = self.clients.read(Asker::Probe, 0, self.occasion(node_index));
            self.input(node_index, input)?;
        }
        Ok(())
    }

    /// Marks the recovery as done, or schedules another probe.
    fn conclude(&mut self) {
        let Some(recovery) = &self.recovery else { return };
        let mut members =
            (0..self.nodes.len()).filter(|node_index| self.is_healed_member(*node_index));
        let is_served = members.all(|node_index| self.is_answered(recovery.reads[node_index]));
        let is_joint = self.oracle.cluster().1.outgoing.is_some();
        let mut members =
            (0..self.nodes.len()).filter(|node_index| self.is_healed_member(*node_index));
        let is_intact = members.all(|node_index| !self.nodes[node_index].is_recovering());
        let is_settled = !is_joint && is_intact;
        let is_done = is_served && is_settled && self.unresolved().is_empty();

        if let Some(recovery) = &mut self.recovery {
            recovery.is_done = is_done;
        }
        if is_done {
            return;
        }
        let again = self.now + self.scenario.timing.election_min / 2;
        self.queue.push(again, Event::Probe);
    }

    /// The tickets of healed members that have no outcome.
    fn unresolved(&self) -> Vec<usize> {
        let members = (0..self.nodes.len()).filter(|node_index| self.is_healed_member(*node_index));
        let members: Vec<_> = members.map(|node_index| self.nodes[node_index].id).collect();
        self.clients.open(&members).collect()
    }

    fn is_answered(&self, operation: Option<usize>) -> bool {
        let fate = operation.map(|operation| self.clients.fate(operation));
        matches!(fate, Some(Fate::Answered(_)))
    }

    /// Whether an outcome is still expected. A node that was removed may never report one.
    fn is_open(&self, operation: Option<usize>) -> bool {
        let Some(operation) = operation else { return false };
        let is_told = self.is_healed_member(index_of(self.clients.asked_of(operation)));
        is_told && matches!(self.clients.fate(operation), Fate::Open | Fate::Committed(_))
    }

    /// Describes why the cluster has not recovered.
    fn obstacle(&self) -> String {
        let open = self.unresolved();
        let leader = self.leader().map(|node_index| self.nodes[node_index].id);
        let elections = self.coverage.count(Mark::Elected);
        format!(
            "leader {leader:?} after {elections} elections in all, {} operations without outcome \
             (the first is {:?}), {:?}",
            open.len(),
            open.first(),
            self.recovery
        )
    }
}

/// Draws the links to cut around a node that is not healed: outbound, inbound, or both.
fn cut_off_outsider(rng: &mut Rng, outsider: usize) -> Links {
    let outbound = Links::between(|from| from == outsider, |_| true);
    let inbound = Links::between(|_| true, |to| to == outsider);
    match rng.below(3) {
        0 => outbound,
        1 => inbound,
        _ => outbound.union(inbound),
    }
}
