//! [`Report`]: the numbers of a node at one moment.
//!
//! `/metrics` prints a report, and the probes judge it. The tools request it as JSON, under two
//! rules:
//!
//! 1. Like `/metrics`, the JSON names no key, user or source of a standby. A node sends it even
//!    while its state is too incomplete to check a permission.
//! 2. A reader ignores the fields that it does not know, and gives a missing one its default. So a
//!    new field must be an `Option` if a tool would take its default for a measurement.
//!
//! A field with `#[serde(skip)]` stays within the node, and is empty in a tool.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kv_proto::admin::Alarm;
use kv_proto::log_feed::ArchiveProblem;
use kv_proto::quota::{MAX_CHILDREN, QuotaSummary};
use kv_proto::{Alarms, MemberProfiles, MemberRecords};
use serde::{Deserialize, Deserializer, Serialize};

use crate::limits::{Limit, Resource};
use crate::operation_counts::OperationCounts;
use crate::standby::StandbyProgress;

/// The numbers of a node at one moment. Counters begin at zero with the process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub node_id: u64,
    /// The node's clock, in milliseconds since 1970.
    pub unix_millis: u64,
    /// The ID of the cluster's timeline, from which the member IDs of etcd's API derive.
    #[serde(skip)]
    pub timeline: Option<u64>,
    #[serde(skip)]
    pub version: &'static str,
    pub raft: RaftReport,
    pub peers: Vec<PeerReport>,
    /// The members that were added, removed or moved.
    #[serde(skip)]
    pub members: Arc<MemberRecords>,
    /// The names and URLs that members have announced.
    #[serde(skip)]
    pub profiles: MemberProfiles,
    #[serde(skip)]
    pub alarms: Alarms,
    /// Connections to this node that it refused, because they came from no member.
    pub peer_connections_refused: u64,
    /// Whether the peers reject this node as a non-member.
    pub is_membership_denied: bool,
    /// The nodes of other clusters that it has met recently.
    pub foreign_nodes: BTreeSet<ForeignNode>,
    /// The peers whose certificates lack their hosts, although clients share the CA.
    pub peers_without_host: Vec<u64>,
    /// When the node last rejoined with an empty data directory, in seconds since 1970.
    pub rejoined_at: Option<u64>,
    /// The node turns etcd's clients away until it has caught up.
    pub is_catching_up: bool,
    /// Only the reports for the gateway's probes have this.
    #[serde(skip)]
    pub awaited: Option<Awaited>,
    /// The names of etcd's flags whose values exceed what a node supports.
    pub capped_flags: Vec<String>,
    pub log: LogReport,
    pub store: StoreReport,
    pub operations: OperationCounts,
    /// How long it took to make a batch durable in the store's file.
    #[serde(skip)]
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
    pub safety_options: Vec<(String, bool)>,
    /// If the cluster issues certificates: when its CA expires, in seconds since 1970.
    pub authority_expires_at: Option<u64>,
    /// When the next unrenewed user certificate expires, in Unix seconds.
    pub user_certificate_expires_at: Option<u64>,
    /// During a rotation of the CAs: the users' certificates that still depend on the old one.
    pub old_certificates: Option<OldCertificates>,
    /// `None` if the cluster has no continuous backup.
    pub backup: Option<BackupHealth>,
    /// `None` unless the cluster is or was a standby.
    pub standby: Option<StandbyProgress>,
    pub quotas: QuotaSummary,
    /// The open files and sockets. The reports for probes lack them, because counting is slow.
    pub open_files: Option<u64>,
    pub max_open_files: Option<u64>,
}

impl Report {
    /// Returns the alarms of the cluster, and those for this node's disk and state.
    pub fn all_alarms(&self) -> BTreeSet<(Alarm, u64)> {
        let full = self.store.is_disk_full.then_some((Alarm::NoSpace, self.node_id));
        let corrupt = self.store.is_corrupt.then_some((Alarm::Corrupt, self.node_id));
        self.alarms.iter().chain(full).chain(corrupt).collect()
    }

