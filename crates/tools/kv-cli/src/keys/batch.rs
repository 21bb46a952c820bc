//! The size of the transactions of commands that change many keys.

use kv_client::Client;
use kv_client::kv_proto::{KeyValue, LeaseChange, Put, Setting};
pub(crate) use kv_undo::parts::{MAX_IMPORT_BYTES, MAX_IMPORT_KEYS, may_be_full};

use crate::failure::Failure;

/// The maximum size of the keys and values in a transaction of `undo`, `cp` or `mv`, unless a
/// single value is larger. The rest of a request is left for their metadata.
pub(super) const MAX_BYTES: usize = 1 << 20;

/// Returns the cluster's `max-txn-ops`.
pub(crate) fn max_operations(client: &mut Client) -> Result<usize, Failure> {
    let [_, settings] = client.settings()?.reply;
    Ok(usize::try_from(settings.limit(Setting::MaxTxnOps)).unwrap_or(usize::MAX))
}

/// Returns the put that gives `key` the value and the lease of `pair`.
pub(super) fn put_as<'a>(key: &'a [u8], pair: &'a KeyValue) -> Put<'a> {
    let lease = pair.lease.map_or(LeaseChange::Detach, LeaseChange::Attach);
    Put { lease, ..Put::new(key, &pair.value) }
}
