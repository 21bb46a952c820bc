//! Requests of operators that concern the cluster and not its keys.

use serde::{Deserialize, Serialize};

use crate::members::MemberRecords;
use crate::settings::ClusterSettings;

/// A request of an operator. The order of the variants and fields is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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
