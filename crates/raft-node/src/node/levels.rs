//! [`Levels`]: decides whether every member can read a command.
//!
//! A node announces one *feature level* in its handshake: 1000 times the version of its program,
//! plus the level of this crate. A command names the level that it needs, and applying it raises
//! the cluster's level to that. From then on, the network rejects nodes with a lower one. So a
//! program can be rolled back until it has first used something new.

use std::collections::BTreeMap;

use raft_core::{Index, NodeId, PeerStatus, Status};

use crate::replica::is_running;

/// The level of version 0.1.2, which reads submitted commands.
pub(crate) const SUBMISSIONS: u32 = 1;

/// The level of this release, which reads envelopes.
pub(crate) const ENVELOPES: u32 = 2;

const PER_VERSION: u32 = 1000;

/// Returns the level of a node that runs this version of its program.
pub(crate) fn level_of(version: u16) -> u32 {
    PER_VERSION * u32::from(version) + ENVELOPES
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
    /// It has announced this level, which is too low.
    Outdated(NodeId, u32),
    /// It is down, and may return with any level.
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
        self.cluster = self.cluster.max(level);
    }

    /// Returns true if every member is known to have this level.
    pub(super) fn has_reached(&self, level: u32) -> bool {
        level <= self.cluster
    }

    pub(super) fn of_peer(&self, peer: NodeId) -> Option<u32> {
        self.peers.get(&peer).copied()
    }

    /// Returns the level with which a new cluster begins. It does not wait for unmet founders.
    pub(super) fn of_founders(&self, own: u32) -> u32 {
        self.peers.values().copied().fold(own, u32::min)
    }

    /// Returns why the leader with this status must not propose a command of this level.
    pub(super) fn obstacle(&self, level: u32, raft: &Status) -> Option<Obstacle> {
        let others = || raft.cluster.members().filter(|id| *id != raft.id);
        let outdated = others().find_map(|id| {
            self.of_peer(id).filter(|it| *it < level).map(|it| Obstacle::Outdated(id, it))
        });
        let responds = |id: NodeId| {
            let has_matched = |it: &PeerStatus| it.id == id && it.matched > Index::ZERO;
            self.peers.contains_key(&id)
                && raft.peers.iter().any(has_matched)
                && is_running(id, raft)
        };
        outdated.or_else(|| others().find(|id| !responds(*id)).map(Obstacle::Silent))
    }
}
