//! A standby: a cluster that copies another store, its *source*, and rejects all other writes.
//!
//! A *mirror* reads the source, and sends [`StandbyCommand`]s. The standby stores everything that
//! a mirror needs to resume, as its [`Standby`] state.
//!
//! ```text
//!             Attach             Switch             Drain           Open
//! new cluster ------> Mirroring -------> Switching ------> Drained ------> Open
//!                         ^------ Cancel ----+----------------+
//! ```
//!
//! [`Step::Promote`] opens a standby in any phase, at the cost of its history.
//!
//! Rules:
//! 1. A command applies only at the [position](Standby::position) that it names, and advances that
//!    position. So a duplicate, a delayed command and a second mirror change nothing.
//! 2. [`Step::Switch`] and [`Step::Cancel`] apply at any position, because they must interrupt a
//!    busy writer. Neither can open a standby.
//! 3. No command applies to an open cluster, except the [`Step::Attach`] of a new one.
//! 4. A command applies completely or not at all. Changes that exceed a request are
//!    [staged](Step::Stage) first, so no reader or backup sees a part of a mirrored revision.

use serde::{Deserialize, Serialize};

use crate::auth::AuthCommand;
use crate::error::RpcError;
use crate::ids::{LeaseId, Revision};
use crate::table;

/// The size at which encoded changes should be cut into [parts](Step::Stage), and the maximum size
/// of a staged part. A cut may fall anywhere.
pub const PART_BYTES: usize = 512 << 10;

/// One step of a mirror, a switch or a promotion. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StandbyCommand {
    /// The [`Standby::position`] that the sender has read; 0 for a new cluster.
    pub position: u64,
    /// A random number that identifies the sending process.
    pub writer: u64,
    /// The time in milliseconds since 1970. The node sets it, so the sender's clock has no effect.
    pub unix_millis: u64,
    /// What to do.
    pub step: Step,
    /// [Encoded changes](crate::ImportedChange::encode), for the steps that have a `part`. They
    /// follow the other fields as raw bytes.
    #[serde(skip)]
    pub changes: Vec<u8>,
}

impl StandbyCommand {
    /// Creates a command without changes.
    pub fn new(position: u64, writer: u64, step: Step) -> Self {
        Self { position, writer, unix_millis: 0, step, changes: Vec::new() }
    }

    /// Adds encoded changes, or a part of them.
    #[must_use]
    pub fn with_changes(self, changes: impl Into<Vec<u8>>) -> Self {
        Self { changes: changes.into(), ..self }
    }
}

/// What a [`StandbyCommand`] does. The order of the variants and fields is the wire format.
///
/// `part` is the number of staged parts that precede the changes of the command. Part 0 discards
/// what was staged before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Step {
    /// Makes a cluster that has never been written to a standby, which is
    /// [copying](Standby::is_copying). Later, updates the members of the same source.
    Attach(SourceCluster),
    /// Stores a part of the changes of a later `Follow` or `Copy`.
    Stage { part: u32 },
    /// Applies the next revisions of the source, each complete and none missing, with history.
    Follow { part: u32 },
    /// Applies differences as an [`Import`](crate::Import) does: the history is compacted, and all
    /// watches end. The standby is at `revision` afterwards, and is copying unless `is_last`.
    Copy { part: u32, revision: Revision, is_last: bool },
    /// Grants leases or replaces their TTLs, which are in milliseconds. A lease must precede its
    /// keys. Removes the leases of `ended` that have no keys, without a revision.
    Leases { granted: Vec<(LeaseId, u64)>, ended: Vec<LeaseId> },
    /// Replaces the mirrored users and roles with those that `commands` create in an empty store.
    /// The standby keeps its own ones of other names, and never loses its root. Authentication is
    /// enabled if the source has it enabled, but is never disabled.
    Users { commands: Vec<AuthCommand>, source: SourceAuth },
    /// Records the newest known revision of the source, and clears the problem. `lag_millis` is how
    /// long ago the source had nothing that the standby lacks now, if that is known.
    Progress { source_revision: Revision, lag_millis: Option<u64> },
    /// Records why the mirror makes no progress.
    Problem(Problem),
    /// Records the result of a comparison.
    Compared { revision: Revision, differences: u64 },
    /// Begins a switch, or takes over one that has not drained.
    Switch,
    /// Records that the source is frozen at `revision`, which the standby must have reached.
    Drain { revision: Revision },
    /// Ends a switch, so that none of its commands can open the standby.
    Cancel,
    /// Opens a drained standby with its revision and history. Every lease gets its full TTL.
    Open,
    /// Opens a standby that may lack changes. The revision rises to `revision`, the history is
    /// compacted, and all watches end.
    Promote { revision: Revision },
}

