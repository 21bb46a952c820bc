//! [`Completeness`]: whether the state of a node may be shown to clients.
//!
//! A stale read may miss the latest writes, but "no keys" from a node that is still being filled
//! makes clients delete their copies. So a node serves stale reads and watches only from a complete
//! state:
//!
//! 1. A node that starts without any state is incomplete until it has caught up with a leader. So
//!    is one with a damaged state, whose replacement may be older and lack the revocation of a
//!    right. Its host remembers the incomplete state across restarts.
//! 2. Any other node is complete once it has replayed what its own log knows to be committed. That
//!    needs no quorum.

use kv_store::Store;
use raft_core::Index;

use crate::replica::{Query, Replica, RequestId};

/// What the state of a node lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Completeness {
    #[default]
    Complete,
    /// The entries of its own log up to this index.
    Replaying(Index),
    /// What the other nodes have. The host must record this durably before the node runs.
    CatchingUp,
}

impl Completeness {
    /// Examines a node. The replica will send [`Query::CaughtUp`].
    pub fn at_start(was_catching_up: bool, store: &Store, replica: &mut Replica) -> Self {
        // Even a complete state may be far behind, and etcd's clients wait until it is not.
        replica.query_when_caught_up(RequestId::default(), Query::CaughtUp);

        let raft = replica.raft().status();
        let applied = Index::new(store.applied_index());

        // A damaged log may have lost any part, so replaying it does not complete the state.
        let has_no_state = applied == Index::ZERO && (raft.commit == applied || raft.recovering);
        if has_no_state || was_catching_up {
            Self::CatchingUp
        } else if applied < raft.commit {
            Self::Replaying(raft.commit)
        } else {
            Self::Complete
        }
    }

    pub fn is_complete(self) -> bool {
        matches!(self, Self::Complete)
    }

    /// Returns true if a state that ends at `applied` is all that was missing.
    pub(crate) fn is_replayed(self, applied: Index) -> bool {
        matches!(self, Self::Replaying(end) if end <= applied)
    }
}
