//! [`Sampler`]: shows the node to the console's [`Trends`], and to [`Recent`], once a second.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use handoff::Sender;
use kv_console::{Moment, Replicated, Situation, Totals, Trends};
use kv_node::admission::inspect;
use kv_node::replica::{Event, Inspection};
use kv_node::shared::SharedState;
use kv_port::ClientCounters;
use kv_proto::{Caller, Consistency};
use raft_core::{NodeId, PeerStatus};
use raft_driver::replica::DiskState;

use super::recent::Recent;
use super::reporter::Reporter;
use crate::config::Timing;
use crate::system::unix_millis;

/// Long enough for the apply thread to become idle, which is when it reports what is stored.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Sampler {
    pub(super) trends: Trends,
    recent: Arc<Recent>,
    clients: Arc<ClientCounters>,
    shared: SharedState,
    /// A member that has not responded for this long counts as silent.
    silence: Duration,
    started_at: Instant,
}

impl Sampler {
    pub(crate) fn new(reporter: &Reporter, shared: &SharedState, timing: &Timing) -> Self {
        Self {
            trends: Trends::default(),
            recent: Arc::clone(&reporter.recent),
            clients: Arc::clone(&reporter.clients),
            shared: shared.clone(),
            silence: timing.election_timeout_max + SAMPLE_INTERVAL,
            started_at: Instant::now(),
        }
    }

    /// Has the apply thread take a sample. It does not wait: a node that stalls leaves a gap.
    pub(super) fn sample(self: &Arc<Self>, events: &Sender<Event>) {
        // A pending sample holds a second reference.
        if Arc::strong_count(self) > 1 {
            return;
        }

        let this = Arc::clone(self);
        inspect(Caller::Local, events, Consistency::Stale, SAMPLE_INTERVAL, move |node| {
            let now = Moment { unix_millis: unix_millis(), uptime: this.started_at.elapsed() };
            let status = &node.replica.status;
            this.recent.record(now.uptime, &status.counters, status.raft.leader.is_some());
            this.trends.record(now, this.situation(&node), || this.totals(&node));
        });
    }

    fn situation(&self, node: &Inspection<'_>) -> Situation {
        let raft = &node.replica.status.raft;
        let store = node.store;
        let now = self.shared.clock.now();
        let is_silent = |peer: &&PeerStatus| now > peer.heard_at + self.silence;
        let member = |id: NodeId| (id.get(), !raft.cluster.learners.contains(&id));

        Situation {
            id: raft.id.get(),
            term: raft.term.get(),
            leader: raft.leader.map(NodeId::get),
            applied_index: store.applied_index(),
            last_index: raft.last.index.get(),
            silent: raft.peers.iter().filter(is_silent).map(|peer| peer.id.get()).collect(),
            is_disk_full: node.replica.status.disk == DiskState::Full,
            is_corrupt: node.replica.is_corrupt,
            alarm_rejections: self.clients.alarm_rejections.load(Ordering::Relaxed),
            replicated: node.is_complete.then(|| Replicated {
                members: raft.cluster.members().map(member).collect(),
                alarms: store.alarms().iter().map(|(kind, _)| kind).collect(),
                is_importing: store.cluster().is_importing,
                standby: store.standby().map(|standby| standby.phase),
            }),
        }
    }

    fn totals(&self, node: &Inspection<'_>) -> Totals {
        // Adds up the latency histograms of these operations, bucket by bucket.
        let buckets = |operations: &[&str]| {
            let wanted = self.clients.requests().filter(|(name, _)| operations.contains(name));
            let sum = wanted.map(|(_, histogram)| histogram.counts()).reduce(|sum, more| {
                sum.iter().zip(more).map(|(sum, more)| (sum.0, sum.1 + more.1)).collect()
            });
            sum.unwrap_or_default()
        };

        // A redirect to the leader is no failure for the client.
        let failures = self.clients.failures().filter(|(reason, _)| *reason != "not_leader");
        Totals {
            writes: buckets(&["put", "delete", "transaction"]),
            reads: buckets(&["range"]),
            failures: failures.map(|(_, count)| count).sum(),
            size_bytes: node.is_complete.then(|| node.store.size_in_use()),
        }
    }
}
