//! `/metrics`: a [`Report`] in the text format of Prometheus.
//!
//! Each number has a name of this project (`kv_...`). Where etcd has the same number, it follows
//! under etcd's name, so that dashboards and alerts for etcd work. A test lists them in
//! `docs/reference/metrics.md`.

use std::collections::BTreeSet;
use std::fmt;
use std::iter::once;
use std::sync::Arc;
use std::time::SystemTime;

use kv_node::member_ids::MemberIds;
use kv_proto::admin::Alarm;
use kv_proto::quota::QuotaSummary;
use kv_report::{
    ClientReport, Durations, ForeignNode, LeaseReport, Limit, LogReport, OperationCounts,
    PeerReport, PortReport, RaftReport, RecentReport, Report, StandbyProgress, StoreReport,
    WatchReport,
};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabelSet, EncodeMetric, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge, Histogram, Unknown};
use prometheus_client::registry::Registry;

use crate::etcd::{CLUSTER_VERSION, CODE_NAMES, Meters, VERSION};
use crate::process::Process;

pub(crate) use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;

pub(crate) fn encode(report: Report, process: Process, meters: Arc<Meters>) -> String {
    let report = with_open_files_of(&process, report);
    text_of(Numbers { report, process, meters })
}

/// Returns the page of a node that has not started.
pub(crate) fn encode_waiting(version: &'static str, process: Process) -> String {
    text_of(WaitingNumbers { version, process })
}

fn text_of(numbers: impl Collector) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(numbers));
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = prometheus_text::encode(&mut text, &registry);
    text
}

/// Adds the open files of this process to a report, as `/metrics` does.
pub fn with_open_files(report: Report) -> Report {
    // The start time does not enter the report.
    with_open_files_of(&Process::now(SystemTime::now()), report)
}

fn with_open_files_of(process: &Process, report: Report) -> Report {
    Report { open_files: process.open_files, max_open_files: process.max_open_files, ..report }
}

#[derive(Debug)]
struct Numbers {
    report: Report,
    process: Process,
    meters: Arc<Meters>,
}

impl Collector for Numbers {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(encoder);
        let Report { version, raft, log, store, commits, clients, .. } = &self.report;

        page.build_info(version)?;
        let cluster_version = CLUSTER_VERSION.trim_end_matches(".0");
        for (name, label) in [
            ("etcd_server_version", ("server_version", VERSION)),
            ("etcd_cluster_version", ("cluster_version", cluster_version)),
        ] {
            page.labelled(Gauge, name, "The version of etcd's API", once(([label], 1)))?;
        }

        page.raft(raft)?;
        page.awaited(&raft.awaited_members)?;
        page.peers(&self.report)?;
        page.foreign_nodes(&self.report.foreign_nodes)?;
        page.peers_without_host(&self.report.peers_without_host)?;
        page.rotation(&self.report)?;
        page.last_rejoin(&self.report)?;
        page.capped_flags(&self.report)?;
        page.safety_options(&self.report)?;
        let help = "Whether the node turns etcd's clients away until it has caught up";
        page.gauge(&["kv_catching_up"], help, self.report.is_catching_up.into())?;

        page.log(log)?;
        page.store(store)?;
        page.operations(&self.report.operations)?;
        let help = "Whether the NOSPACE alarm rejects writes that add data";
        page.gauge(&["kv_alarm_nospace"], help, u64::from(self.report.alarms.has(Alarm::NoSpace)))?;
        let help = "The time to make a batch durable in the state file";
        for name in ["kv_store_commit_seconds", "etcd_disk_backend_commit_duration_seconds"] {
            page.histogram(name, help, once((None, commits)))?;
        }

        page.clients(clients, &self.meters)?;
        page.calls(&self.meters)?;
        page.ports(&self.report.ports)?;
        page.backup(&self.report)?;
        page.standby(self.report.standby)?;
        page.certificates(&self.report)?;
        page.watches(&self.report.watches)?;
        page.leases(&self.report.leases)?;
        page.quotas(&self.report.quotas)?;
        page.limits(&self.report.limits())?;
        page.recent(self.report.recent)?;
        page.process(&self.process)
    }
}

/// Enough for the alert about a node without a leader, and for those about the process.
#[derive(Debug)]
struct WaitingNumbers {
    version: &'static str,
    process: Process,
}

impl Collector for WaitingNumbers {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(encoder);
        page.build_info(self.version)?;
        page.has_leader(false)?;
        page.process(&self.process)
    }
}

