//! Administrative requests, which concern the cluster rather than its keys.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::auth::AuthReply;
use crate::ids::Revision;
use crate::members::MemberRecords;
use crate::quota::QuotaReport;
use crate::settings::ClusterSettings;
use crate::standby::{Notes, StandbyNode, StandbyStatus};

/// An administrative request. The order of the variants and fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminCall {
    /// Transfers leadership. Only the leader executes this.
    TransferLeadership {
        /// The new leader. `None` selects the most up-to-date voter.
        to: Option<u64>,
    },
    /// Requests the cluster settings.
    Settings,
    /// Requests the members' roles. A node responds from its local state.
    Membership,
    /// Requests the time that a node took to sync a log entry to its disk.
    SyncTime {
        /// The entry: see [`Trace::index`].
        index: u64,
    },
    /// Requests a node's [`Health`], whatever state it is in.
    Health,
    /// Requests the timeline from a node whose handshake had none. The response has no timeout: it
    /// precedes the first other response after the node has a timeline.
    Timeline,
    /// Requests the revision of an earlier time, from a node's own record.
    RevisionAgo {
        /// How long ago, in milliseconds.
        millis: u64,
    },
    /// Requests how long ago a node reached a revision, from the same record.
    RevisionAge {
        /// The revision.
        revision: Revision,
    },
    /// Requests a report of a node about itself.
    Report(ReportTopic),
    /// Requests the current state of a standby.
    Standby,
    /// Adds to a node's notes, and requests its [`StandbyNode`]. Any but the default notes require
    /// the role `root`.
    StandbyNode(Notes),
    /// Requests the quotas by prefix, with their usage.
    Quotas,
}

/// What a node can report. The order of the variants and fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportTopic {
    /// What the console of 0.5.0 requests in place of [`Node`](Self::Node). The text is empty.
    Metrics,
    /// Its latest slow requests, as JSON for the web console. Requires the role `root`.
    SlowRequests,
    /// Its latest Raft steps, like `SlowRequests`. Only a slow timing preset records them.
    RaftSteps {
        /// The time of the last step that the caller has, in microseconds since 1970.
        after_micros: u64,
    },
    /// A sample of its recent requests, changes and watches, as JSON for `top`. A user gets only
    /// what it may see.
    Activity {
        /// How far the sample reaches back. A node keeps an hour.
        seconds: u32,
    },
    /// Its recent events, and an hour of figures for graphs, as JSON.
    Trends,
    /// The numbers behind its metrics, as JSON. Needs protocol version
    /// [`NODE_SINCE_VERSION`](Self::NODE_SINCE_VERSION).
    Node,
}

impl ReportTopic {
    /// The first protocol version with [`Node`](Self::Node). An earlier server cannot decode that
    /// request, and closes the connection.
    pub const NODE_SINCE_VERSION: u16 = 11;
}

/// The reply to an [`AdminCall`]. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AdminReply {
    /// Leadership was transferred.
    LeadershipTransferred,
    /// The cluster settings.
    Settings {
        /// The values that the cluster stores.
        set: ClusterSettings,
        /// The responding node's effective values: its flags apply where nothing is set.
        in_force: ClusterSettings,
    },
    /// A traced write was applied.
    Traced(Trace),
    /// The roles of the members.
    Membership(Membership),
    /// The time taken to write and sync the batch that contains an entry.
    SyncTime {
        /// In microseconds. `None` if the node lacks the entry or no longer has its timing.
        micros: Option<u64>,
    },
    /// The health of a node.
    Health(Health),
    /// The ID of the cluster's timeline.
    Timeline(u64),
    /// The reply to an [`AuthCall`](crate::auth::AuthCall).
    Auth(AuthReply),
    /// The revision of an earlier time, or a slightly earlier one. `None` if the node has no record
    /// of that time.
    RevisionAgo(Option<Revision>),
    /// The age of a revision.
    RevisionAge {
        /// Approximate. `None` if the node has no record of it.
        millis: Option<u64>,
    },
    /// A report.
    Report {
        /// The node's clock, in milliseconds since 1970.
        unix_millis: u64,
        /// The content, in the format of its [`ReportTopic`].
        text: String,
    },
    /// The state of a standby.
    Standby(Box<StandbyStatus>),
    /// The listeners and the notes of a node.
    StandbyNode(Box<StandbyNode>),
    /// The quotas by prefix.
    Quotas(QuotaReport),
}

/// What a node reports in addition to its [status](crate::NodeStatus): which cluster it belongs to,
/// and why it may reject requests. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// The ID of the cluster's timeline, if the node's state has one. Nodes with different
    /// timelines belong to different clusters, even if the cluster ID is the same.
    pub timeline: Option<u64>,
    /// The feature level of the cluster, according to the node's state.
    pub feature_level: u32,
    /// The highest feature level that the node supports.
    pub supported_level: u32,
    /// The highest feature level that each other member supports, by ID. `None` if the member has
    /// not connected since this node started.
    pub member_levels: BTreeMap<u64, Option<u32>>,
    /// False during the node's initial sync or replay: its timeline and level are unreliable.
    pub has_complete_state: bool,
    /// An import is in progress, so the cluster rejects other writes.
    pub is_importing: bool,
    /// The kinds of alarms that are raised. They block the writes that add data.
    pub alarms: Vec<Alarm>,
    /// The revision of the node's state.
    pub revision: Revision,
    /// The number of keys.
    pub keys: u64,
    /// The size of all versions that can be read, in bytes.
    pub size_in_use: u64,
}

/// An alarm of etcd's API. The order of the variants is the wire format.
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

/// The roles of the members of a cluster. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Membership {
    /// The responding node's last applied index. Of two replies, the higher one is current.
    pub index: u64,
    /// The voting members.
    pub voters: Vec<u64>,
    /// The non-voting members.
    pub learners: Vec<u64>,
    /// The members that were added, removed or moved since bootstrap.
    pub records: MemberRecords,
}

impl Membership {
    /// Creates a membership reply.
    pub const fn new(
        index: u64,
        voters: Vec<u64>,
        learners: Vec<u64>,
        records: MemberRecords,
    ) -> Self {
        Self { index, voters, learners, records }
    }
}

/// The trace of a write through the cluster. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Trace {
    /// The index of its log entry.
    pub index: u64,
    /// Its stages, in order.
    pub stages: Vec<TraceStage>,
}

impl Trace {
    /// Creates a trace.
    pub const fn new(index: u64, stages: Vec<TraceStage>) -> Self {
        Self { index, stages }
    }
}

/// One stage in the [`Trace`] of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TraceStage {
    /// The event that occurred.
    pub event: StageEvent,
    /// Microseconds since the leader accepted the write, by the leader's clock.
    pub after_micros: u64,
}

impl TraceStage {
    /// Creates a stage.
    pub const fn new(event: StageEvent, after_micros: u64) -> Self {
        Self { event, after_micros }
    }
}

/// An event in the life of a write. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StageEvent {
    /// The write is durable on a node. For a follower, the leader has received the acknowledgment.
    Durable {
        /// The node.
        node: u64,
    },
    /// The write is durable on a quorum.
    Committed,
    /// The leader applies the write.
    Applied,
}
