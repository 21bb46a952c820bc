//! Snapshots of the store: `offer` makes one for another node, and [`Received`] verifies one that
//! has arrived. `raft-driver` decides when, and carries them.

mod members;

use kv_store::snapshot::{self, Restored};
use kv_store::{Position as StorePosition, Store, StoreError};
use raft_core::{Boot, ClusterConfig, Index, Position, SendSnapshot, Snapshot, Term};
use raft_storage::Recovered;

pub use members::{read_members, write_members};

/// Returns false, and requests a commit, if the durable state is too old for `request`. That
/// happens when a member repairs its state, because its log may start later than this node's.
pub(crate) fn prepare(request: &SendSnapshot, store: &Store) -> bool {
    // On a full disk the commit may never come. A failed offer lets the member ask another node.
    let must_wait = store.durable().index < request.at_least.get() && !store.is_disk_full();
    if must_wait {
        store.commit_soon();
    }
    !must_wait
}

/// Returns a snapshot for another node: where it ends, and its content. If the state has no
/// members, the snapshot has `bootstrap_members`.
pub(crate) fn offer(
    request: &SendSnapshot,
    store: &Store,
    bootstrap_members: &ClusterConfig,
) -> Result<(Snapshot, snapshot::Snapshot), String> {
    let mut content = store.snapshot().ok_or("the state is in memory only")?;
    content.announce_size();

    let at = position(content.position());
    if at.index < request.at_least {
        let needed = request.at_least;
        return Err(format!("the state file ends at {at}, but the log starts after {needed}"));
    }

    let cluster = read_members(content.members(), bootstrap_members)?;
    Ok((Snapshot { at, cluster: cluster.into() }, content))
}

/// A snapshot of another node that can be installed.
#[derive(Debug)]
pub struct Received {
    restored: Restored,
    /// The encoded members that the new state must adopt. The sender knows them from its start, but
    /// a node that joined later does not.
    missing_members: Option<Vec<u8>>,
}

impl Received {
    /// Checks that a snapshot is the one that was announced.
    pub fn verify(
        restored: Restored,
        announced: &Snapshot,
        bootstrap_members: &ClusterConfig,
    ) -> Result<Self, String> {
        let at = position(restored.position());
        if at != announced.at {
            let end = announced.at;
            return Err(format!("the received snapshot ends at {at}, but was announced as {end}"));
        }

        let lacks_members = restored.members().is_empty() && bootstrap_members.voters.is_empty();
        let members = read_members(restored.members(), bootstrap_members)?;
        if !lacks_members && members != *announced.cluster {
            return Err(format!(
                "the received snapshot has the members {members:?}, but was announced with {:?}",
                announced.cluster
            ));
        }

        let missing_members = lacks_members.then(|| write_members(&announced.cluster));
        Ok(Self { restored, missing_members })
    }

    /// Replaces the state. Returns the members that it must [adopt](Store::adopt_members), if any.
    pub fn put_in_place(self) -> Result<Option<Vec<u8>>, StoreError> {
        self.restored.put_in_place().map(|()| self.missing_members)
    }

    pub fn position(&self) -> Position {
        position(self.restored.position())
    }
}

/// Returns the initial state of the core, from a log, a store, and the members with which the
/// cluster has started.
pub fn boot(
    bootstrap_members: &ClusterConfig,
    recovered: &Recovered,
    store: &Store,
) -> Result<Boot, String> {
    let cluster = read_members(store.members(), bootstrap_members)?;
    Ok(raft_driver::lifecycle::boot(recovered, cluster, position(store.position())))
}

/// Converts a position of the store into one of the core.
pub fn position(at: StorePosition) -> Position {
    Position::new(Term::new(at.term), Index::new(at.index))
}

#[cfg(test)]
mod tests {
    use kv_store::Options;
    use raft_core::NodeId;

    use super::*;

    #[test]
    fn a_request_beyond_the_durable_state_waits_for_a_commit() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Store::open(directory.path(), &Options::default()).unwrap();
        // In the term of the empty state, so that the entry itself causes no commit.
        store.skip(StorePosition { term: 0, index: 1 }).unwrap();
        let request = SendSnapshot {
            from: NodeId::new(1),
            to: NodeId::new(2),
            term: Term::ZERO,
            at_least: Index::new(1),
        };

        assert!(!prepare(&request, &store));
        assert!(!store.is_commit_deferred());

        store.flush().unwrap();
        assert!(prepare(&request, &store));
        offer(&request, &store, &ClusterConfig::default()).unwrap();
    }
}
