//! Collects the [`Report`] behind `/metrics`, the probes, etcd's `Status` and `doctor`.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_gateway::{Connections, Gate};
use kv_node::replica::Inspection;
use kv_node::request_memory::RequestMemory;
use kv_node::shared::SharedStandbyNode;
use kv_node::watches::Watches;
use kv_port::{Bounds, ClientCounters};
use kv_proto::Setting;
use kv_proto::standby::Exposure;
use kv_report::{
    ClientReport, Durations, ForeignNode, LeaseReport, LogReport, PeerReport, RaftReport, Report,
    RequestReport, StandbyProgress, StoreReport,
};
use kv_store::{LeaseCounts, SharedAuth};
use raft_core::{NodeId, RoleKind};
use raft_driver::replica::{DiskState, NodeStatus};
use raft_driver::{Histogram, Meters};
use raft_net_tcp::PeerStats;
use raft_storage::{Disk, FileDisk, is_segment_file};

use super::recent::Recent;
use crate::cluster::last_rejoin;
use crate::cluster::round_trips::RoundTrips;
use crate::secure;
use crate::startup::PortProtection;
use crate::system::unix_millis;

/// The parts of a node that have metrics which any thread can read.
#[derive(Debug)]
pub(crate) struct Reporter {
    pub(crate) data_dir: PathBuf,
    pub(crate) disk: FileDisk,
    pub(crate) meters: Meters,
    pub(crate) clients: Arc<ClientCounters>,
    pub(crate) bounds: Bounds,
    pub(crate) http: Connections,
    pub(crate) gate: Gate,
    pub(crate) watches: Watches,
    pub(crate) ports: PortProtection,
    pub(crate) auth: SharedAuth,
    pub(crate) capped_flags: Vec<Setting>,
    pub(crate) safety_options: Vec<(&'static str, bool)>,
    pub(crate) standby_node: SharedStandbyNode,
    pub(crate) request_memory: RequestMemory,
    pub(crate) recent: Arc<Recent>,
}

/// A report that lacks what [`complete`] adds.
#[derive(Clone, Debug)]
pub(crate) struct PartialReport {
    report: Report,
    /// What the mirror of a standby has found about this node's listeners.
    exposure: Option<Exposure>,
}

impl Reporter {
    pub(crate) fn collect(&self, round_trips: &RoundTrips) -> PartialReport {
        let (peers, peer_connections_refused) = self.peers(round_trips);
        let foreign_nodes = self.meters.network.foreign_nodes().into_iter();
        let without_host = self.meters.network.peers_without_host().into_iter();
        let options = self.safety_options.iter();
        let secure_clients = self.ports.of_secure_clients();

        let report = Report {
            version: kv_node::VERSION,
            peers,
            peer_connections_refused,
            is_membership_denied: self.meters.network.is_membership_denied(),
            foreign_nodes: foreign_nodes
                .map(|(id, address)| ForeignNode::new(id.get(), &address))
                .collect(),
            peers_without_host: without_host.map(NodeId::get).collect(),
            old_certificates: secure_clients
                .and_then(|port| secure::old_certificates(&self.auth.get(), port)),
            rejoined_at: last_rejoin::unix_seconds(&self.data_dir),
            is_catching_up: !self.gate.is_open(),
            capped_flags: self.capped_flags.iter().map(|it| it.name().to_owned()).collect(),
            safety_options: options.map(|&(name, is_set)| (name.to_owned(), is_set)).collect(),
            log: LogReport {
                size_bytes: self.log_size_bytes(),
                syncs: durations(&self.meters.log_syncs),
                ..LogReport::default()
            },
            store: StoreReport {
                quota_bytes: Some(self.bounds.settings.get(Setting::Quota))
                    .filter(|bytes| *bytes < u64::MAX),
                free_bytes: self.disk.free_bytes(),
                disk_used_bytes: self.disk_used_bytes(),
                ..StoreReport::default()
            },
            clients: self.clients(),
            watches: self.watches.report(),
            ports: self.ports.report(),
            port_expiries: self.ports.expiries(),
            recent: self.recent.report(),
            ..Report::default()
        };
        PartialReport { report, exposure: self.standby_node.get().notes.exposure }
    }

    fn peers(&self, round_trips: &RoundTrips) -> (Vec<PeerReport>, u64) {
        let stats = self.meters.network.stats();
        let peer = |(id, peer): (&NodeId, &PeerStats)| PeerReport {
            id: id.get(),
            is_connected: peer.connected,
            is_learner: false,
            lag_entries: None,
            sent_bytes: peer.sent_bytes,
            received_bytes: peer.received_bytes,
            failed_messages: peer.dropped_queue_full + peer.dropped_unreachable,
            round_trips: durations(&round_trips.of(id.get())),
        };
        (stats.peers.iter().map(peer).collect(), stats.connections_refused)
    }

