//! [`Status`] and [`Metrics`]: what a node reports about itself.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::sync::Arc;

use raft_core::{Index, NodeId, RoleKind};
use raft_driver::Histogram;
use raft_driver::replica::{DiskState, NodeStatus};
use raft_net_tcp::NetStats;

use super::member::Member;

/// The status of a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The state of the consensus core and the disk. `node.raft.cluster` lists the voters.
    pub node: NodeStatus,
    /// The members with their addresses and contexts, as of the last applied index.
    pub members: BTreeMap<NodeId, Member>,
    /// The last applied index.
    pub applied: Index,
    /// The last index in the saved state.
    pub saved: Index,
    /// Whether a snapshot is being written.
    pub is_saving: bool,
    /// How often the state was saved or synced since the node started.
    pub saves: u64,
}

/// The apply thread's part of the [`Status`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    pub(super) applied: Index,
    pub(super) saved: Index,
    pub(super) is_saving: bool,
    pub(super) saves: u64,
    /// Whether a save was read back since the start, and since the last unreadable backup.
    pub(super) has_readable_save: bool,
}

/// The metrics of a node. They display in the Prometheus text format, so `to_string` returns the
/// body for a `/metrics` route.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Metrics {
    /// The status, with the counters of the consensus core.
    pub status: Status,
    /// The counters of the connections to the other nodes.
    pub network: NetStats,
    /// How long it takes to write and sync a batch of the log.
    pub log_syncs: Arc<Histogram>,
}

impl Display for Metrics {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.write_node(f)?;
        self.write_peers(f)?;
        self.write_log_syncs(f)
    }
}

impl Metrics {
    fn write_node(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Status { node, applied, saved, is_saving, saves, .. } = &self.status;
        let NodeStatus { raft, counters, .. } = node;
        let leads = raft.role == RoleKind::Leader;

        for (name, help, value) in [
            ("is_leader", "Whether this node leads", leads.into()),
            ("has_leader", "Whether this node knows a leader", raft.leader.is_some().into()),
            ("term", "The current term", raft.term.get()),
            ("last_index", "The last index in the log", raft.last.index.get()),
            ("commit_index", "The last index known to be committed", raft.commit.get()),
            ("applied_index", "The last applied index", applied.get()),
            ("saved_index", "The last index in the saved state", saved.get()),
            ("compacted_index", "The last index removed from the log", raft.start.index.get()),
            ("is_saving", "Whether a snapshot is being written", u64::from(*is_saving)),
            ("disk_is_full", "Whether the disk is full", (node.disk == DiskState::Full).into()),
            ("voters", "The number of voters", raft.cluster.voters.len() as u64),
            ("saves_total", "Saves of the state", *saves),
            ("leader_changes_total", "Leader changes", counters.leader_changes),
            ("committed_total", "Committed proposals of this node", counters.committed),
            ("rejected_total", "Attempts that the core rejected", counters.rejected),
            ("reads_total", "Linearizable reads", counters.reads),
            ("snapshots_installed_total", "Installed snapshots", counters.snapshots_installed),
        ] {
            describe(f, name, help)?;
            writeln!(f, "raft_{name} {value}")?;
        }
        Ok(())
    }

    fn write_peers(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let raft = &self.status.node.raft;
        let lag = |matched: Index| raft.last.index.get().saturating_sub(matched.get());
        let lags = raft.peers.iter().map(|peer| (peer.id, lag(peer.matched)));
        per_peer(f, "peer_lag_entries", "Entries that a follower lacks", lags)?;

        let peers = || self.network.peers.iter();
        let connected = peers().map(|(id, it)| (*id, it.connected.into()));
        per_peer(f, "peer_connected", "Whether a peer is connected", connected)?;
        let sent = peers().map(|(id, it)| (*id, it.sent_bytes));
        per_peer(f, "peer_sent_bytes_total", "Bytes sent to a peer", sent)
    }

    fn write_log_syncs(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let name = "raft_log_sync_seconds";
        writeln!(f, "# HELP {name} The time to write and sync a batch of the log.")?;
        writeln!(f, "# TYPE {name} histogram")?;

        let mut count = 0;
        for (bound, in_bucket) in self.log_syncs.counts() {
            count += in_bucket;
            if bound < f64::MAX {
                writeln!(f, "{name}_bucket{{le=\"{bound}\"}} {count}")?;
            }
        }
        writeln!(f, "{name}_bucket{{le=\"+Inf\"}} {count}")?;
        writeln!(f, "{name}_sum {}\n{name}_count {count}", self.log_syncs.total().as_secs_f64())
    }
}

fn describe(f: &mut Formatter<'_>, name: &str, help: &str) -> fmt::Result {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    writeln!(f, "# HELP raft_{name} {help}.\n# TYPE raft_{name} {kind}")
}

fn per_peer(
    f: &mut Formatter<'_>,
    name: &str,
    help: &str,
    mut values: impl Iterator<Item = (NodeId, u64)>,
) -> fmt::Result {
    describe(f, name, help)?;
    values.try_for_each(|(id, value)| writeln!(f, "raft_{name}{{peer=\"{}\"}} {value}", id.get()))
}
