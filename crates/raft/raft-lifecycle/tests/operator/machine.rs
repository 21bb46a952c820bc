//! A machine: its command line, its volume and its process.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{NodeId, Position};
use raft_lifecycle::{
    AddressBook, Caller, Contents, DirectoryId, Intent, Marks, Party, Place, PreviousStart,
    Recoveries, Rejections, Routes, Survey, WantedId,
};

use crate::founding::Founding;

/// The address of a machine is its number.
pub(crate) fn address(machine: usize) -> String {
    machine.to_string()
}

/// The command line of a node.
#[derive(Clone, Debug)]
pub(crate) struct Flags {
    pub(crate) intent: Intent,
    /// `--cluster`, with this node, if it has that flag.
    pub(crate) list: BTreeMap<NodeId, String>,
    pub(crate) contacts: Vec<String>,
    pub(crate) wanted: WantedId,
    pub(crate) guard: Guard,
}

/// What keeps emptied initial members from founding a second cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    /// With native flags on a network.
    Permission,
    /// With etcd's flags on a network.
    Record,
    /// On loopback, where joins are open too.
    Nothing,
}

/// A data directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    pub(crate) log: Option<Log>,
    pub(crate) marks: Marks,
    /// The address of the node that has claimed it.
    pub(crate) superseded: Option<String>,
    pub(crate) book: AddressBook,
    pub(crate) recovered_from: Recoveries,
    pub(crate) superseded_by: Recoveries,
    pub(crate) previous_start: PreviousStart,
    pub(crate) past: Past,
}

/// What has really happened to a volume. Only the oracle reads this.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past {
    /// The timelines and the directories from which it was recovered.
    pub(crate) ancestors: Vec<(u64, DirectoryId)>,
    /// While it is empty: the number of the permission that the operator has given on it.
    pub(crate) permission: Option<u64>,
    /// Its last start had `--force-new-cluster`.
    pub(crate) was_forced: bool,
    /// The recovered directories that have suspended it.
    pub(crate) suspended_by: Vec<DirectoryId>,
    /// While it is empty: the newest state of its former cluster that has responded to it.
    pub(crate) newest_seen: ClusterState,
    /// While it is empty: where the responding nodes were, and have looked for their peers.
    pub(crate) directions: BTreeSet<(NodeId, Vec<String>)>,
}

/// How a log came to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Founded,
    Joined,
    Rejoined,
    Restored,
}

#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub(crate) directory: DirectoryId,
    pub(crate) id: NodeId,
    pub(crate) cluster_id: u64,
    pub(crate) origin: Origin,
    /// The members with which it was created.
    pub(crate) first: BTreeMap<NodeId, String>,
    /// The directory on record for each peer.
    pub(crate) met: BTreeMap<NodeId, DirectoryId>,
    pub(crate) term: u64,
    pub(crate) is_recovering: bool,
    pub(crate) state: ClusterState,
    /// Counts its changes, so that the oracle can tell an old copy.
    pub(crate) version: u64,
}

/// What Raft replicates.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterState {
    pub(crate) at: Position,
    pub(crate) timeline: Option<u64>,
    /// Empty for a node that learns the members from the leader.
    pub(crate) members: BTreeMap<NodeId, Member>,
    pub(crate) removed: BTreeSet<u64>,
    pub(crate) writes: BTreeSet<u64>,
    /// The cluster that it really belongs to. Only the oracle reads this.
    pub(crate) history: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    /// `None` for an initial member that has not moved.
    pub(crate) address: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) is_learner: bool,
    /// It was added in advance, and has not started.
    pub(crate) is_announced: bool,
}

#[derive(Debug, Default)]
pub(crate) enum Process {
    #[default]
    Stopped,
    /// Without a log, or suspended.
    Starting {
        survey: Survey,
        rounds: u32,
    },
    Running(Network),
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) routes: BTreeMap<NodeId, Routes>,
    /// The machine at which each peer has accepted this node.
    pub(crate) connected: BTreeMap<NodeId, usize>,
    /// The nodes that are no peers but know more, with their addresses.
    pub(crate) guests: BTreeMap<NodeId, String>,
    pub(crate) callers: Vec<Caller>,
    pub(crate) rejections: Rejections,
    pub(crate) last_at_start: Position,
}

