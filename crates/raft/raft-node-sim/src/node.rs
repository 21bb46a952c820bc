//! [`Node`]: a simulated disk, the saved state, and the process on it while there is one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use raft_core::{ClusterConfig, Config, Index, Limits, NodeId, Position, Raft, Snapshot, Time};
use raft_node::low_level::Application;
use raft_node::replica::{ApplyWork, LogRetention, Replica};
use raft_node::simulation::Records;
use raft_node::{Member, RequestError};
use raft_storage::{Log, LogQueue, LogWork, Options};

use crate::connections::Link;
use crate::parts::disk::SimDisk;
use crate::parts::rng::Rng;
use crate::parts::silence::SilentPeers;
use crate::parts::violation::Violation;
use crate::program::{DynState, Program};
use crate::snapshots::Transfer;

/// The application's hooks in the event loop, which reject nothing. Waiters are request numbers.
#[derive(Debug, Default)]
pub(crate) struct SimApplication {
    needs_snapshots: bool,
}

/// The cluster has a new member, which lacks the state with which the initial members began.
#[derive(Debug)]
pub(crate) struct NeedsSnapshots;

impl Application for SimApplication {
    type Waiter = usize;
    type Query = ();
    type Error = RequestError;
    type Notice = NeedsSnapshots;

    fn explain(&self, why: RequestError) -> RequestError {
        why
    }

    fn notice(&mut self, NeedsSnapshots: NeedsSnapshots) {
        self.needs_snapshots = true;
    }

    fn needs_snapshots(&self) -> bool {
        self.needs_snapshots
    }
}

/// How the process of a node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    /// What was not synced may be lost.
    PowerLoss,
    /// What was written stays.
    Kill,
}

/// A saved state. Saving is atomic, and bypasses the simulated disk.
#[derive(Clone, Debug)]
pub(crate) struct SavedState {
    pub(crate) snapshot: Snapshot,
    pub(crate) records: Records,
    pub(crate) bytes: Arc<[u8]>,
}

/// Whether the operator wants a node to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    Runs,
    /// The node stays down while the members change.
    Stopped,
    Removed,
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// The members with which the node was bootstrapped. Empty if the node joined later.
    pub(crate) initial_members: ClusterConfig,
    pub(crate) address: String,
    pub(crate) former_addresses: Vec<String>,
    /// The members in the node's settings, which may be outdated.
    pub(crate) started_with: BTreeMap<NodeId, Member>,
    pub(crate) duty: Duty,
    /// The index of the node's version among the cluster's programs.
    pub(crate) program: usize,
    pub(crate) disk: SimDisk,
    pub(crate) saved: Option<SavedState>,
    pub(crate) process: Option<Process>,
    /// The number of starts so far, which is the incarnation of the latest process.
    pub(crate) starts: u64,
    pub(crate) is_slow: bool,
}

/// The volatile state of a node, which a crash loses.
pub(crate) struct Process {
    /// Tells the processes of a node apart.
    pub(crate) incarnation: u64,
    pub(crate) replica: Replica<SimApplication>,
    pub(crate) wakes_at: Option<Time>,
    pub(crate) silent_peers: SilentPeers,

    pub(crate) log: LogWork<Log<SimDisk>>,
    pub(crate) log_queue: LogQueue,
    /// Whether a step of the log thread is scheduled.
    pub(crate) is_logging: bool,

    pub(crate) state: Box<dyn DynState>,
    /// The last applied position, and the members there.
    pub(crate) applied: Snapshot,
    pub(crate) records: Records,
    pub(crate) links: BTreeMap<NodeId, Link>,
    pub(crate) apply_queue: VecDeque<ApplyWork<SimApplication>>,
    /// Whether a step of the apply thread is scheduled.
    pub(crate) is_applying: bool,
    pub(crate) applied_bytes: u64,
    /// A snapshot that waits to be installed.
    pub(crate) arrived: Option<Transfer>,
    pub(crate) leads: bool,
}

impl Node {
    pub(crate) fn new(
        seed: u64,
        id: NodeId,
        initial_members: ClusterConfig,
        program: usize,
    ) -> Self {
        Self {
            id,
            initial_members,
            address: format!("{id}-0"),
            former_addresses: Vec::new(),
            started_with: BTreeMap::new(),
            duty: Duty::Runs,
            program,
            disk: SimDisk::new(seed ^ (id.get() << 32)),
            saved: None,
            process: None,
            starts: 0,
            is_slow: false,
        }
    }

