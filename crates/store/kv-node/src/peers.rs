//! [`Peers`]: tells the event loop to which nodes it must connect.
//!
//! A node learns of new members from its log, and its network finds those that have joined or moved
//! while it was down.
//!
//! This only decides about connections. Votes and majorities follow the log alone.

use std::collections::BTreeMap;

use handoff::Sender;
use kv_proto::admin::Membership;
use raft_core::{ClusterConfig, NodeId};

use crate::members::Members;
use crate::replica::{self, Event};

/// The peers of a node.
#[derive(Debug)]
pub struct Peers {
    own: u64,
    started_with: Members,
    /// The index of the latest membership that the loop follows.
    index: u64,
    events: Sender<Event>,
}

impl Peers {
    pub fn new(own: u64, started_with: Members, events: Sender<Event>) -> Self {
        Self { own, started_with, index: 0, events }
    }

    /// Connects to these members, unless later ones are known.
    pub fn follow(&mut self, membership: &Membership) {
        // A cluster whose members never changed connects as its nodes were started.
        if membership.index <= self.index || membership.records.0.is_empty() {
            return;
        }

        self.index = membership.index;
        let peers = addresses(self.own, &self.started_with, membership);
        // An error means that the loop has stopped; then the event is not needed.
        let _ = self.events.send(Event::PeersChanged(peers));
    }
}

/// Returns the Raft addresses of all members but node `own`.
pub fn addresses(
    own: u64,
    started_with: &Members,
    membership: &Membership,
) -> BTreeMap<NodeId, String> {
    let Membership { voters, learners, records, .. } = membership;
    let mut members = ClusterConfig::of_voters(voters.iter().copied().map(NodeId::new));
    members.learners.extend(learners.iter().copied().map(NodeId::new));
    replica::peers(own, started_with, records, &members)
}
