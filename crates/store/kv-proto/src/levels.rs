//! The feature levels, and what each one enables.
//!
//! The level of a cluster determines what its log, snapshots and state files may contain, and how
//! commands are applied. Level 0 has puts, deletes and compactions. A released level never changes.
//! The levels below [`MIN_FEATURE_LEVEL`] remain in envelopes, and in stored logs.

/// The newest feature level that this release supports.
///
/// `docs/internals/formats/commands.md` lists what each level introduces.
pub const FEATURE_LEVEL: u32 = 10;

/// The floor of a running cluster. A node refuses peers that lack this level, so a leader can raise
/// its cluster to it without asking them. An upgrade alone never goes beyond it.
pub const MIN_FEATURE_LEVEL: u32 = 9;

// Level 1

/// Envelopes, tables other than the members, timelines of restored clusters, membership changes.
pub const ENVELOPE_LEVEL: u32 = 1;

// Level 2

/// Transactions.
pub const TRANSACTION_LEVEL: u32 = 2;

// Level 3

/// The feature level from which a cluster supports write IDs.
pub const WRITE_ID_LEVEL: u32 = 3;
/// Leases, and ticks of the store's clock.
pub const LEASE_LEVEL: u32 = 3;
/// Imports.
pub const IMPORT_LEVEL: u32 = 3;
/// Cluster settings.
pub const SETTINGS_LEVEL: u32 = 3;
/// Only log commands compact history. All replicas can therefore read the same revisions, and
/// commands may depend on them.
pub const HISTORY_LEVEL: u32 = 3;

// Level 4

/// The feature level from which every cluster has a timeline.
pub const TIMELINE_LEVEL: u32 = 4;

// Level 5

/// The feature level from which a cluster has users. Alarms and member profiles need it too.
pub const AUTH_LEVEL: u32 = 5;
/// The feature level from which the outcome of a rejected write holds a code, not a sentence.
pub const TYPED_OUTCOMES_LEVEL: u32 = 5;
/// Transactions that are nested more than 8 deep.
pub const DEEP_LEVEL: u32 = 5;
/// Every expired lease gets a revision of its own, and a tick expires fewer leases.
pub const OWN_REVISION_LEVEL: u32 = 5;
/// Deletions beyond the first 1000 changes of a revision enter the digest only by their number.
pub const COUNTED_DELETIONS_LEVEL: u32 = 5;
/// A compaction also removes the versions that the compacted revision has superseded. Earlier
/// releases reject a snapshot with a deletion whose key it does not have.
pub const RELEASE_LEVEL: u32 = 5;

// Level 6

/// Leases are frozen while disks are full.
pub const FREEZE_LEVEL: u32 = 6;
/// Members announce their memory limits.
pub const MEMORY_LEVEL: u32 = 6;
/// Entries name the proof of their user, issued certificates are recorded, a password cannot be set
/// without effect, and root stays protected in a secure cluster without authentication.
pub const PROOF_LEVEL: u32 = 6;

// Level 7

/// Replicas apply commands up to the [highest limits](crate::Limits::highest), not the defaults.
pub const LARGE_REQUESTS_LEVEL: u32 = 7;

// Level 8

/// A cluster can be a [standby](crate::standby).
pub const STANDBY_LEVEL: u32 = 8;

// Level 9

/// [Quotas by prefix](crate::quota).
pub const QUOTA_LEVEL: u32 = 9;

// Level 10

/// Roles have [privileges](crate::auth::Privilege). Users can change their own password, and renew
/// their certificates.
pub const PRIVILEGE_LEVEL: u32 = 10;
