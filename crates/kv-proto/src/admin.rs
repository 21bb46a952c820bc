//! Requests of operators that concern the cluster and not its keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::members::MemberRecords;
use crate::settings::ClusterSettings;

/// A request of an operator. The order of the variants and fields is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum AdminCall {
    /// Lets another node lead. Only the leader carries this out.
    TransferLeadership {
        /// The next leader. `None` lets the leader choose the voter that has most of the log.
        to: Option<u64>,
    },
    /// Requests the settings of the cluster.
    Settings,
    /// Requests the roles of the members. A node answers from its own state.
    Membership,
    /// Asks a node how long its own disk took for an entry of the log.
    SyncTime {
        /// The entry: see [`Trace::index`].
        index: u64,
    },
    /// Requests the [`Health`] of a node, which responds from its own state, whatever that is.
    /// Since protocol version 6.
    Health,
    /// Requests the timeline from a node whose handshake had none. The response has no timeout: it
    /// precedes the first other response after the node has a timeline. Since protocol version 6.
    Timeline,
}

/// Answers an [`AdminCall`]. The order of the variants and fields is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AdminReply {
    /// Another node leads.
    LeadershipTransferred,
    /// The settings of the cluster.
    Settings {
        /// The values that the cluster stores.
        set: ClusterSettings,
        /// The values that the answering node follows: its own flags where none is set.
        in_force: ClusterSettings,
    },
    /// A traced write was applied.
    Traced(Trace),
    /// The roles of the members.
    Membership(Membership),
    /// The time to write and sync the batch with an entry.
    SyncTime {
        /// In microseconds. `None` if the node lacks the entry, or has forgotten the time.
        micros: Option<u64>,
    },
    /// The health of a node.
    Health(Health),
    /// The id of the cluster's timeline.
    Timeline(u64),
}

/// What a node reports in addition to its [status](crate::NodeStatus): which cluster it belongs to,
/// and why it may reject requests. The order of the fields is the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// The id of the cluster's timeline, if the node's state has one. Nodes with different
    /// timelines belong to different clusters, even if the cluster id is the same.
    pub timeline: Option<u64>,
    /// The feature level of the cluster, according to the node's state.
    pub feature_level: u32,
    /// The highest feature level that the node supports.
    pub supported_level: u32,
    /// The highest feature level that each other member supports, by id. `None` if the member has
    /// not connected since this node started.
    pub member_levels: BTreeMap<u64, Option<u32>>,
    /// False while a node is still receiving or replaying the state for the first time. Its
    /// timeline and the feature level of the cluster are not reliable then.
    pub has_complete_state: bool,
    /// An import has begun and is not finished, so the cluster rejects other writes.
    pub is_importing: bool,
    /// The alarms that clients of etcd's API have raised on this node, which rejects their writes.
    pub alarms: Vec<Alarm>,
}

/// An alarm of etcd's API. The order of the variants is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Alarm {
    /// `NOSPACE`.
    NoSpace,
    /// `CORRUPT`.
    Corrupt,
}

impl Alarm {
    /// Returns the name that `etcdctl` prints.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }
}

/// The roles of the members of a cluster. The order of the fields is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Membership {
    /// The last index that the answering node has applied. Of two answers, the higher one counts.
    pub index: u64,
    /// The members that vote.
    pub voters: Vec<u64>,
    /// The members that only follow.
    pub learners: Vec<u64>,
    /// The members that were added, removed or moved since the cluster began.
    pub records: MemberRecords,
}

impl Membership {
    /// Creates the answer.
    pub const fn new(
        index: u64,
        voters: Vec<u64>,
        learners: Vec<u64>,
        records: MemberRecords,
    ) -> Self {
        Self { index, voters, learners, records }
    }
}

/// The way of a write through the cluster. The order of the fields is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Trace {
    /// The index of its entry in the log.
    pub index: u64,
    /// Its stages, in their order.
    pub stages: Vec<Stage>,
}

impl Trace {
    /// Creates the answer.
    pub const fn new(index: u64, stages: Vec<Stage>) -> Self {
        Self { index, stages }
    }
}

/// A step of a write on its way through the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stage {
    /// What has happened.
    pub event: StageEvent,
    /// How long after the leader has taken the write, in microseconds of its clock.
    pub after_micros: u64,
}

impl Stage {
    /// Creates a stage.
    pub const fn new(event: StageEvent, after_micros: u64) -> Self {
        Self { event, after_micros }
    }
}

/// What happens to a write. The order of the variants is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StageEvent {
    /// It is on the disk of this node. For a follower, the leader has heard of it.
    Durable {
        /// The node.
        node: u64,
    },
    /// A majority has it on disk.
    Committed,
    /// The leader applies it.
    Applied,
}
