//! [`Report`]: the numbers of a node at one moment.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kv_node::QuotaSummary;
use kv_node::member_ids::MemberIds;
use kv_node::operation_counts::OperationCounts;
use kv_node::replica::BackupHealth;
use kv_node::watches::WatchReport;
use kv_proto::admin::Alarm;
use kv_proto::standby::{Exposure, StandbyStatus};
use kv_proto::{Alarms, MemberProfiles, MemberRecords};
use kv_report::Limit;

/// The numbers of a node at one moment. Counters begin at zero with the process.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    pub node_id: u64,
    pub member_ids: MemberIds,
    pub version: &'static str,
    pub raft: RaftReport,
    pub peers: Vec<PeerReport>,
    /// The members that were added, removed or moved.
    pub members: Arc<MemberRecords>,
    /// The names and URLs that members have announced.
    pub profiles: MemberProfiles,
    pub alarms: Alarms,
    /// Connections to this node that it refused, because they came from no member.
    pub peer_connections_refused: u64,
    /// Whether the peers reject this node as a non-member.
    pub is_membership_denied: bool,
    /// The claimed ids and the addresses of nodes of other clusters that it has met recently.
    pub foreign_nodes: Vec<(u64, String)>,
    /// The peers whose certificates lack their hosts, although clients share the CA.
    pub peers_without_host: Vec<u64>,
    /// When the node last rejoined with an empty data directory, in seconds since 1970.
    pub rejoined_at: Option<u64>,
    /// The [gate](crate::Gate) is closed.
    pub is_catching_up: bool,
    /// Only the reports for the gateway's probes have this.
    pub awaited: Option<Awaited>,
    /// The names of etcd's flags whose values exceed what a node supports.
    pub capped_flags: Vec<&'static str>,
    pub log: LogReport,
    pub store: StoreReport,
    pub operations: OperationCounts,
    /// How long it took to make a batch durable in the store's file.
    pub commits: Durations,
    pub clients: ClientReport,
    pub watches: WatchReport,
    pub leases: LeaseReport,
    /// The protection of the client port and the Raft port.
    pub ports: Vec<PortReport>,
    /// The certificates, CAs and revocation lists in use: at most one of each for a port.
    pub port_expiries: Vec<Limit>,
    pub recent: RecentReport,
    /// The options that every member should share, and whether the node has each.
    pub safety_options: Vec<(&'static str, bool)>,
    /// If the cluster issues certificates: when its CA expires, in seconds since 1970.
    pub authority_expires_at: Option<u64>,
    /// When the next unrenewed user certificate expires, in Unix seconds.
    pub user_certificate_expires_at: Option<u64>,
    /// During a rotation of the CAs: the users' certificates that still depend on the old one.
    pub old_certificates: Option<OldCertificates>,
    /// `None` if the cluster has no continuous backup.
    pub backup: Option<BackupHealth>,
    pub standby: StandbyStatus,
    /// What the mirror of a standby has found about this node's listeners.
    pub exposure: Option<Exposure>,
    pub quotas: QuotaSummary,
}

impl Report {
    /// Returns the alarms of the cluster, and those for this node's disk and state.
    pub(crate) fn all_alarms(&self) -> BTreeSet<(Alarm, u64)> {
        let full = self.store.is_disk_full.then_some((Alarm::NoSpace, self.node_id));
        let corrupt = self.store.is_corrupt.then_some((Alarm::Corrupt, self.node_id));
        self.alarms.iter().chain(full).chain(corrupt).collect()
    }
}

/// The serial numbers of certificates from the CA that a rotation replaces. They stand for their
/// users, whose names must not appear in the metrics, which need no login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OldCertificates {
    /// Those of open connections to this node.
    pub connected: BTreeSet<u64>,
    /// The valid ones whose users have no certificate from the new CA.
    pub unreplaced: Vec<u64>,
}

/// What a new node that serves already still lacks to be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Awaited {
    #[error("the node has not written its credentials yet")]
    Credentials,
    #[error("the node is joining, and does not vote yet")]
    Vote,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a metric")]
pub struct PortReport {
    /// `client` or `raft`.
    pub name: &'static str,
    /// The port listens beyond loopback, and does not require TLS with a certificate from an
    /// authority, or admits anyone.
    pub is_unprotected: bool,
    /// The port listens beyond loopback, and admits anyone unless authentication is enabled.
    pub relies_on_login: bool,
    /// The port listens beyond loopback, but serves only its own machine until authentication is
    /// enabled.
    pub is_local_only: bool,
    /// The port listens on loopback only because a host name resolves to loopback.
    pub has_loopback_name: bool,
    /// With TLS: when its certificate expires.
    pub expires_at_unix_seconds: Option<u64>,
    /// With TLS: whether a file has changed, and cannot be used.
    pub has_invalid_files: Option<bool>,
}