/// The state of a cluster that is or was a standby. The order of the fields is the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Standby {
    /// The number of commands that were applied.
    pub position: u64,
    /// The sender of the last command.
    pub writer: u64,
    /// The time of the last command, in milliseconds since 1970.
    pub written_unix_millis: u64,
    /// How far the standby is on its way to serving.
    pub phase: Phase,
    /// The store that is mirrored.
    pub source: SourceCluster,
    /// The version of the users that were mirrored last.
    pub source_auth: SourceAuth,
    /// The newest revision that the source is known to have reached.
    pub source_revision: Revision,
    /// A copy is incomplete, so the keys do not equal any revision of the source.
    pub is_copying: bool,
    /// The first revision after the last copy or promotion. No watch can report earlier changes.
    pub history_from: Revision,
    /// When the cluster became a standby, in milliseconds since 1970.
    pub attached_unix_millis: u64,
    /// The standby has every change that the source had made by this time. `None` until the mirror
    /// has caught up for the first time.
    pub current_unix_millis: Option<u64>,
    /// Why the mirror makes no progress, if it could say so.
    pub problem: Option<Problem>,
    /// The last comparison of both stores.
    pub comparison: Option<Comparison>,
    /// The maximum size of the keys and values that one mirrored revision has put.
    pub largest_write_bytes: u64,
    /// The maximum number of keys that one mirrored revision has put.
    pub most_puts: u64,
}

impl Standby {
    /// Returns whether the cluster rejects the writes of applications.
    pub fn is_closed(&self) -> bool {
        self.phase != Phase::Open
    }

    /// Returns whether the source may still change, so that the standby can lag.
    pub fn is_following(&self) -> bool {
        matches!(self.phase, Phase::Mirroring | Phase::Switching)
    }

    /// Returns for how long the source may have had changes that the standby lacks. The lag keeps
    /// growing when the mirror has died.
    pub fn lag_millis(&self, now_unix_millis: u64) -> u64 {
        let current = self.current_unix_millis.unwrap_or(self.attached_unix_millis);
        now_unix_millis.saturating_sub(current)
    }

    /// Encodes the state for the store's table.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`] above 1 MiB.
    pub fn encode(&self) -> Result<Vec<u8>, RpcError> {
        table::encode(self)
    }

    /// Decodes the store's table. Returns `None` if the table is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        table::decode(bytes)
    }
}

/// How far a standby is on its way to serving. The order of the variants is the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The source serves the applications.
    #[default]
    Mirroring,
    /// A switch has taken over from the mirror, and may have frozen the source.
    Switching,
    /// The source is frozen, and the standby has all its changes.
    Drained,
    /// The cluster serves the applications. This phase is final.
    Open,
}

impl Phase {
    /// Returns the name in metrics and in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mirroring => "mirroring",
            Self::Switching => "switching",
            Self::Drained => "drained",
            Self::Open => "open",
        }
    }
}

/// The source of a standby. The order of the fields is the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceCluster {
    /// The cluster ID in the source's responses.
    pub cluster_id: u64,
    /// The URLs that the operator has given to the mirror.
    pub endpoints: Vec<String>,
    /// The members, which must all be gone before the standby opens.
    pub members: Vec<SourceMember>,
}

/// A member of a source. The order of the fields is the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceMember {
    /// The member ID.
    pub id: u64,
    /// The name. Empty if the member has never started.
    pub name: String,
    /// The URLs that the member advertises to clients.
    pub client_urls: Vec<String>,
}

