//! A node whose state is [damaged](kv_store::StoreError::is_damage) gets a new one by itself.
//!
//! * If its log has what the state lacks, it [applies that again](leave_to_log).
//! * Otherwise it runs the [`replica`] of this module, which serves no client, until a member has
//!   sent a snapshot. Only then are the damaged files replaced, and the node starts as usual.

use kv_store::damaged::{self, Rebuilt};
use kv_store::{StateDisk, Store, StoreError};
use raft_core::{ClusterConfig, Config, Index, Raft, Time};
use raft_driver::replica::LogRetention;
use raft_storage::Recovered;

use crate::replica::{KvApplication, MemberAddresses, Replica};
use crate::snapshots::boot;

/// Makes the state one that can be opened, if the log has the entries that it then lacks. Otherwise
/// it changes nothing, and returns `None`.
pub fn leave_to_log(disk: impl StateDisk, log: &Recovered) -> Result<Option<Rebuilt>, StoreError> {
    // The log has lost its end, so the state may hold the only copy of those entries.
    if log.hard_state.recovering {
        return Ok(None);
    }
    damaged::leave_to_log(disk, log.start.index.get()..=log.last.index.get())
}

/// Returns the replica for the [remains](kv_store::damaged::remains) of a state.
pub fn replica(
    config: &Config,
    recovered: &Recovered,
    remains: &Store,
    bootstrap_members: &ClusterConfig,
    addresses: MemberAddresses,
    now: Time,
) -> Result<Replica, String> {
    let boot = if Index::new(remains.applied_index()) >= recovered.start.index {
        boot(bootstrap_members, recovered, remains)?
    } else {
        // The members may have changed in the part of the log that is gone. Unless the rest names
        // them, the node votes, but never campaigns.
        raft_driver::lifecycle::boot(recovered, ClusterConfig::default(), recovered.start)
    };
    let raft = Raft::restore(config.clone(), boot, now).map_err(|error| error.to_string())?;

    // Nothing is stored, so nothing is compacted anyway.
    let keep = LogRetention { entries: u64::MAX, bytes: u64::MAX };
    let application = KvApplication::new(config.id, addresses);
    Ok(Replica::new(raft, application, config.election_timeout_max, keep).fetching_state())
}
