//! Small clusters, each with the bounds within which all of its executions are explored.

use std::ops::Range;

use raft_core::{ClusterConfig, ConfigChange, NodeId};

/// How many times each kind of external event may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    /// Commands proposed, at whoever leads.
    pub proposals: u8,
    /// Linearizable reads, at nodes that know a leader.
    pub reads: u8,
    /// Power losses. The node restarts immediately, and undelivered messages model its downtime.
    pub crashes: u8,
    /// Losses of power after which the end of the log, from anywhere on, is damaged. The node
    /// starts as one that recovers.
    pub damages: u8,
    /// Restarts on an older copy of the disk, which lacks entries, terms and the vote. The node
    /// takes part in nothing until a leader has shown it the loss.
    pub rollbacks: u8,
    pub repeats: u8,
    pub heartbeats: u8,
    /// Leaders that have not heard of a quorum for long, and step down.
    pub step_downs: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Empty,
    /// `n1` leads term 1, and its first entry is committed on all bootstrap members, who know it.
    Led,
    /// `n1` has committed and compacted three entries, and the disks of the others were emptied.
    /// `n2` campaigns in term 1, which `n1` has led. Data is lost already, so only the rules that
    /// outlast this are checked.
    Forked,
}

/// A cluster to be looked at in every state.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// What it is called on the command line.
    pub name: &'static str,
    /// What it is about, in a few words.
    pub about: &'static str,
    /// Nodes `n1` to this one are there.
    pub nodes: u64,
    /// Nodes `n1` to this one are the initial members. The others wait to join.
    pub founders: u64,
    pub start: Start,
    /// A node that does nothing after the start, and receives nothing.
    pub dead: Option<NodeId>,
    /// If set, no other node has an election timeout, and this node gets no proposals.
    pub candidate: Option<NodeId>,
    /// No node enters a later term.
    pub max_term: u64,
    /// What comes from outside, but for the changes.
    pub budget: Budget,
    /// The changes of the members that are asked for, in this order, at whoever leads.
    pub changes: Vec<ConfigChange>,
    /// Whether a disk may take its time. If not, each write is durable before anything else
    /// happens.
    pub has_slow_disks: bool,
    /// Whether pre-votes and their answers are messages like all others. If not, they arrive as
    /// soon as they are sent: they change nothing at those who answer.
    pub has_slow_pre_votes: bool,
    /// Whether an append carries one entry at most. If not, it carries all that there are.
    pub has_small_appends: bool,
    /// The indexes, from 0, of the nodes that differ only in their ids. Symmetry reduction explores
    /// only one order in which these nodes first act.
    pub alike: Range<usize>,
}