    fn clients(&self) -> ClientReport {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let request =
            |(operation, histogram)| RequestReport { operation, durations: durations(histogram) };

        let connected = self.clients.permits_taken();
        let max_connections = if self.request_memory.heap().is_overrun() {
            self.bounds.limit_without_memory(connected)
        } else {
            self.bounds.max_connections
        };

        ClientReport {
            connections: count(&self.clients.connections),
            http_connections: self.http.open() as u64,
            max_connections: max_connections as u64,
            accepted_connections: connected.min(max_connections) as u64,
            max_descriptors: self.bounds.first_reserved_descriptor.unsigned_abs().into(),
            max_watches: self.bounds.settings.get(Setting::MaxWatches),
            request_memory_bytes: self.request_memory.used_bytes(),
            max_request_memory_bytes: self.bounds.settings.get(Setting::MaxRequestMemory),
            waiting_requests: self.request_memory.waiting_requests(),
            refused_connections: count(&self.clients.refused_connections),
            rejected_handshakes: count(&self.clients.rejected_handshakes),
            received_bytes: count(&self.clients.received_bytes),
            sent_bytes: count(&self.clients.sent_bytes),
            requests: self.clients.requests().map(request).collect(),
            failures: self.clients.failures().collect(),
        }
    }

    fn log_size_bytes(&self) -> u64 {
        let files = fs::read_dir(&self.data_dir).into_iter().flatten().flatten();
        let logs = files.filter(|file| file.file_name().to_str().is_some_and(is_segment_file));
        logs.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
    }

    fn disk_used_bytes(&self) -> u64 {
        let Ok(disk) = rustix::fs::statvfs(self.data_dir.as_path()) else { return 0 };
        disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize)
    }
}

/// Adds what the event loop and the store know.
pub(crate) fn complete(partial: &PartialReport, node: Inspection<'_>) -> Report {
    let PartialReport { mut report, exposure } = partial.clone();
    let Inspection { replica, store, is_complete, commits, history, .. } = node;
    let NodeStatus { raft, counters, leaders_seen, disk, awaited_members, .. } = &replica.status;

    report.node_id = raft.id.get();
    report.unix_millis = unix_millis();
    report.timeline = store.cluster().timeline.id();
    report.members = Arc::clone(&replica.members);

    for port in &mut report.ports {
        port.is_unprotected |= port.relies_on_login && !store.auth().is_enabled();
    }
    report.authority_expires_at = secure::validity_of(store.auth().keyring()).map(|it| it.end);
    let unrenewed = store.auth().unrenewed_certificates(secure::now());
    report.user_certificate_expires_at = unrenewed.first().map(|it| it.expires_at);

    report.backup = node.backup;
    report.standby =
        store.standby().map(|standby| StandbyProgress::of(standby, exposure, report.unix_millis));
    report.quotas = store.quota_summary();
    report.operations = node.operations;
    report.profiles = store.member_profiles();
    report.alarms.clone_from(store.alarms());

    report.raft = RaftReport {
        is_leader: raft.role == RoleKind::Leader,
        is_learner: !raft.cluster.voters.contains(&raft.id),
        leader: raft.leader.map(NodeId::get),
        term: raft.term.get(),
        last_index: raft.last.index.get(),
        commit_index: raft.commit.get(),
        applied_index: store.applied_index(),
        pending_proposals: raft.pending_proposals as u64,
        failed_proposals: counters.overwritten + counters.unknown,
        leader_changes: counters.leader_changes,
        leaders_seen: *leaders_seen,
        leaderless_for: replica.status.leaderless_for,
        elections: counters.campaigns,
        elections_won: counters.elections_won,
        quorums_lost: counters.quorums_lost,
        dropped_messages: raft.dropped_messages,
        awaited_members: awaited_members.iter().map(|id| id.get()).collect(),
    };

    for peer in &mut report.peers {
        peer.is_learner = raft.cluster.learners.contains(&NodeId::new(peer.id));
        let known = raft.peers.iter().find(|known| known.id.get() == peer.id);
        peer.lag_entries = known.map(|it| raft.last.index.get().saturating_sub(it.matched.get()));
    }

    report.log.written_bytes = counters.entry_bytes_written;

    let stats = store.stats();
    let in_use_bytes = store.size_in_use();
    let (puts, deletes) = store.change_counts();
    let scrub = store.scrub_progress();
    report.store = StoreReport {
        puts,
        deletes,
        keys: stats.live_keys,
        old_versions: stats.superseded_versions,
        history_bytes: stats.superseded_bytes,
        memory_bytes: store.memory_bytes(),
        memory_limit_bytes: store.memory_limit_bytes(),
        memory_limit_node: store.memory_limit_member(),
        history_memory_bytes: store.history_memory_bytes(),
        history_seconds: history.as_secs(),
        // The files lag behind the store, but clients expect them to hold at least what is in use.
        size_bytes: store.size_on_disk().max(in_use_bytes),
        in_use_bytes,
        revision: store.revision().get(),
        compacted_revision: store.compacted_revision().get(),
        scrubbed_bytes: scrub.read_bytes,
        scrub_passes: scrub.passes,
        flaws: scrub.flaws,
        is_disk_full: *disk == DiskState::Full,
        is_corrupt: replica.is_corrupt,
        is_incomplete: !is_complete,
        ..report.store
    };

    report.commits = durations(commits);
    let LeaseCounts { live, granted, renewed, ended, expired } = store.lease_counts();
    let max = store.settings().limit(Setting::MaxLeases);
    report.leases = LeaseReport { live, max, granted, renewed, ended, expired };
    report
}

fn durations(histogram: &Histogram) -> Durations {
    Durations { counts: histogram.counts(), total_seconds: histogram.total().as_secs_f64() }
}
