//! [`Levels`]: decides whether every member can read a command.
//!
//! A node announces one *feature level* in its handshake: 1000 times the version of its program,
//! plus the level of this crate. A command names the level that it needs, and applying it raises
//! the cluster's level to that. From then on, the network rejects nodes with a lower one. So a
//! program can be rolled back until it has first used something new.
//!
//! A program and this crate are upgraded independently, so the two parts of a level are compared
//! separately: a node of level 1002 cannot read a command of level 3.
//!
//! Every member has at least [`WRITERS`], whatever level its cluster has recorded.

use std::collections::BTreeMap;

use raft_core::{Index, NodeId, Status};
use raft_driver::replica::is_running;

/// The level that a submitted command needs.
pub(crate) const SUBMISSIONS: u32 = 1;

/// The level that a command in an envelope needs.
pub(crate) const ENVELOPES: u32 = 2;

/// The level that a typed command with its writer needs, and the level of this crate.
pub(crate) const WRITERS: u32 = 3;

const PER_VERSION: u32 = 1000;

/// Returns the level of a node that runs this version of its program.
pub(crate) fn level_of(version: u16) -> u32 {
    PER_VERSION * u32::from(version) + WRITERS
}

/// Returns the level of an untyped command that needs this version of its program.
pub(super) fn level_of_untyped(version: u16) -> u32 {
    PER_VERSION * u32::from(version) + ENVELOPES
}

/// Returns the lowest level that covers both levels.
pub(super) fn raised(level: u32, other: u32) -> u32 {
    let of_program = version_of(level).max(version_of(other));
    let of_crate = (level % PER_VERSION).max(other % PER_VERSION);
    PER_VERSION * of_program + of_crate
}

/// Returns true if a node that has one level reads a command that needs the other.
pub(super) fn covers(has: u32, needs: u32) -> bool {
    raised(has, needs) == has
}

/// Returns the version of the program in a level.
pub(crate) fn version_of(level: u32) -> u32 {
    level / PER_VERSION
}

/// What a node knows about the levels of its cluster.
#[derive(Debug)]
pub(super) struct Levels {
    /// Every member has at least this level.
    cluster: u32,
    peers: BTreeMap<NodeId, u32>,
}

/// A member that keeps a command out of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The member has announced this level, which is too low.
    Outdated(NodeId, u32),
    /// The member is down, and may return with any level.
    Silent(NodeId),
}

impl Levels {
    pub(super) fn new(cluster: u32) -> Self {
        Self { cluster, peers: BTreeMap::new() }
    }

    pub(super) fn on_introduced(&mut self, peer: NodeId, level: u32) {
        self.peers.insert(peer, level);
    }

    pub(super) fn on_raised(&mut self, level: u32) {
        self.cluster = raised(self.cluster, level);
    }

    /// Returns true if every member is known to have this level.
    pub(super) fn has_reached(&self, level: u32) -> bool {
        covers(self.cluster, level)
    }

    fn of_peer(&self, peer: NodeId) -> Option<u32> {
        self.peers.get(&peer).copied()
    }

    /// Returns the level with which a new cluster begins. It does not wait for unmet founders.
    pub(super) fn of_founders(&self, own: u32) -> u32 {
        let lowest = self.peers.values().copied().fold(own, u32::min);
        PER_VERSION * version_of(lowest) + WRITERS
    }

    /// Returns why the leader with this status must not propose a command of this level.
    pub(super) fn obstacle(&self, level: u32, raft: &Status) -> Option<Obstacle> {
        let others = || raft.cluster.members().filter(|id| *id != raft.id);
        for id in others() {
            if let Some(announced) = self.of_peer(id)
                && !covers(announced, level)
            {
                return Some(Obstacle::Outdated(id, announced));
            }
        }

        others().find(|id| !self.is_responding(*id, raft)).map(Obstacle::Silent)
    }

    /// Returns true if the peer has announced its level, and follows this leader now.
    fn is_responding(&self, peer: NodeId, raft: &Status) -> bool {
        self.peers.contains_key(&peer)
            && raft.peers.iter().any(|it| it.id == peer && it.matched > Index::ZERO)
            && is_running(peer, raft)
    }
}