/// A version of a source's users and roles. The order of the fields is the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceAuth {
    /// The source's auth revision; 0 before any users were mirrored.
    pub revision: u64,
    /// Whether the source requires a login.
    pub is_enabled: bool,
}

impl SourceAuth {
    /// Creates a version.
    pub const fn new(revision: u64, is_enabled: bool) -> Self {
        Self { revision, is_enabled }
    }
}

/// Why a mirror makes no progress. The order of the variants is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the message of each problem describes it")]
pub enum Problem {
    #[error("the mirror cannot reach the source")]
    Unreachable,
    #[error("the source rejects the mirror's credentials")]
    Denied,
    #[error("another cluster responds at the source's address")]
    OtherCluster,
    #[error("the source has lost changes that the standby has, as after a restore")]
    WentBack,
    #[error("the source has something that exceeds a limit of the standby")]
    DoesNotFit,
    #[error("the standby admits clients that the source rejects")]
    MoreOpen,
    #[error("the mirror has failed")]
    Other,
}

impl Problem {
    /// Returns the value of the label `cause` in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Denied => "denied",
            Self::OtherCluster => "other_cluster",
            Self::WentBack => "went_back",
            Self::DoesNotFit => "does_not_fit",
            Self::MoreOpen => "more_open",
            Self::Other => "other",
        }
    }
}

/// The result of comparing a standby with its source. The order of the fields is the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Comparison {
    /// Every key was compared at this revision, or at a later one.
    pub revision: Revision,
    /// The number of keys that differ.
    pub differences: u64,
    /// When the comparison finished, in milliseconds since 1970.
    pub unix_millis: u64,
}

/// What a node knows about its cluster as a standby. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StandbyStatus {
    /// `None` if the cluster has never been a standby.
    pub standby: Option<Standby>,
    /// The node's clock, in milliseconds since 1970.
    pub unix_millis: u64,
}

/// What mirrors have told one node. The order of the fields is the wire format.
///
/// Notes are not replicated, so they need no feature level. A node forgets them when it restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Notes {
    /// The size of the source's largest key that no cluster can store, or 0.
    pub oversized_key_bytes: u32,
    /// The size of the source's largest value that no cluster can store, or 0.
    pub oversized_value_bytes: u32,
    /// How the node's listeners compare with the source's.
    pub exposure: Option<Exposure>,
}

impl Notes {
    /// Keeps the larger sizes, and the newer exposure. The default notes change nothing.
    pub fn merge(&mut self, newer: Self) {
        self.oversized_key_bytes = self.oversized_key_bytes.max(newer.oversized_key_bytes);
        self.oversized_value_bytes = self.oversized_value_bytes.max(newer.oversized_value_bytes);
        self.exposure = newer.exposure.or(self.exposure);
    }
}

/// Whether a node admits callers that the source rejects. The order of the variants is the wire
/// format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Exposure {
    /// The node is as closed as the source.
    Closed,
    /// A listener of the node requires less than the source does.
    MoreOpen,
    /// The operator has told the mirror not to check.
    Allowed,
}

/// A node's listeners and notes. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StandbyNode {
    /// Every socket at which a client can get keys, whether it is advertised or not.
    pub client_listeners: Vec<Listener>,
    /// The socket at which a server can get all data, by acting as a member.
    pub raft_listener: Listener,
    /// The node takes the Common Name of a client's certificate for a user.
    pub has_certificate_logins: bool,
    /// What mirrors have told the node since its start.
    pub notes: Notes,
}

/// A listening socket. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listener {
    /// As `HOST:PORT` or `unix:PATH`.
    pub address: String,
    /// What a caller needs there, apart from a login.
    pub protection: Protection,
}

impl Listener {
    /// Describes a socket.
    pub const fn new(address: String, protection: Protection) -> Self {
        Self { address, protection }
    }
}

/// What a listener requires, from the weakest to the strongest. The order is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Protection {
    /// Nothing.
    #[default]
    Plaintext,
    /// TLS.
    Tls,
    /// TLS, with a certificate of the caller.
    Certificate,
}