impl Scenario {
    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|scenario| scenario.name == name)
    }

    /// All there are, with bounds that let each of them end within seconds or a few minutes.
    pub fn all() -> Vec<Self> {
        let elections = Self::elections();
        let replication = Self {
            name: "replication",
            about: "three nodes, one of which leads already",
            start: Start::Led,
            alike: 1..3,
            ..elections.clone()
        };
        let disks = Self {
            name: "disks",
            about: "the same, with disks that take their time",
            has_slow_disks: true,
            ..replication.clone()
        };
        let pre_votes = Self {
            name: "pre-votes",
            about: "three nodes with empty disks, and a network as slow for pre-votes",
            has_slow_pre_votes: true,
            ..elections.clone()
        };

        let recovery = Self {
            name: "recovery",
            about: "the end of one log is damaged, and that node recovers",
            budget: Budget { damages: 1, crashes: 0, ..replication.budget },
            ..replication.clone()
        };
        let pair = Self {
            name: "pair",
            about: "the same with two nodes, of which the other has everything",
            nodes: 2,
            founders: 2,
            max_term: 3,
            alike: 0..0,
            ..recovery.clone()
        };
        let rollback = Self {
            name: "rollback",
            about: "one of three disks is replaced by an older copy, and a leader shows that",
            budget: Budget { rollbacks: 1, crashes: 0, ..replication.budget },
            ..replication.clone()
        };
        let ahead = Self {
            name: "ahead",
            about: "two of three disks are emptied, and the third node has compacted its log",
            start: Start::Forked,
            alike: 0..0,
            budget: Budget { crashes: 0, ..replication.budget },
            ..replication.clone()
        };

        let all =
            [elections, replication.clone(), disks, pre_votes, recovery, pair, rollback, ahead];
        all.into_iter()
            .chain(Self::changing(&replication))
            .chain([Self::reads(&replication)])
            .collect()
    }

    fn elections() -> Self {
        Self {
            name: "elections",
            about: "three nodes with empty disks",
            nodes: 3,
            founders: 3,
            start: Start::Empty,
            dead: None,
            candidate: None,
            max_term: 2,
            budget: Budget {
                proposals: 1,
                reads: 0,
                crashes: 1,
                damages: 0,
                rollbacks: 0,
                repeats: 0,
                heartbeats: 0,
                step_downs: 0,
            },
            changes: Vec::new(),
            has_slow_disks: false,
            has_slow_pre_votes: false,
            has_small_appends: false,
            alike: 0..3,
        }
    }

    fn changing(basis: &Self) -> [Self; 6] {
        let [leader, other, third, fourth] = [1, 2, 3, 4].map(NodeId::new);
        let of_two = Self { founders: 2, alike: 0..0, ..basis.clone() };
        let swap =
            ConfigChange::Replace { voters: [leader, third].into(), learners: [other].into() };

        [
            Self {
                name: "remove",
                about: "three nodes become two",
                changes: vec![ConfigChange::Remove(third)],
                alike: 0..0,
                ..basis.clone()
            },
            Self {
                name: "leave",
                about: "three nodes become two, without the one that leads at first",
                changes: vec![ConfigChange::Remove(leader)],
                ..basis.clone()
            },
            Self {
                name: "grow",
                about: "two nodes become three: one joins, and is promoted",
                changes: vec![ConfigChange::AddLearner(third), ConfigChange::Promote(third)],
                ..of_two.clone()
            },
            Self {
                name: "swap",
                about: "one of two nodes gives its vote to a third, in a joint configuration",
                changes: vec![ConfigChange::AddLearner(third), swap],
                ..of_two.clone()
            },
            Self {
                name: "replace",
                about: "one of three nodes is dead, and a fourth takes over its vote",
                nodes: 4,
                dead: Some(third),
                budget: Budget { proposals: 0, ..basis.budget },
                changes: vec![
                    ConfigChange::AddLearner(fourth),
                    ConfigChange::Replace {
                        voters: [leader, other, fourth].into(),
                        learners: [].into(),
                    },
                ],
                alike: 0..0,
                ..basis.clone()
            },
            Self {
                name: "part",
                about: "one of two nodes removes the other",
                nodes: 2,
                max_term: 3,
                changes: vec![ConfigChange::Remove(other)],
                ..of_two
            },
        ]
    }

    fn reads(basis: &Self) -> Self {
        Self {
            name: "reads",
            about: "one of three nodes reads while the leader changes",
            candidate: Some(NodeId::new(2)),
            budget: Budget { reads: 1, crashes: 0, ..basis.budget },
            alike: 0..0,
            ..basis.clone()
        }
    }

    pub(crate) fn uses_request_ids(&self) -> bool {
        self.loses_entries() || self.budget.reads > 0
    }

    /// Whether a node may have to recover.
    pub(crate) fn loses_entries(&self) -> bool {
        self.budget.damages > 0 || self.budget.rollbacks > 0
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.nodes).map(NodeId::new)
    }

    /// Returns the configuration that this node is bootstrapped with, or `None` if it joins later.
    pub(crate) fn founding_of(&self, id: NodeId) -> Option<ClusterConfig> {
        let founders = (1..=self.founders).map(NodeId::new);
        (id.get() <= self.founders).then(|| ClusterConfig::of_voters(founders))
    }
}