    /// Gives the node an address that no node has had.
    pub(crate) fn relocate(&mut self) {
        let next = format!("{}-{}", self.id, self.former_addresses.len() + 1);
        self.former_addresses.push(std::mem::replace(&mut self.address, next));
    }

    /// Starts a process with what the disk holds.
    pub(crate) fn start(
        &mut self,
        seed: u64,
        now: Time,
        program: &Program<'_>,
        initial_commands: &[Vec<u8>],
    ) -> Result<(), Violation> {
        let broken =
            |detail: String| Violation { rule: "a node restarts from its stored state", detail };

        self.disk.restart();
        let options = Options {
            segment_bytes: 16 << 10,
            reserve_bytes: 0,
            background: false,
            ..Options::new(self.id, seed, "simulated")
        };
        let opened = Log::open(self.disk.clone(), &options);
        let (log, recovered) = opened.map_err(|error| broken(error.to_string()))?;

        let (state, applied, records) = if let Some(saved) = &self.saved {
            (program.restore(&saved.bytes)?, saved.snapshot.clone(), saved.records.clone())
        } else {
            let cluster = Arc::new(self.initial_members.clone());
            (
                program.after(initial_commands),
                Snapshot { at: Position::ORIGIN, cluster },
                Records::default(),
            )
        };
        let boot = raft_node::low_level::boot(&recovered, (*applied.cluster).clone(), applied.at);

        // All nodes of a cluster have the same limits, small enough that each one is reached.
        let mut sizes = Rng::new(seed, "sizes");
        let mut config = Config::new(self.id);
        config.seed = Rng::new(seed, &format!("timeouts {} {}", self.id, self.starts)).next();
        config.limits = Limits {
            max_append_bytes: sizes.pick(&[200, 16 << 10]),
            max_cached_bytes: sizes.pick(&[0, 4 << 10]),
            ..Limits::default()
        };
        // With the longest retention, a new member could get the log from its beginning.
        let entries = sizes.pick(&[0, 10, 100, 10_000]);
        let keep = LogRetention { entries, bytes: sizes.pick(&[0, 4000]) };

        let heartbeat = config.heartbeat_interval;
        let election_timeout = config.election_timeout_max;
        let raft = Raft::restore(config, boot, now).map_err(|error| broken(error.to_string()))?;
        let mut replica = Replica::new(raft, SimApplication::default(), election_timeout, keep)
            .electing_at_start(heartbeat);
        // With the lower limit, entries often wait in the log for the state machine.
        replica.apply_limits_mut().max_queued_bytes = sizes.pick(&[0, 1 << 20]);
        if self.id.get() == 3 && sizes.coin() {
            replica = replica.never_leading();
        }

        self.starts += 1;
        self.process = Some(Process {
            incarnation: self.starts,
            replica,
            applied_bytes: 0,
            wakes_at: None,
            silent_peers: SilentPeers::default(),
            log: LogWork::new(log),
            log_queue: LogQueue::default(),
            is_logging: false,
            state,
            applied,
            records,
            links: BTreeMap::new(),
            apply_queue: VecDeque::new(),
            is_applying: false,
            arrived: None,
            leads: false,
        });
        Ok(())
    }

    /// Ends the process. Some of what was being written still reaches the disk.
    pub(crate) fn end(&mut self, crash: Crash, rng: &mut Rng) {
        let Some(mut process) = self.process.take() else { return };

        self.disk.stop_after(rng.pick(&[0, 0, 1, 2, 3, 4, 6]));
        if let Some(first) = process.log_queue.pop() {
            // The write fails if the disk stops in the middle of it, which is intended.
            let _ = process.log.serve(first, || process.log_queue.pop(), &mut |_| {});
        }

        self.disk.stop_after(0);
        drop(process);
        if crash == Crash::PowerLoss {
            self.disk.lose_power(rng);
        }
    }

    /// Returns true if this incarnation of the node is running.
    pub(crate) fn runs(&self, incarnation: u64) -> bool {
        self.process.as_ref().is_some_and(|process| process.incarnation == incarnation)
    }

    /// Returns the last applied index, if a process runs.
    pub(crate) fn applied(&self) -> Option<Index> {
        self.process.as_ref().map(|process| process.applied.at.index)
    }

    /// Returns how long the next sync takes.
    pub(crate) fn sync_time(&self, rng: &mut Rng) -> Duration {
        rng.around(Duration::from_millis(if self.is_slow { 1500 } else { 1 }))
    }
}