#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) flags: Option<Flags>,
    pub(crate) volume: Volume,
    pub(crate) process: Process,
    /// Machines reach each other if they are on the same side.
    pub(crate) side: u8,
    /// Its manifest has `--force-new-cluster`.
    pub(crate) is_forced: bool,
    /// The tokens with which a node has run here. These records are outside the volume.
    pub(crate) records: BTreeSet<Option<u64>>,
    /// The records that were lost when the machine was replaced. Only the oracle reads this.
    pub(crate) lost_records: BTreeSet<Option<u64>>,
    /// The operator has run `member add` for it, or has given it a join token.
    pub(crate) is_invited: bool,
    /// When its node next decides to found, it takes another step to create its log.
    pub(crate) is_slow: bool,
    /// The founding that its slow node has decided on. Others may decide meanwhile.
    pub(crate) pending: Option<(Place, Founding)>,
}

impl Machine {
    /// Returns what the flags and the machine's records say.
    pub(crate) fn intent(&self) -> Intent {
        let mut intent = self.flags().intent.clone();
        intent.has_record = self.has_record();
        intent
    }

    pub(crate) fn has_record(&self) -> bool {
        let Flags { intent, guard, .. } = self.flags();
        *guard == Guard::Record && self.records.contains(&intent.token)
    }

    pub(crate) fn flags(&self) -> &Flags {
        self.flags.as_ref().expect("it was started")
    }

    pub(crate) fn log(&self) -> &Log {
        self.volume.log.as_ref().expect("it has a log")
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log {
        self.volume.log.as_mut().expect("it has a log")
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.process, Process::Running(_))
    }

    pub(crate) fn network(&self) -> &Network {
        let Process::Running(network) = &self.process else { panic!("it does not run") };
        network
    }

    pub(crate) fn network_mut(&mut self) -> &mut Network {
        let Process::Running(network) = &mut self.process else { panic!("it does not run") };
        network
    }

    pub(crate) fn timeline(&self) -> Option<u64> {
        self.log().state.timeline.or(self.volume.marks.timeline)
    }

    /// Returns what this node says in a handshake with `other`.
    pub(crate) fn party(&self, other: NodeId) -> Party {
        let log = self.log();
        let marks = &self.volume.marks;
        let is_initial = log.origin == Origin::Founded || marks.has_entered_early();
        let is_new = is_initial && log.is_blank();
        let hash =
            |name: Option<&String>| Some(name?.bytes().fold(0, |sum, it| sum * 31 + u32::from(it)));

        Party {
            timeline: self.timeline(),
            is_latecomer: is_new && marks.timeline.is_some(),
            is_empty: log.is_blank(),
            name: hash(self.flags().intent.name.as_ref().filter(|_| is_new)),
            name_on_record: hash(log.state.members.get(&other).and_then(|it| it.name.as_ref())),
            token: marks.lineage.token,
            directory: Some(log.directory),
            rejoins: false,
            on_record: log.met.get(&other).copied(),
        }
    }

    /// Returns the other members, at their recorded addresses.
    pub(crate) fn recorded_peers(&self) -> BTreeMap<NodeId, String> {
        let log = self.log();
        let list = &self.flags().list;
        let given = |id| list.get(id).or_else(|| log.first.get(id)).cloned().unwrap_or_default();

        let mut peers: BTreeMap<_, _> = if log.state.members.is_empty() {
            log.first.keys().map(|id| (*id, given(id))).collect()
        } else {
            let members = log.state.members.iter();
            members.map(|(id, it)| (*id, it.address.clone().unwrap_or_else(|| given(id)))).collect()
        };
        peers.remove(&log.id);
        peers
    }
}

impl Volume {
    pub(crate) fn end_permission(&mut self) {
        self.marks.may_bootstrap = false;
        self.past.permission = None;
    }

    /// Returns what a node that does not run finds here.
    pub(crate) fn contents(&self) -> Contents {
        let Some(log) = &self.log else { return Contents::Empty };
        if self.superseded.is_none() {
            return Contents::Log { has_peers: log.first.len() > 1 || !log.met.is_empty() };
        }
        if !self.superseded_by.points().is_empty() {
            return Contents::SupersededByRecovery;
        }

        let has_grown = !log.state.members.keys().eq(log.first.keys());
        Contents::Superseded { has_client_data: !log.state.writes.is_empty() || has_grown }
    }
}

impl Log {
    pub(crate) fn is_blank(&self) -> bool {
        self.state.at == Position::ORIGIN
    }
}

impl ClusterState {
    pub(crate) fn of_initial_members(founders: impl Iterator<Item = NodeId>) -> Self {
        Self { members: founders.map(|id| (id, Member::default())).collect(), ..Self::default() }
    }

    pub(crate) fn is_voter(&self, id: NodeId) -> bool {
        self.members.get(&id).is_some_and(|member| !member.is_learner)
    }

    pub(crate) fn is_majority(&self, has: impl Fn(NodeId) -> bool) -> bool {
        let voters = || self.members.keys().filter(|id| self.is_voter(**id));
        2 * voters().filter(|id| has(**id)).count() > voters().count()
    }
}
