//! The parameters of a run: its flags, resolved against the status of the cluster.

use std::time::Duration;

use kv_client::{ClusterStatus, Config};

use crate::args::bench::{BenchArgs, DEFAULT_TOTAL, Distribution, Workload};
use crate::bench::keys::Keys;
use crate::bench::nodes::{self, Targets};
use crate::bench::schedule::RunLength;
use crate::failure::Failure;

/// The concurrency with which the keys are written before a read workload.
const PREFILL_CONNECTIONS: u32 = 4;
const PREFILL_IN_FLIGHT: usize = 64;

/// What a run sends, and to which nodes. [`BenchArgs`] describes the fields that are flags.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) workload: Workload,
    pub(crate) reads_percent: u32,
    pub(crate) connections: u32,
    pub(crate) in_flight: usize,
    pub(crate) has_write_ids: bool,
    pub(crate) idle: u32,
    pub(crate) threads: u32,
    pub(crate) length: RunLength,
    pub(crate) warm_up: Duration,
    pub(crate) rate: Option<u32>,
    pub(crate) keys: Keys,
    pub(crate) distribution: Distribution,

    pub(crate) timeout: Duration,
    pub(crate) config: Config,
    pub(crate) targets: Targets,
    pub(crate) cluster_id: u64,
    /// The client addresses of all nodes.
    pub(crate) endpoints: Vec<String>,
    /// The nodes that get the initial connections, in turn.
    pub(crate) initial_addresses: Vec<String>,
    pub(crate) reachable_addresses: Vec<String>,
    /// The initial addresses of the prefill: only the leader's.
    prefill_addresses: Vec<String>,
}

impl Plan {
    /// Combines the flags with the status of the cluster.
    pub(crate) fn new(
        args: &BenchArgs,
        keys: Keys,
        cluster: &ClusterStatus,
        config: Config,
    ) -> Result<Self, Failure> {
        let length = match (args.duration, args.total) {
            (Some(duration), _) => RunLength::For(duration),
            (None, total) => RunLength::Total(total.unwrap_or(DEFAULT_TOTAL)),
        };
        let targets = Targets::new(args);

        Ok(Self {
            workload: args.workload,
            reads_percent: args.reads,
            connections: args.connections,
            in_flight: args.in_flight as usize,
            has_write_ids: args.identities,
            idle: args.idle,
            threads: args.threads.min(args.connections),
            length,
            warm_up: args.warm_up.unwrap_or_default(),
            rate: args.rate,
            keys,
            distribution: args.distribution,
            timeout: config.timeout,
            config,
            targets,
            cluster_id: cluster.cluster_id,
            endpoints: nodes::known(cluster),
            initial_addresses: targets.addresses(cluster)?,
            reachable_addresses: nodes::reachable(cluster),
            prefill_addresses: Targets::Leader.addresses(cluster)?,
        })
    }

    /// Returns whether the workload contains reads, so that the keys must exist first.
    pub(crate) fn has_reads(&self) -> bool {
        self.workload != Workload::Put
    }

    /// Returns the number of keys that the run writes.
    pub(crate) fn keys_written(&self) -> u64 {
        match self.workload {
            Workload::Put | Workload::Mixed => self.keys.count(),
            Workload::Get | Workload::GetStale => 0,
        }
    }

    /// Returns the run that writes every key once before a read workload.
    pub(crate) fn prefill(&self) -> Self {
        Self {
            workload: Workload::Put,
            connections: PREFILL_CONNECTIONS,
            in_flight: PREFILL_IN_FLIGHT,
            threads: 1,
            length: RunLength::Total(self.keys.count()),
            warm_up: Duration::ZERO,
            rate: None,
            distribution: Distribution::Sequential,
            targets: Targets::Leader,
            initial_addresses: self.prefill_addresses.clone(),
            ..self.clone()
        }
    }
}
