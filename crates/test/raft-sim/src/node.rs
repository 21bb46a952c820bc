//! [`Node`]: one server: its process, its clock, its disk and its state machine.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::{ClusterConfig, Config, Index, Input, NodeId, Position, Raft, Term, Time};
use raft_node_sim::parts::silence::SilentPeers;

use crate::clock::Clock;
use crate::machine::Machine;
use crate::nemesis::{Moment, Stop};
use crate::replays::Replays;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::storage::Storage;

/// Every clock begins so late that it can go back for days.
const CLOCK_ORIGIN: Time = Time::from_millis(365 * 24 * 3600 * 1000);

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) raft: Option<Raft>,
    /// A paused process does nothing, and its input waits in the inbox.
    pub(crate) is_paused: bool,
    pub(crate) inbox: VecDeque<Input>,
    pub(crate) clock: Clock,
    pub(crate) storage: Storage,
    pub(crate) machine: Machine,
    /// The state as it was last saved: what a restart begins with.
    pub(crate) saved: Machine,
    /// The snapshots that have arrived, and that the core may ask to install.
    pub(crate) received: Vec<Machine>,
    /// The snapshot that is being installed.
    pub(crate) installing: Option<Machine>,
    /// Whether the log will be damaged before the next start.
    pub(crate) is_damaged: bool,
    /// How often the process has started.
    pub(crate) start: u64,
    pub(crate) seen: Seen,
    pub(crate) silent_peers: SilentPeers,
    /// Old responses that the network may deliver again.
    pub(crate) replays: Replays,
    /// A crash that waits for the next write.
    pub(crate) pending_stop: Option<(Stop, Moment)>,
}

/// What the oracle has looked at since the process started.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) commit: Index,
    /// The last term that it was seen to lead.
    pub(crate) led: Term,
    /// Whether it leads that term still.
    pub(crate) leads: bool,
    /// The configuration that was in force after its latest step.
    pub(crate) cluster: Arc<ClusterConfig>,
}

impl Node {
    /// Creates the node with this index, without starting it.
    pub(crate) fn new(scenario: &Scenario, node_index: usize) -> Self {
        Self {
            id: id(node_index),
            raft: None,
            is_paused: false,
            inbox: VecDeque::new(),
            clock: Clock::showing(CLOCK_ORIGIN, scenario.clock_speed(node_index)),
            storage: Storage::new(scenario, node_index),
            machine: Machine::new(first_known(scenario, node_index)),
            saved: Machine::new(first_known(scenario, node_index)),
            received: Vec::new(),
            installing: None,
            is_damaged: false,
            start: 0,
            seen: Seen::default(),
            silent_peers: SilentPeers::default(),
            replays: Replays::default(),
            pending_stop: None,
        }
    }

    /// The configuration in force as of `index`, and where it is, unless the state has it: the
    /// latest in the log, or the last that was applied.
    pub(crate) fn cluster_at(&self, index: Index) -> (Index, &Arc<ClusterConfig>) {
        let in_log = self.storage.newest.config_at(index);
        let in_log = in_log.filter(|(at, _)| *at > self.machine.applied.index);
        in_log.unwrap_or((Index::ZERO, &self.machine.cluster))
    }

    pub(crate) fn cluster(&self) -> &Arc<ClusterConfig> {
        self.cluster_at(self.storage.newest.last().index).1
    }

    /// Whether a loss of power would leave what is at this position: in the log, or in the state.
    pub(crate) fn has_durably(&self, at: Position) -> bool {
        self.storage.durable.holds(at) || at.index <= self.saved.applied.index
    }

    /// Whether the log is damaged, is about to be, or has yet to get its lost entries back.
    pub(crate) fn is_recovering(&self) -> bool {
        let is_damaged = self.is_damaged || self.storage.is_damaged();
        // A process may have recovered and then crashed before it persisted that fact.
        let is_up = self.raft.is_some();
        let log = if is_up { &self.storage.newest } else { &self.storage.durable };
        is_damaged || log.hard_state.recovering
    }

    pub(crate) fn runs(&self) -> bool {
        self.raft.is_some() && !self.is_paused
    }
}

/// Returns the id of the node with this index.
pub(crate) fn id(node_index: usize) -> NodeId {
    NodeId::new(node_index as u64 + 1)
}

/// Returns the index of the node with this id.
pub(crate) fn index_of(id: NodeId) -> usize {
    usize::try_from(id.get().saturating_sub(1)).unwrap_or(usize::MAX)
}

/// The members that every cluster begins with.
pub(crate) fn bootstrap_members(scenario: &Scenario) -> ClusterConfig {
    ClusterConfig::of_voters((0..scenario.nodes).map(id))
}

/// Returns the members that a node knows at its first start: none, if the node joins later.
pub(crate) fn first_known(scenario: &Scenario, node_index: usize) -> ClusterConfig {
    if node_index < scenario.nodes { bootstrap_members(scenario) } else { ClusterConfig::default() }
}

/// Returns the configuration of a node. The caller varies the seed for each start.
pub(crate) fn config(scenario: &Scenario, node_index: usize) -> Config {
    let timing = scenario.timing_of(node_index);
    Config {
        heartbeat_interval: timing.heartbeat,
        election_timeout_min: timing.election_min,
        election_timeout_max: timing.election_max,
        seed: Rng::new(scenario.seed, &format!("timeouts {node_index}")).next(),
        campaign_delay: scenario.campaign_delay(node_index),
        lease_drift: scenario.lease_drift,
        limits: scenario.limits.clone(),
        ..Config::new(id(node_index))
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Entries, HardState, PersistId, Write};

    use super::*;
    use crate::coverage::Coverage;
    use crate::scenario::{MediumKind, Overrides};
    use crate::storage::End;

    /// A recovery healed two nodes of three, one of which had just got its damaged log whole, and
    /// had lost its power before that was written: it was down, and its log was taken for what
    /// the process had known. So it came back without a vote, nobody could be elected, and the run
    /// failed though the cluster was right.
    #[test]
    fn a_node_that_is_down_is_as_whole_as_its_disk_says() {
        let medium = Some(MediumKind::Memory);
        let scenario = Scenario::draw(1, &Overrides { medium, ..Overrides::default() });
        let mut node = Node::new(&scenario, 0);
        let coverage = &mut Coverage::default();
        assert!(node.storage.damage(coverage));

        let saved = node.saved.clone();
        let boot = node.storage.restart(&saved, false, coverage).unwrap().expect("it starts");
        let hard_state = HardState { recovering: false, ..boot.hard_state };
        let raft = Raft::restore(config(&scenario, 0), boot, Time::ZERO).unwrap();
        node.raft = Some(raft);
        assert!(node.is_recovering());

        let id = PersistId::new(1);
        let commit = Index::ZERO;
        let entries = Entries::empty();
        node.storage.write(Write { id, hard_state, commit, reset: None, entries }).unwrap();
        assert!(!node.is_recovering(), "it has its log back, and is about to write that");

        node.storage.stop(End::PowerLoss).unwrap();
        node.raft = None;
        assert!(node.is_recovering(), "that was never written");
    }
}