/// Writes metrics. Where there are two names, the second one is etcd's.
struct Page<'a>(DescriptorEncoder<'a>);

impl Page<'_> {
    fn build_info(&mut self, version: &str) -> fmt::Result {
        let labels = [("version", version)];
        self.labelled(Gauge, "kv_build_info", "The version of the binary", once((labels, 1)))
    }

    fn has_leader(&mut self, has_leader: bool) -> fmt::Result {
        let help = "Whether the node knows a leader";
        self.gauge(&["kv_raft_has_leader", "etcd_server_has_leader"], help, has_leader.into())
    }

    fn raft(&mut self, raft: &RaftReport) -> fmt::Result {
        self.has_leader(raft.leader.is_some())?;
        self.gauge(
            &["kv_raft_is_leader", "etcd_server_is_leader"],
            "Whether the node is the leader",
            u64::from(raft.is_leader),
        )?;
        self.gauge(
            &["kv_raft_is_learner", "etcd_server_is_learner"],
            "Whether the node is a learner",
            u64::from(raft.is_learner),
        )?;

        self.gauge(&["kv_raft_term"], "The term of the node", raft.term)?;
        self.gauge(&["kv_raft_last_index"], "The last log index", raft.last_index)?;
        self.gauge(&["kv_raft_commit_index"], "The last committed index", raft.commit_index)?;
        self.gauge(&["kv_raft_applied_index"], "The last applied index", raft.applied_index)?;
        let help = "The last committed index";
        self.counter(&["etcd_server_proposals_committed"], help, raft.commit_index)?;
        let help = "The last applied index";
        self.counter(&["etcd_server_proposals_applied"], help, raft.applied_index)?;

        self.gauge(
            &["kv_raft_proposals_pending", "etcd_server_proposals_pending"],
            "Pending writes from this node's clients",
            raft.pending_proposals,
        )?;
        self.counter(
            &["kv_raft_proposals_failed", "etcd_server_proposals_failed"],
            "Client writes on this node that failed or have an unknown outcome",
            raft.failed_proposals,
        )?;

        let help = "Leader changes seen by the node, including changes to no leader";
        self.counter(&["kv_raft_leader_changes"], help, raft.leader_changes)?;
        self.counter(
            &["kv_raft_leaders_seen", "etcd_server_leader_changes_seen"],
            "Elected leaders seen by the node",
            raft.leaders_seen,
        )?;
        self.counter(&["kv_raft_elections"], "Elections that the node started", raft.elections)?;
        let help = "Elections that the node won";
        self.counter(&["kv_raft_elections_won"], help, raft.elections_won)?;
        let help = "Times the node stepped down after losing contact with a quorum";
        self.counter(&["kv_raft_quorums_lost"], help, raft.quorums_lost)?;

        let help = "Invalid messages received from peers";
        self.counter(&["kv_raft_messages_dropped"], help, raft.dropped_messages)
    }

    fn awaited(&mut self, members: &[u64]) -> fmt::Result {
        self.labelled(
            Gauge,
            "kv_peer_awaited",
            "The node has lost acknowledged entries, and needs a response from the peer",
            members.iter().map(|id| ([("peer", id.to_string())], 1_u64)),
        )
    }

    /// Writes the IDs and addresses of nodes that belong to a separately created cluster.
    fn foreign_nodes(&mut self, nodes: &BTreeSet<ForeignNode>) -> fmt::Result {
        let labels =
            nodes.iter().map(|it| [("peer", it.id.to_string()), ("address", it.address.clone())]);

        let values = labels.collect::<BTreeSet<_>>().into_iter().map(|labels| (labels, 1));
        let help = "A node of another cluster or timeline that this node met in the last minute";
        self.labelled(Gauge, "kv_foreign_node", help, values)
    }

    fn peers(&mut self, report: &Report) -> fmt::Result {
        let Report { node_id, timeline, peers, peer_connections_refused, .. } = report;
        let member_ids = MemberIds::of_timeline_id(*timeline);
        // etcd writes the ids of members in hexadecimal.
        let etcd_id = |id: u64| format!("{:x}", member_ids.translate(id));

        let lags = peers.iter().filter_map(|peer| Some((labels("peer", peer), peer.lag_entries?)));
        self.labelled(
            Gauge,
            "kv_peer_lag_entries",
            "Entries that the peer lacks; reported only by the leader",
            lags,
        )?;

        let connected = |peer: &PeerReport| u64::from(peer.is_connected);
        self.labelled(
            Gauge,
            "kv_peer_connected",
            "Whether the node can send to the peer",
            peers.iter().map(|peer| (labels("peer", peer), connected(peer))),
        )?;
        let etcd_labels =
            |peer: &PeerReport| [("Local", etcd_id(*node_id)), ("Remote", etcd_id(peer.id))];
        self.labelled(
            Gauge,
            "etcd_network_active_peers",
            "Whether the node can send to the peer",
            peers.iter().map(|peer| (etcd_labels(peer), connected(peer))),
        )?;

        self.peer_counters(
            ["kv_peer_sent_bytes", "etcd_network_peer_sent_bytes"],
            |id| ("To", etcd_id(id)),
            "Bytes sent to the peer",
            peers.iter().map(|peer| (peer, peer.sent_bytes)),
        )?;
        self.peer_counters(
            ["kv_peer_received_bytes", "etcd_network_peer_received_bytes"],
            |id| ("From", etcd_id(id)),
            "Bytes received from the peer",
            peers.iter().map(|peer| (peer, peer.received_bytes)),
        )?;
        self.peer_counters(
            ["kv_peer_messages_failed", "etcd_network_peer_sent_failures"],
            |id| ("To", etcd_id(id)),
            "Messages dropped because the peer was unreachable or too slow",
            peers.iter().map(|peer| (peer, peer.failed_messages)),
        )?;

        let help = "The round-trip time to the peer";
        let times = peers.iter().map(|it| (Some(("peer", it.id.to_string())), &it.round_trips));
        self.histogram("kv_peer_round_trip_seconds", help, times)?;
        let times = peers.iter().map(|it| (Some(("To", etcd_id(it.id))), &it.round_trips));
        self.histogram("etcd_network_peer_round_trip_time_seconds", help, times)?;

        let help = "Connections to the Raft port that the node refused";
        self.counter(&["kv_peer_connections_refused"], help, *peer_connections_refused)
    }

    fn log(&mut self, log: &LogReport) -> fmt::Result {
        let help = "The time to write and sync a log batch";
        for name in ["kv_log_sync_seconds", "etcd_disk_wal_fsync_duration_seconds"] {
            self.histogram(name, help, once((None, &log.syncs)))?;
        }

        self.counter(
            &["kv_log_written_bytes", "etcd_disk_wal_write_bytes"],
            "Bytes of entries written to the log",
            log.written_bytes,
        )?;
        self.gauge(&["kv_log_size_bytes"], "The size of the log files", log.size_bytes)
    }

    fn store(&mut self, store: &StoreReport) -> fmt::Result {
        let help = "The number of keys";
        self.gauge(&["kv_store_keys", "etcd_debugging_mvcc_keys_total"], help, store.keys)?;
        self.counter(&["etcd_mvcc_put"], "Keys that were put", store.puts)?;
        self.counter(&["etcd_mvcc_delete"], "Keys that were deleted", store.deletes)?;

        self.gauge(&["kv_store_history_bytes"], "The size of old versions", store.history_bytes)?;
        let help = "The memory for the index of old versions, which keep-memory limits";
        self.gauge(&["kv_store_history_memory_bytes"], help, store.history_memory_bytes)?;
        let help = "The memory for keys, leases and history";
        self.gauge(&["kv_store_memory_bytes"], help, store.memory_bytes)?;
        let help = "The same memory above which writes that add data are rejected";
        self.gauge(&["kv_store_memory_limit_bytes"], help, store.memory_limit_bytes)?;
        let help = "The ID of the running voter with the lowest memory limit";
        self.gauge(&["kv_store_memory_limit_node"], help, store.memory_limit_node)?;
        let help = "How far back the history reaches, at most to the start of this node";
        self.gauge(&["kv_store_history_seconds"], help, store.history_seconds)?;
        let help = "Overwritten and deleted versions retained";
        self.gauge(&["kv_store_old_versions"], help, store.old_versions)?;

        self.gauge(
            &["kv_store_revision", "etcd_debugging_mvcc_current_revision"],
            "The current revision",
            store.revision,
        )?;
        self.gauge(
            &["kv_store_compacted_revision", "etcd_debugging_mvcc_compact_revision"],
            "The oldest revision that can be read",
            store.compacted_revision,
        )?;

        self.gauge(
            &["kv_store_size_bytes", "etcd_mvcc_db_total_size_in_bytes"],
            "The size of the state file",
            store.size_bytes,
        )?;
        let help = "The size of the versions that can be read, which the quota limits";
        self.gauge(&["etcd_mvcc_db_total_size_in_use_in_bytes"], help, store.in_use_bytes)?;

        let help = "What the scrub has read from the disk and verified";
        self.counter(&["kv_store_scrubbed_bytes"], help, store.scrubbed_bytes)?;
        self.counter(
            &["kv_store_scrub_passes"],
            "Completed passes of the scrub",
            store.scrub_passes,
        )?;
        let help = "State files that are rewritten because of damage that no client can read";
        self.counter(&["kv_store_flawed_segments"], help, store.flaws)?;

        let help = "Whether the node rejects writes because its disk is full";
        self.gauge(&["kv_disk_full"], help, u64::from(store.is_disk_full))?;
        let help = "Whether the node's state diverges from the majority's";
        self.gauge(&["kv_state_corrupt"], help, u64::from(store.is_corrupt))?;

        let Some(free_bytes) = store.free_bytes else { return Ok(()) };
        self.gauge(&["kv_disk_free_bytes"], "Free space for the data directory", free_bytes)?;
        let reachable = store.size_bytes.saturating_add(free_bytes);
        self.gauge(
            &["etcd_server_quota_backend_bytes"],
            "The quota, or else the size that the state file can reach on this disk",
            store.quota_bytes.unwrap_or(reachable),
        )
    }

    fn operations(&mut self, counts: &OperationCounts) -> fmt::Result {
        self.counter(&["etcd_mvcc_range"], "Reads of a key or a range", counts.ranges)?;
        self.counter(
            &["etcd_mvcc_txn"],
            "Transactions that the node executed",
            counts.transactions,
        )?;
        let help = "Batches of log entries that took more than 100 ms to apply";
        self.counter(&["etcd_server_slow_apply"], help, counts.slow_applies)
    }

    fn clients(&mut self, clients: &ClientReport, meters: &Meters) -> fmt::Result {
        let connections = [("native", clients.connections), ("http", clients.http_connections)];
        self.labelled(
            Gauge,
            "kv_client_connections",
            "Open client connections",
            connections.map(|(protocol, count)| ([("protocol", protocol)], count)).into_iter(),
        )?;
        let help = "The client connection limit";
        self.gauge(&["kv_client_connections_limit"], help, clients.max_connections)?;
        let help = "Connections refused at the connection limit, or closed for lack of memory";
        self.counter(&["kv_client_connections_refused"], help, clients.refused_connections)?;
        let help = "TLS handshakes of clients that failed or timed out";
        self.counter(&["kv_client_handshakes_rejected"], help, clients.rejected_handshakes)?;

        let help = "The memory of requests in flight, without those that lack a required login";
        self.gauge(&["kv_request_memory_bytes"], help, clients.request_memory_bytes)?;
        let help = "The budget for that memory, max-request-memory";
        self.gauge(&["kv_request_memory_limit_bytes"], help, clients.max_request_memory_bytes)?;
        let help = "Requests that wait for that memory";
        self.gauge(&["kv_request_memory_waiting_requests"], help, clients.waiting_requests)?;

        self.counter(
            &["kv_client_received_bytes", "etcd_network_client_grpc_received_bytes"],
            "Bytes received from clients",
            clients.received_bytes + meters.received_bytes.get(),
        )?;
        self.counter(
            &["kv_client_sent_bytes", "etcd_network_client_grpc_sent_bytes"],
            "Bytes sent to clients",
            clients.sent_bytes + meters.sent_bytes.get(),
        )?;

        let requests = clients.requests.iter();
        self.histogram(
            "kv_request_seconds",
            "The latency of successful client requests",
            requests.map(|it| (Some(("operation", it.operation.to_owned())), &it.durations)),
        )?;
        self.labelled(
            Counter,
            "kv_requests_failed",
            "Failed client requests",
            clients.failures.iter().map(|(reason, count)| ([("reason", *reason)], *count)),
        )
    }

    /// Writes the calls of etcd's API under the names that Go's gRPC servers use.
    fn calls(&mut self, meters: &Meters) -> fmt::Result {
        let started = meters.methods.iter().map(|it| (it.labels.clone(), it.started.get()));
        self.labelled(Counter, "grpc_server_started", "Calls of etcd's API that began", started)?;

        let handled = meters.methods.iter().flat_map(|method| {
            // Prometheus' `rate` misses the first errors unless their series already exists. But
            // unused methods would add 900 series that way, so they get only the first code, `OK`.
            let codes = if method.started.get() > 0 { CODE_NAMES.len() } else { 1 };
            CODE_NAMES.iter().zip(&method.handled).take(codes).map(|(code, count)| {
                let code = ("grpc_code", (*code).to_owned());
                (once(code).chain(method.labels.clone()).collect::<Vec<_>>(), count.get())
            })
        });
        self.labelled(Counter, "grpc_server_handled", "Calls of etcd's API that ended", handled)?;

        let received = meters.methods.iter().map(|it| (it.labels.clone(), it.received_messages()));
        self.labelled(
            Counter,
            "grpc_server_msg_received",
            "Request messages of etcd's API",
            received,
        )?;
        let sent = meters.methods.iter().map(|it| (it.labels.clone(), it.sent_messages()));
        self.labelled(Counter, "grpc_server_msg_sent", "Response messages of etcd's API", sent)?;

        let used = meters.methods.iter().filter(|method| method.started.get() > 0);
        let mut timed = used.filter_map(|it| Some((&it.labels, it.seconds.as_ref()?))).peekable();
        if timed.peek().is_none() {
            return Ok(());
        }

        let name = "grpc_server_handling_seconds";
        let help = "The latency of calls of etcd's API";
        let mut encoder = self.0.encode_descriptor(name, help, None, Histogram)?;
        timed.try_for_each(|(labels, seconds)| seconds.encode(encoder.encode_family(labels)?))
    }

    fn ports(&mut self, ports: &[PortReport]) -> fmt::Result {
        let mut gauge = |name, help, value: fn(&PortReport) -> Option<u64>| {
            let values =
                ports.iter().filter_map(|it| Some(([("port", it.kind.name())], value(it)?)));
            self.labelled(Gauge, name, help, values)
        };

        let help = "Whether the port is open beyond loopback: without verified TLS, or to anyone";
        gauge("kv_port_unprotected", help, |it| Some(it.is_unprotected.into()))?;
        let help = "Whether the port rejects other machines until authentication is enabled";
        gauge("kv_port_local_only", help, |it| Some(it.is_local_only.into()))?;
        let help = "Whether a host name that resolves to loopback hides the port from the network";
        gauge("kv_port_loopback_name", help, |it| Some(it.has_loopback_name.into()))?;
        let help = "When the certificate of the port expires, since the Unix epoch";
        gauge("kv_tls_expiry_timestamp_seconds", help, |it| it.expires_at_unix_seconds)?;
        let help = "Whether a changed TLS file is invalid, so that its old contents are in use";
        gauge("kv_tls_files_invalid", help, |it| it.has_invalid_files.map(u64::from))
    }

    fn capped_flags(&mut self, report: &Report) -> fmt::Result {
        let help = "A flag of etcd whose value the node has lowered to the supported maximum";
        let values = report.capped_flags.iter().map(|flag| ([("flag", flag.as_str())], 1));
        self.labelled(Gauge, "kv_flag_capped", help, values)
    }

    fn safety_options(&mut self, report: &Report) -> fmt::Result {
        let help = "Whether the node has an option that is safe only if every member has it";
        let options = report.safety_options.iter();
        let values =
            options.map(|(name, is_set)| ([("option", name.as_str())], u64::from(*is_set)));
        self.labelled(Gauge, "kv_safety_option", help, values)
    }

    fn last_rejoin(&mut self, report: &Report) -> fmt::Result {
        let Some(at) = report.rejoined_at else { return Ok(()) };
        let help = "When the node last rejoined with an empty data directory, since the Unix epoch";
        self.gauge(&["kv_rejoin_timestamp_seconds"], help, at)
    }

    fn peers_without_host(&mut self, peers: &[u64]) -> fmt::Result {
        let help = "The peer's certificate lacks its host, although clients and nodes share a CA";
        let values = peers.iter().map(|id| ([("peer", id.to_string())], 1));
        self.labelled(Gauge, "kv_peer_certificate_lacks_host", help, values)
    }

    fn rotation(&mut self, report: &Report) -> fmt::Result {
        let Some(old) = &report.old_certificates else { return Ok(()) };
        self.gauge(&["kv_ca_rotating"], "The cluster trusts both an old and a new CA", 1)?;

        let connected = old.connected.iter().map(|it| (it, "connected"));
        let unreplaced = old.unreplaced.iter().map(|it| (it, "unreplaced"));
        let values = connected.chain(unreplaced).map(|(serial, state)| {
            ([("serial", format!("{serial:016x}")), ("state", state.to_owned())], 1)
        });
        let help = "A user's certificate from the old CA that is connected, or has no successor";
        self.labelled(Gauge, "kv_old_ca_certificate", help, values)
    }

    fn certificates(&mut self, report: &Report) -> fmt::Result {
        if let Some(at) = report.authority_expires_at {
            let help = "When the cluster's own certificate authority expires, since the Unix epoch";
            self.gauge(&["kv_authority_expiry_timestamp_seconds"], help, at)?;
        }

        let Some(at) = report.user_certificate_expires_at else { return Ok(()) };
        let help = "When the next user certificate without a successor expires, since the epoch";
        self.gauge(&["kv_user_certificate_expiry_timestamp_seconds"], help, at)
    }

    fn backup(&mut self, report: &Report) -> fmt::Result {
        let Some(backup) = report.backup else { return Ok(()) };
        let help = "Whether the continuous backup lags by more than backup-max-age";
        self.gauge(&["kv_backup_stale"], help, backup.is_stale.into())?;

        if let Some(problem) = backup.problem {
            let help = "The failing task that kv-backup has last reported, with the cause";
            let labels = [("task", problem.task.name()), ("cause", problem.cause.name())];
            self.labelled(Gauge, "kv_backup_problem", help, once((labels, 1)))?;
        }

        if let Some(age) = backup.report_age {
            let help = "The time since kv-backup has last reported to this node";
            self.gauge(&["kv_backup_report_age_seconds"], help, age.as_secs())?;
        }

        let Some(age) = backup.age else { return Ok(()) };
        let help = "The age of the newest restorable moment that a healthy kv-backup has reported";
        self.gauge(&["kv_backup_age_seconds"], help, age.as_secs())
    }

    /// No series names a prefix: metrics need no login, and clients choose how many there are.
    fn quotas(&mut self, quotas: &QuotaSummary) -> fmt::Result {
        if quotas.rules == 0 {
            return Ok(());
        }

        self.gauge(&["kv_quota_rules"], "The quotas by prefix that are set", quotas.rules)?;
        let help = "The prefixes that reject writes because they have reached their quota";
        self.gauge(&["kv_quota_full_prefixes"], help, quotas.full_prefixes)?;
        let help = "The sum of the size limits of all limited prefixes";
        self.gauge(&["kv_quota_allotted_bytes"], help, quotas.allotted_bytes)?;
        let help = "The sum of the key limits of all limited prefixes";
        self.gauge(&["kv_quota_allotted_keys"], help, quotas.allotted_keys)
    }

    fn standby(&mut self, standby: Option<StandbyProgress>) -> fmt::Result {
        let Some(standby) = standby else { return Ok(()) };

        let help = "The phase of a standby: mirroring, switching, drained or open";
        let labels = [("phase", standby.phase.name())];
        self.labelled(Gauge, "kv_standby_phase", help, once((labels, 1)))?;
        if !standby.is_closed() {
            return Ok(());
        }

        let help = "Whether the standby's copy of its source is incomplete";
        self.gauge(&["kv_standby_copying"], help, standby.is_copying.into())?;
        let help = "The newest known revision of the standby's source";
        self.gauge(&["kv_standby_source_revision"], help, standby.source_revision)?;
        let help = "The time since a mirror or a switch last wrote to the standby";
        self.gauge(&["kv_standby_silence_seconds"], help, standby.silence_seconds)?;
        let help = "Whether the mirror has found a listener that is more open than the source";
        self.gauge(&["kv_standby_more_open"], help, standby.is_more_open.into())?;

        if let Some(lag) = standby.lag {
            let help = "For how long the source may have had changes that the standby lacks";
            let mut encoder =
                self.0.encode_descriptor("kv_standby_lag_seconds", help, None, Gauge)?;
            encoder.encode_gauge(&lag.as_secs_f64())?;
        }

        let help = "The reason that the mirror has reported for making no progress";
        let problems = standby.problem.iter().map(|problem| ([("cause", problem.name())], 1));
        self.labelled(Gauge, "kv_standby_problem", help, problems)?;

        let Some(comparison) = standby.comparison else { return Ok(()) };
        let help = "The keys that differed in the last comparison of the standby with its source";
        self.gauge(&["kv_standby_comparison_differences"], help, comparison.differences)?;
        let help = "The revision at which the standby was last compared with its source";
        self.gauge(&["kv_standby_comparison_revision"], help, comparison.revision)?;
        let help = "The time since the standby was last compared with its source";
        self.gauge(&["kv_standby_comparison_age_seconds"], help, comparison.age_seconds)
    }

    fn watches(&mut self, watches: &WatchReport) -> fmt::Result {
        let help = "The number of watches";
        self.gauge(&["kv_watches", "etcd_debugging_mvcc_watcher_total"], help, watches.watches)?;
        self.gauge(
            &["kv_watch_streams", "etcd_debugging_mvcc_watch_stream_total"],
            "Connections and streams that carry watches",
            watches.streams,
        )?;
        self.gauge(
            &["kv_watches_stalled", "etcd_debugging_mvcc_slow_watcher_total"],
            "Watches whose clients are lagging",
            watches.stalled,
        )?;

        let help = "Changes that were read for watches";
        self.counter(&["kv_watch_scanned_changes"], help, watches.scanned_changes)?;
        let help = "Previous values that were loaded for watches";
        self.counter(&["kv_watch_previous_values"], help, watches.previous_pairs)?;
        let help = "Encodings of events, each shared by all watches";
        self.counter(&["kv_watch_encodings"], help, watches.encodings)?;
        let help = "Events sent to watches";
        self.counter(&["kv_watch_events", "etcd_debugging_mvcc_events"], help, watches.events)
    }

    fn leases(&mut self, leases: &LeaseReport) -> fmt::Result {
        self.gauge(&["kv_leases"], "The number of leases", leases.live)?;
        let help = "Leases that were granted";
        self.counter(&["kv_leases_granted", "etcd_debugging_lease_granted"], help, leases.granted)?;
        let help = "Lease renewals";
        self.counter(&["kv_leases_renewed", "etcd_debugging_lease_renewed"], help, leases.renewed)?;
        let help = "Leases that were revoked or have expired";
        self.counter(&["kv_leases_ended", "etcd_debugging_lease_revoked"], help, leases.ended)?;
        self.counter(
            &["kv_leases_expired", "etcd_debugging_server_lease_expired"],
            "Leases that were not renewed in time",
            leases.expired,
        )
    }

    fn limits(&mut self, table: &[Limit]) -> fmt::Result {
        let mut gauge = |name, help, value: fn(&Limit) -> Option<u64>| {
            let values = table.iter().filter_map(|it| Some((limit_labels(it), value(it)?)));
            self.labelled(Gauge, name, help, values)
        };

        let help = "The use of a resource that can run out, in bytes or as a count";
        gauge("kv_limit_used", help, |it| it.used_and_max().map(|(used, _)| used))?;
        let help = "The use at which the resource runs out";
        gauge("kv_limit_max", help, |it| it.used_and_max().map(|(_, max)| max))?;
        let help = "When a certificate, CA or revocation list in use expires, since the Unix epoch";
        gauge("kv_limit_expiry_timestamp_seconds", help, Limit::expires_at_unix_seconds)?;

        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let near = table.iter().filter(|it| it.is_near(now)).map(|limit| {
            let mut labels = limit_labels(limit);
            labels.push(("remedy", limit.resource.remedy()));
            (labels, 1)
        });
        let help = "A resource that will soon run out or expire, or already has";
        self.labelled(Gauge, "kv_limit_near", help, near)
    }

    fn recent(&mut self, recent: RecentReport) -> fmt::Result {
        let help = "Times in the last day that a timeout on this node left it without a leader";
        self.gauge(&["kv_recent_leader_losses"], help, recent.leader_losses)?;

        let name = "kv_recent_log_sync_sustained_seconds";
        let help = "A bound for the slowest log syncs that have together taken 10 of the last 30 s";
        let seconds = recent.sustained_sync_seconds;
        self.0.encode_descriptor(name, help, None, Gauge)?.encode_gauge(&seconds)?;

        let name = "kv_recent_log_sync_p99_seconds";
        let help =
            "A bound for the log syncs of the last ten minutes, except the slowest 1% or ten";
        self.0.encode_descriptor(name, help, None, Gauge)?.encode_gauge(&recent.sync_p99_seconds)
    }

    fn process(&mut self, process: &Process) -> fmt::Result {
        let mut encoder = self.0.encode_descriptor(
            "process_cpu_seconds",
            "The CPU time used by the process",
            None,
            Counter,
        )?;
        encoder.encode_counter::<NoLabelSet, f64, f64>(&process.cpu_seconds, None)?;
        let help = "The process start time in Unix seconds";
        self.gauge(&["process_start_time_seconds"], help, process.started_at)?;

        let numbers = [
            (
                "process_resident_memory_bytes",
                "The process's resident memory",
                process.resident_bytes,
            ),
            ("process_virtual_memory_bytes", "The process's virtual memory", process.virtual_bytes),
            ("kv_heap_bytes", "Memory that is allocated and not yet freed", process.heap_bytes),
            ("process_open_fds", "Open files and sockets", process.open_files),
            ("process_max_fds", "The limit on open files and sockets", process.max_open_files),
        ];
        for (name, help, value) in numbers {
            if let Some(value) = value {
                self.gauge(&[name], help, value)?;
            }
        }
        Ok(())
    }
}