/// What health checks read instead of the counters, which cover the whole uptime.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RecentReport {
    /// The upper bound of the 99th percentile of log syncs, or 0 with too few of them.
    pub sync_p99_seconds: f64,
    /// The upper bound of the syncs that have taken much of the last half minute, or 0.
    pub sustained_sync_seconds: f64,
    /// How often a timeout on this node has left it without a leader.
    pub leader_losses: u64,
}

/// The part of the node in consensus.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftReport {
    pub is_leader: bool,
    pub is_learner: bool,
    pub leader: Option<u64>,
    pub term: u64,
    pub last_index: u64,
    /// The last index that is known to be committed.
    pub commit_index: u64,
    pub applied_index: u64,
    /// Commands of this node's clients without an outcome.
    pub pending_proposals: u64,
    /// Commands of this node's clients that were not applied, or whose outcome is unknown.
    pub failed_proposals: u64,
    /// How often another leader was known than before, or none.
    pub leader_changes: u64,
    /// The terms in which a leader was known.
    pub leaders_seen: u64,
    /// How long ago the node lost its leader. `None` while it knows one, and before its first.
    pub leaderless_for: Option<Duration>,
    pub elections: u64,
    pub elections_won: u64,
    /// How often this node gave up leadership because it heard from no majority.
    pub quorums_lost: u64,
    /// Invalid messages from other nodes.
    pub dropped_messages: u64,
    /// The members that must respond before a node that was rolled back counts towards a quorum.
    pub awaited_members: Vec<u64>,
}

/// Another member, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerReport {
    pub id: u64,
    pub is_learner: bool,
    /// This node can send to it.
    pub is_connected: bool,
    /// How many entries it lacks. Only the leader knows.
    pub lag_entries: Option<u64>,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Messages to it that were dropped, because it was not reached or did not keep up.
    pub failed_messages: u64,
    /// How long it took to respond to a greeting.
    pub round_trips: Durations,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogReport {
    pub size_bytes: u64,
    pub written_bytes: u64,
    /// How long it took to make a batch durable.
    pub syncs: Durations,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreReport {
    pub keys: u64,
    pub puts: u64,
    pub deletes: u64,
    /// The older versions that can still be read, or are not removed yet.
    pub old_versions: u64,
    pub history_bytes: u64,
    /// The memory for the index of old versions, which `keep-memory` limits.
    pub history_memory_bytes: u64,
    /// The counted memory of keys, leases and history.
    pub memory_bytes: u64,
    /// The limit of the smallest running voter, and the ID of that voter.
    pub memory_limit_bytes: u64,
    pub memory_limit_node: u64,
    /// The oldest state that can be read is at least this old.
    pub history_seconds: u64,
    pub revision: u64,
    /// The oldest revision that can be read.
    pub compacted_revision: u64,
    pub size_bytes: u64,
    /// The size of the versions that can be read, which is what the quota limits.
    pub in_use_bytes: u64,
    pub quota_bytes: Option<u64>,
    /// The free space on its disk, if it is known.
    pub free_bytes: Option<u64>,
    /// The space that all files on its disk take, including those of other programs.
    pub disk_used_bytes: u64,
    pub scrubbed_bytes: u64,
    pub scrub_passes: u64,
    /// The segments in which damage was found that no client can read.
    pub flaws: u64,
    pub is_disk_full: bool,
    /// A majority has another state than this node.
    pub is_corrupt: bool,
    /// The node is still receiving or replaying its state.
    pub is_incomplete: bool,
}

/// The leases, as the node has applied them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseReport {
    pub live: u64,
    pub max: u64,
    pub granted: u64,
    pub renewed: u64,
    /// Leases that were revoked or have expired.
    pub ended: u64,
    pub expired: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientReport {
    pub connections: u64,
    pub http_connections: u64,
    /// The maximum number of connections of both kinds together.
    pub max_connections: u64,
    /// What counts towards that maximum: also the connections whose handshake is in progress.
    pub accepted_connections: u64,
    /// New clients are refused when the process has this many open files and sockets.
    pub max_descriptors: u64,
    pub max_watches: u64,
    /// What requests have taken of `max-request-memory`, and that setting.
    pub request_memory_bytes: u64,
    pub max_request_memory_bytes: u64,
    /// The requests that wait for that memory.
    pub waiting_requests: u64,
    /// Connections that were refused, because there were too many.
    pub refused_connections: u64,
    /// TLS handshakes that failed, or were given up.
    pub rejected_handshakes: u64,
    /// Bytes received from clients with the native protocol.
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// The successful requests, with any protocol.
    pub requests: Vec<RequestReport>,
    /// The number of failed requests, for each reason.
    pub failures: Vec<(&'static str, u64)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestReport {
    pub operation: &'static str,
    /// How long the node needed for them.
    pub durations: Durations,
}

/// A histogram of durations.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Durations {
    /// The number of durations up to each limit in seconds, and above the limit before it. The
    /// limits ascend; the last one is infinite.
    pub counts: Vec<(f64, u64)>,
    /// The sum of all durations in seconds.
    pub total_seconds: f64,
}
