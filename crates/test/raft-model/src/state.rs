//! The state of a whole cluster.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use raft_core::NodeId;

use crate::history::History;
use crate::network::Network;
use crate::node::Node;
use crate::rules::Rule;
use crate::scenario::Budget;

#[derive(Clone, Debug, PartialEq)]
pub struct State {
    /// `n1` first. A node is shared by all states in which it is the same.
    pub(crate) nodes: Vec<Arc<Node>>,
    pub(crate) network: Network,
    /// What has happened and must not be contradicted.
    pub(crate) history: History,
    /// The remaining budget of external events.
    pub(crate) left: Budget,
    /// The number of membership changes that leaders have accepted.
    pub(crate) changes_begun: usize,
    pub(crate) broken: Option<Rule>,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for node in &self.nodes {
            state.write_u64(node.fingerprint);
        }
        let Self { network, history, left, changes_begun, broken, .. } = self;
        (network, history, left, changes_begun, broken).hash(state);
    }
}

impl State {
    /// The node of this name, which must be one of the scenario's.
    pub(crate) fn node(&self, id: NodeId) -> &Arc<Node> {
        &self.nodes[offset(id)]
    }

    pub(crate) fn put(&mut self, id: NodeId, node: Node) {
        self.nodes[offset(id)] = Arc::new(node);
    }

    /// The rule that was broken on the way here.
    pub fn broken(&self) -> Option<Rule> {
        self.broken
    }
}

/// The nodes, and how many messages are in flight.
impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            write!(f, "{node}; ")?;
        }
        write!(f, "{} under way", self.network.iter().count())
    }
}

/// Returns the offset of a node in `nodes`.
fn offset(id: NodeId) -> usize {
    usize::try_from(id.get()).unwrap_or(usize::MAX) - 1
}