fn limit_labels(limit: &Limit) -> Vec<(&'static str, &str)> {
    let labels = [
        ("resource", Some(limit.resource.name())),
        ("port", limit.port.as_deref()),
        ("subject", limit.subject.as_deref()),
    ];
    labels.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The label with the id of another node.
fn labels(name: &'static str, peer: &PeerReport) -> [(&'static str, String); 1] {
    [(name, peer.id.to_string())]
}

/// The forms of metrics. The encoder adds `_total` to the names of counters.
impl Page<'_> {
    fn gauge(&mut self, names: &[&str], help: &str, value: u64) -> fmt::Result {
        for name in names {
            // Some gauges of etcd are named like counters. Prometheus' checks allow that only for
            // metrics without a type.
            let kind = if name.ends_with("_total") { Unknown } else { Gauge };
            let mut encoder = self.0.encode_descriptor(name, help, None, kind)?;
            encoder.encode_gauge(&value)?;
        }
        Ok(())
    }

    fn counter(&mut self, names: &[&str], help: &str, value: u64) -> fmt::Result {
        for name in names {
            let mut encoder = self.0.encode_descriptor(name, help, None, Counter)?;
            encoder.encode_counter::<NoLabelSet, u64, f64>(&value, None)?;
        }
        Ok(())
    }

    /// Writes a counter or a gauge with labels, unless it has no values.
    fn labelled<L: EncodeLabelSet>(
        &mut self,
        kind: MetricType,
        name: &str,
        help: &str,
        values: impl Iterator<Item = (L, u64)>,
    ) -> fmt::Result {
        let mut values = values.peekable();
        if values.peek().is_none() {
            return Ok(());
        }

        let mut encoder = self.0.encode_descriptor(name, help, None, kind)?;
        values.try_for_each(|(labels, value)| match (kind, encoder.encode_family(&labels)?) {
            (Counter, mut it) => it.encode_counter::<NoLabelSet, u64, f64>(&value, None),
            (_, mut it) => it.encode_gauge(&value),
        })
    }

    /// Writes a counter for each peer, under both names. The second one has the label
    /// `etcd_label`.
    fn peer_counters<'p>(
        &mut self,
        [name, etcd_name]: [&str; 2],
        etcd_label: impl Fn(u64) -> (&'static str, String),
        help: &str,
        values: impl Iterator<Item = (&'p PeerReport, u64)> + Clone,
    ) -> fmt::Result {
        let own = values.clone().map(|(peer, value)| (labels("peer", peer), value));
        self.labelled(Counter, name, help, own)?;

        let etcd = values.map(|(peer, value)| ([etcd_label(peer.id)], value));
        self.labelled(Counter, etcd_name, help, etcd)
    }

    fn histogram<'d>(
        &mut self,
        name: &str,
        help: &str,
        values: impl Iterator<Item = (Option<(&'static str, String)>, &'d Durations)>,
    ) -> fmt::Result {
        let mut values = values.peekable();
        if values.peek().is_none() {
            return Ok(());
        }

        let mut encoder = self.0.encode_descriptor(name, help, None, Histogram)?;
        for (label, Durations { counts, total_seconds }) in values {
            let count = counts.iter().map(|(_, count)| count).sum();
            let labels: Vec<_> = label.into_iter().collect();
            encoder.encode_family(&labels)?.encode_histogram::<NoLabelSet>(
                *total_seconds,
                count,
                counts,
                None,
            )?;
        }
        Ok(())
    }
}
