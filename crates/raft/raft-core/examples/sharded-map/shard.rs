//! The state machine: the part of the map that one Raft group replicates.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::{ClusterConfig, Command, ConfigChange, Entry, Payload, Position, Snapshot};
use serde::{Deserialize, Serialize};

pub(crate) const GROUPS: usize = 4;

/// The number of a group, below [`GROUPS`]. The core knows nothing of groups.
pub(crate) type GroupId = usize;

#[derive(Clone)]
pub(crate) enum Request {
    /// Returns the key's value.
    Get { key: usize },
    /// Returns the key's previous value.
    Put(Put),
    /// Changes the members of a group. Returns no value.
    Change { group: GroupId, change: ConfigChange },
}

impl Request {
    pub(crate) fn group(&self) -> GroupId {
        match self {
            Self::Get { key } | Self::Put(Put { key, .. }) => key % GROUPS,
            Self::Change { group, .. } => *group,
        }
    }
}

/// The only command in the log.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Put {
    pub(crate) key: usize,
    pub(crate) value: String,
}

impl Put {
    pub(crate) fn encode(&self) -> Command {
        serde_json::to_vec(self).expect("JSON can hold a number and a string").into()
    }
}

/// The state of a group. A clone of it is a snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// The last applied entry, and the members there. A restart and a snapshot need both.
    pub(crate) applied: Snapshot,
    pairs: BTreeMap<usize, String>,
}

impl Shard {
    pub(crate) fn new(members: ClusterConfig) -> Self {
        let applied = Snapshot { at: Position::ORIGIN, cluster: Arc::new(members) };
        Self { applied, pairs: BTreeMap::new() }
    }

    pub(crate) fn get(&self, key: usize) -> Option<String> {
        self.pairs.get(&key).cloned()
    }

    /// Applies a committed entry, and returns the result for its client.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Option<String> {
        self.applied.at = entry.at;
        match &entry.payload {
            Payload::Command(command) => {
                // A replica that skipped a command would differ from the others.
                let put: Put = serde_json::from_slice(command).expect("every command is a `Put`");
                self.pairs.insert(put.key, put.value)
            }
            Payload::Config(members) => {
                self.applied.cluster = Arc::clone(members);
                None
            }
            Payload::Noop => None,
        }
    }
}
