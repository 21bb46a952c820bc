//! [`Strangers`]: the nodes of other clusters that this one has met recently.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::NodeId;

/// Callers choose the addresses that they announce, so their number needs a limit.
pub(crate) const MAX_STRANGERS: usize = 16;

/// How long a stranger is reported after its last connection.
const RETENTION: Duration = Duration::from_mins(1);

/// The id and the time of the last connection, for each address.
#[derive(Debug, Default)]
pub(crate) struct Strangers(BTreeMap<String, (NodeId, Instant)>);

impl Strangers {
    /// Records a connection with a node of another cluster, and forgets the expired ones.
    pub(crate) fn note_foreign(&mut self, id: NodeId, address: &str) {
        self.0.retain(|known, (_, at)| known != address && at.elapsed() < RETENTION);
        if !address.is_empty() && self.0.len() < MAX_STRANGERS {
            self.0.insert(address.to_owned(), (id, Instant::now()));
        }
    }

    /// Forgets a stranger, because a peer has taken its address.
    pub(crate) fn forget(&mut self, address: &str) {
        self.0.remove(address);
    }

    pub(crate) fn recent(&self) -> Vec<(NodeId, String)> {
        let recent = self.0.iter().filter(|(_, (_, at))| at.elapsed() < RETENTION);
        recent.map(|(address, (id, _))| (*id, address.clone())).collect()
    }
}