    /// Returns the table of everything that can run out or expire. It omits what is unlimited, and
    /// what the system does not report.
    pub fn limits(&self) -> Vec<Limit> {
        let Self { store, clients, leases, quotas, .. } = self;

        // The open file limit may have been lowered since the node divided it.
        let max_descriptors = clients.max_descriptors.min(self.max_open_files.unwrap_or(u64::MAX));

        let rows = [
            Limit::usage(Resource::Memory, store.memory_bytes, store.memory_limit_bytes),
            store
                .quota_bytes
                .and_then(|max| Limit::usage(Resource::Quota, store.in_use_bytes, max)),
            quotas
                .fullest_bytes
                .and_then(|(used, max)| Limit::usage(Resource::PrefixSize, used, max)),
            quotas
                .fullest_keys
                .and_then(|(used, max)| Limit::usage(Resource::PrefixKeys, used, max)),
            quotas
                .most_children
                .and_then(|it| Limit::usage(Resource::PrefixChildren, it, MAX_CHILDREN)),
            store
                .free_bytes
                .and_then(|it| Limit::disk(store.disk_used_bytes, it, store.size_bytes)),
            self.open_files.and_then(|it| Limit::usage(Resource::Descriptors, it, max_descriptors)),
            Limit::usage(
                Resource::Connections,
                clients.accepted_connections,
                clients.max_connections,
            ),
            Limit::usage(Resource::Watches, self.watches.watches, clients.max_watches),
            Limit::usage(Resource::Leases, leases.live, leases.max),
            self.authority_expires_at.map(|at| Limit::expiry(Resource::ClusterCa, at)),
            self.user_certificate_expires_at.map(|at| Limit::expiry(Resource::UserCertificate, at)),
        ];
        self.port_expiries.iter().cloned().chain(rows.into_iter().flatten()).collect()
    }

    /// Returns the node's clock.
    pub fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.unix_millis)
    }

    pub fn unix_seconds(&self) -> u64 {
        self.unix_millis / 1000
    }

    pub fn peer(&self, id: u64) -> Option<&PeerReport> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub fn port(&self, kind: PortKind) -> Option<&PortReport> {
        self.ports.iter().find(|port| port.kind == kind)
    }
}

/// A node of a separately created cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ForeignNode {
    /// The ID that it claims, or 0 if its certificate was rejected.
    pub id: u64,
    pub address: String,
}

impl ForeignNode {
    /// A stranger has chosen the address, and must not break a page or a terminal with it.
    pub fn new(id: u64, address: &str) -> Self {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || ".:-_[]%".contains(it);
        Self { id, address: address.replace(|it| !is_plain(it), "?") }
    }
}

/// The serial numbers of certificates from the CA that a rotation replaces. They stand for their
/// users, whose names must not appear in the metrics, which need no login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OldCertificates {
    /// Those of open connections to this node.
    pub connected: BTreeSet<u64>,
    /// The valid ones whose users have no certificate from the new CA.
    pub unreplaced: Vec<u64>,
}

impl OldCertificates {
    /// The maximum length of each list. A rotation begins with every user on the old CA, and each
    /// certificate is a series of the metrics.
    const MAX_LISTED: usize = 100;

    pub fn new(connected: BTreeSet<u64>, mut unreplaced: Vec<u64>) -> Self {
        unreplaced.truncate(Self::MAX_LISTED);
        Self { connected: connected.into_iter().take(Self::MAX_LISTED).collect(), unreplaced }
    }
}

/// What a new node that serves already still lacks to be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Awaited {
    #[error("the node has not written its credentials yet")]
    Credentials,
    #[error("the node is joining, and does not vote yet")]
    Vote,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortKind {
    #[default]
    Client,
    Raft,
}

impl PortKind {
    /// Returns the value of the metrics' label `port`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Raft => "raft",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a metric")]
pub struct PortReport {
    pub kind: PortKind,
    /// The port listens beyond loopback, and does not require TLS with a certificate from an
    /// authority, or admits anyone.
    pub is_unprotected: bool,
    /// The port listens beyond loopback, and admits anyone unless authentication is enabled.
    #[serde(skip)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentReport {
    /// The upper bound of the 99th percentile of log syncs, or 0 with too few of them.
    #[serde(deserialize_with = "upper_bound")]
    pub sync_p99_seconds: f64,
    /// The upper bound of the syncs that have taken much of the last half minute, or 0.
    #[serde(deserialize_with = "upper_bound")]
    pub sustained_sync_seconds: f64,
    /// How often a timeout on this node has left it without a leader.
    pub leader_losses: u64,
}

/// The last bucket of a histogram has an infinite bound, which JSON writes as `null`.
fn upper_bound<'de, D: Deserializer<'de>>(json: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(json)?.unwrap_or(f64::INFINITY))
}

