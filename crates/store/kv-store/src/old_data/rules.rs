//! [`Rules`]: how the store applies an entry at each feature level.
//!
//! A running cluster has at least [`MIN_FEATURE_LEVEL`](kv_proto::levels::MIN_FEATURE_LEVEL). But
//! an entry is applied under the level in force at its index, or its result and the digest would
//! change. Entries from below that level remain in old logs and archives, and no migration can
//! remove them: at open, nobody knows which entries of the log's tail will commit.
//!
//! Which commands a level has is not here. Their envelopes say that, and `kv-proto` decodes them.

use kv_proto::Limits;
use kv_proto::levels::{
    COUNTED_DELETIONS_LEVEL, HISTORY_LEVEL, LARGE_REQUESTS_LEVEL, OWN_REVISION_LEVEL, PROOF_LEVEL,
    RELEASE_LEVEL, TYPED_OUTCOMES_LEVEL,
};

/// The rules of one feature level. All of them hold in a running cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    level: u32,
}

impl Rules {
    pub(crate) const fn at(level: u32) -> Self {
        Self { level }
    }

    /// Only commands of the log compact history. Before, each replica compacted by itself.
    pub(crate) const fn compacts_by_log(self) -> bool {
        self.level >= HISTORY_LEVEL
    }

    /// The outcome of a rejected write holds a code. Before, it held a sentence.
    pub(crate) const fn has_typed_outcomes(self) -> bool {
        self.level >= TYPED_OUTCOMES_LEVEL
    }

    /// Each expired lease gets a revision. Before, a tick ended more leases, in one revision.
    pub(crate) const fn expires_leases_separately(self) -> bool {
        self.level >= OWN_REVISION_LEVEL
    }

    /// A large deletion enters the digest by the number of its keys. Before, every key was hashed,
    /// which stalls all requests if there are a million.
    pub(crate) const fn counts_deletions(self) -> bool {
        self.level >= COUNTED_DELETIONS_LEVEL
    }

    /// A compaction also removes the versions that the compacted revision has superseded.
    pub(crate) const fn releases_versions(self) -> bool {
        self.level >= RELEASE_LEVEL
    }

    /// Cluster commands are authorized even while authentication is disabled, which protects root
    /// in a secure cluster.
    pub(crate) const fn always_authorizes_cluster_commands(self) -> bool {
        self.level >= PROOF_LEVEL
    }

    /// A change of the users that would have no effect is rejected.
    pub(crate) const fn rejects_ineffective_auth_changes(self) -> bool {
        self.level >= PROOF_LEVEL
    }

    /// Returns the limits of a command in a store with these `defaults`. `max-request-bytes` plays
    /// no part, so lowering that setting affects neither an admitted write nor a stored value.
    #[inline]
    pub(crate) fn command_limits(self, defaults: Limits) -> Limits {
        if self.level < LARGE_REQUESTS_LEVEL {
            return defaults;
        }

        let Limits { max_value_bytes, max_request_bytes, .. } = Limits::highest();
        Limits { max_value_bytes, max_request_bytes, ..defaults }
    }
}
