//! The size of the transactions of commands that change many keys.

use kv_client::Client;
use kv_client::kv_proto::{KeyValue, LeaseChange, Put, Setting};

use crate::failure::Failure;

/// The maximum size of the keys and values in a transaction of `undo`, `cp` or `mv`, unless a
/// single value is larger. The rest of a request is left for their metadata.
pub(super) const MAX_BYTES: usize = 1 << 20;

/// The maximum number of puts in a transaction of `import`.
pub(crate) const MAX_IMPORT_KEYS: usize = 100;

/// The maximum size of the keys and values in a transaction of `import`, unless a single pair is
/// larger.
pub(crate) const MAX_IMPORT_BYTES: usize = 256 << 10;

/// Returns the cluster's `max-txn-ops`.
pub(crate) fn max_operations(client: &mut Client) -> Result<usize, Failure> {
    let [_, settings] = client.settings()?.reply;
    Ok(usize::try_from(settings.limit(Setting::MaxTxnOps)).unwrap_or(usize::MAX))
}

/// Returns whether `import`, `undo`, `cp` or `mv` may have closed a transaction because it was
/// full. `keys` counts the keys of that transaction, and `bytes` also covers the next one.
pub(super) fn may_be_full(keys: usize, bytes: usize, max_operations: usize) -> bool {
    // An import halves its transactions until the cluster accepts them.
    keys >= MAX_IMPORT_KEYS.min(max_operations / 2) || bytes > MAX_IMPORT_BYTES
}

/// Returns the put that gives `key` the value and the lease of `pair`.
pub(super) fn put_as<'a>(key: &'a [u8], pair: &'a KeyValue) -> Put<'a> {
    let lease = pair.lease.map_or(LeaseChange::Detach, LeaseChange::Attach);
    Put { lease, ..Put::new(key, &pair.value) }
}