/// The part of the node in consensus.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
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
    #[serde(skip)]
    pub round_trips: Durations,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogReport {
    pub size_bytes: u64,
    pub written_bytes: u64,
    /// How long it took to make a batch durable.
    #[serde(skip)]
    pub syncs: Durations,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseReport {
    pub live: u64,
    pub max: u64,
    pub granted: u64,
    pub renewed: u64,
    /// Leases that were revoked or have expired.
    pub ended: u64,
    pub expired: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchReport {
    pub watches: u64,
    /// The connections and streams that carry them.
    pub streams: u64,
    /// The watches that wait until their client fetches earlier events.
    pub stalled: u64,
    pub events: u64,
    pub encodings: u64,
    /// The changes that were read and compared with the watches.
    pub scanned_changes: u64,
    /// The previous pairs that were loaded, from memory or from the state file.
    pub previous_pairs: u64,
}

/// What a node knows about the continuous backup of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHealth {
    /// The age of the newest restorable state. `None` if no archiver has reported one to this node.
    pub age: Option<Duration>,
    /// That age exceeds `backup-max-age`, or the node has waited for a report for that long.
    pub is_stale: bool,
    /// The problem in the last report of an archiver.
    pub problem: Option<ArchiveProblem>,
    /// The time since that report. A running archiver reports every second.
    pub report_age: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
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
    #[serde(skip)]
    pub requests: Vec<RequestReport>,
    /// The number of failed requests, for each reason.
    #[serde(skip)]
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

#[cfg(test)]
mod tests {
    use kv_proto::log_feed::{ArchiveTask, ProblemCause};
    use kv_proto::standby::Standby;

    use super::*;

    fn sent(report: &Report) -> Report {
        serde_json::from_str(&serde_json::to_string(report).unwrap()).unwrap()
    }

    #[test]
    fn a_tool_gets_exact_numbers_and_judges_an_expiry_as_the_node_does() {
        let problem = Some(ArchiveProblem::new(ArchiveTask::Upload, ProblemCause::Full));
        let age = Some(Duration::from_millis(1500));
        let report = Report {
            peers: vec![PeerReport { id: u64::MAX - 1, ..PeerReport::default() }],
            foreign_nodes: [ForeignNode::new(9, "host:1")].into(),
            port_expiries: vec![Limit::expiry(Resource::Certificate, 7200).with_lifetime(7200)],
            backup: Some(BackupHealth { age, is_stale: true, problem, report_age: age }),
            standby: Some(StandbyProgress::of(&Standby::default(), None, 5000)),
            ..Report::default()
        };

        assert_eq!(sent(&report), report);
        assert!(!sent(&report).limits()[0].is_near(0), "the default notice is a week");
    }

    #[test]
    fn the_infinite_bound_of_a_histogram_does_not_break_the_json() {
        let durations = Durations { counts: vec![(f64::INFINITY, 1)], total_seconds: 9.0 };
        let mut report = Report { commits: durations.clone(), ..Report::default() };
        report.log.syncs = durations.clone();
        report.peers.push(PeerReport { round_trips: durations.clone(), ..PeerReport::default() });
        report.clients.requests.push(RequestReport { operation: "put", durations });
        report.recent.sync_p99_seconds = f64::INFINITY;
        report.recent.sustained_sync_seconds = f64::INFINITY;

        assert_eq!(sent(&report).peers.len(), 1);
        assert_eq!(sent(&report).recent, report.recent);
    }

    #[test]
    fn the_json_does_not_name_the_source_of_a_standby() {
        let mut standby = Standby::default();
        standby.source.endpoints = vec!["https://etcd.internal:2379".into()];
        let standby = Some(StandbyProgress::of(&standby, None, 0));

        let json = serde_json::to_string(&Report { standby, ..Report::default() }).unwrap();
        assert!(!json.contains("etcd.internal"), "{json}");
    }

    #[test]
    fn the_report_of_another_release_may_have_more_or_fewer_fields() {
        let json = r#"{"node_id": 2, "later": [1], "store": {"is_corrupt": true, "later": 1}}"#;
        let report: Report = serde_json::from_str(json).unwrap();
        assert!(report.node_id == 2 && report.store.is_corrupt);
    }

    #[test]
    fn the_address_of_a_stranger_has_no_quotes_or_control_characters() {
        assert_eq!(ForeignNode::new(1, "[::1]:80\"\n\x1b").address, "[::1]:80???");
    }
}
