//! One node: the real state machine, and its disk.

use std::fmt;
use std::time::Duration;

use raft_core::{Config, NodeId, Raft, Status, Time};

use crate::disk::Disk;
use crate::fingerprint::fingerprint;
use crate::scenario::Scenario;

/// A time at which a heartbeat is due, but no election timeout has expired.
pub(crate) const SOON: Time = Time::from_millis(50);

/// A time at which all timeouts have expired.
pub(crate) const LATE: Time = Time::from_millis(10_000);

/// A node in its normal form, with its fingerprint and status cached.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    /// Covers the other fields. It comes first, so that comparisons of different nodes end early.
    pub(crate) fingerprint: u64,
    pub(crate) raft: Raft,
    pub(crate) disk: Disk,
    pub(crate) status: Status,
}

impl Node {
    /// A node of this scenario that starts with what `disk` holds. Nothing has happened to it yet.
    /// None if the core refuses.
    pub(crate) fn start(id: NodeId, disk: Disk, scenario: &Scenario) -> Option<Self> {
        let boot = disk.boot(scenario.founding_of(id).unwrap_or_default());
        let raft = Raft::restore(config(id, scenario), boot, Time::ZERO).ok()?;
        let mut node = Self { fingerprint: 0, status: raft.status(), raft, disk };
        node.settle();
        Some(node)
    }

    /// Normalises the node and refreshes the cached fields. Must be called after every change.
    pub(crate) fn settle(&mut self) {
        self.raft.normalise();
        self.status = self.raft.status();
        self.fingerprint = fingerprint(&(&self.raft, &self.disk));
    }
}

/// Elections come when the model wants them, so the timing means nothing beyond its order.
fn config(id: NodeId, scenario: &Scenario) -> Config {
    let mut config = Config::new(id);
    if scenario.has_small_appends {
        config.limits.max_append_bytes = 1;
    }
    config.election_timeout_max = config.election_timeout_min + Duration::from_nanos(1);
    config
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Status { id, role, term, last, durable, commit, .. } = &self.status;
        write!(f, "{id} {role:?} of {term}, log {last}, durable {durable}, commit {commit}")
    }
}
