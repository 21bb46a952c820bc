//! Leases, and the locks and elections that are built on them.

use std::collections::BTreeMap;

use kv_proto::{LeaseCommand, LeaseId, Revision, RpcError, Write};
use kv_store::Browser;
use serde::Deserialize;
use serde_json::json;

use crate::failure::{Failure, Result};
use crate::json::base64;
use crate::key::read;
use crate::node::{Node, Requests};

const PAGE_LEASES: usize = 100;

/// The keys that are shown of one lease.
const SHOWN_KEYS: usize = 5;

/// The limits of a search for locks: leases, keys of each, and keys in all.
const MAX_LEASES: usize = 4096;
const MAX_KEYS_PER_LEASE: usize = 64;
const MAX_KEYS: usize = 4096;

/// The number of holders and waiters whose values are shown, and the maximum size of such a value.
const MAX_VALUES: usize = 50;
const MAX_VALUE_BYTES: u32 = 256;

#[derive(Deserialize)]
pub(crate) struct Lease {
    /// In hexadecimal. For a page, the last lease of the previous one.
    id: Option<String>,
}

impl Lease {
    fn id(&self) -> Result<Option<LeaseId>> {
        let id = self.id.as_ref().map(|hex| u64::from_str_radix(hex, 16).map(LeaseId::new));
        id.transpose().map_err(|why| Failure::Invalid(format!("invalid lease: {why}")))
    }
}

pub(crate) fn page(node: &impl Node, after: &Lease) -> Result {
    let after = after.id()?;
    node.browse(move |browser| {
        let mut leases = browser.leases(after)?;
        let rows = leases.by_ref().take(PAGE_LEASES).map(|lease| {
            let mut keys = browser.keys_of(lease.id).map(|it| base64(it.key));
            json!({
                "id": lease.id.to_string(),
                "owner": browser.owner_of(lease.id),
                "ttlMillis": lease.ttl_millis,
                "remainingMillis": lease.remaining_millis,
                "keys": keys.by_ref().take(SHOWN_KEYS).collect::<Vec<_>>(),
                "hasMore": keys.next().is_some(),
            })
        });
        Ok(json!({ "leases": rows.collect::<Vec<_>>(), "hasMore": leases.next().is_some() }))
    })
}

pub(crate) fn revoke(node: &impl Node, lease: &Lease) -> Result {
    let id = lease.id()?.ok_or(RpcError::ZeroLeaseId)?;
    node.write(&Write::Lease(LeaseCommand::Revoke { id }))?;
    Ok(json!({}))
}

/// The holder of a lock, or a waiter. The order is that of the queue.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Contender {
    created: Revision,
    lease: LeaseId,
    key: Vec<u8>,
    value_bytes: u32,
}

/// The result of a search for locks.
struct Locks {
    /// The contenders by the name of their lock.
    queues: BTreeMap<Vec<u8>, Vec<Contender>>,
    /// Whether a limit has cut the search short.
    is_partial: bool,
}

/// Returns the queues of keys `NAME/LEASE`, which both protocols use. The oldest key is the holder.
pub(crate) fn locks(node: &impl Node) -> Result {
    let Locks { queues, is_partial } = node.browse(find_locks)?;

    let mut locks = Vec::new();
    let mut reads = 0;
    for (name, mut queue) in queues {
        queue.sort_unstable();

        let mut rows = Vec::new();
        for Contender { created, lease, key, value_bytes } in queue {
            let pair = if (1..=MAX_VALUE_BYTES).contains(&value_bytes) && reads < MAX_VALUES {
                reads += 1;
                read(node, &key, None)?
            } else {
                None
            };

            rows.push(json!({
                "key": base64(&key),
                "lease": lease.to_string(),
                "token": created.to_string(),
                "value": pair.map(|pair| base64(&pair.value)),
            }));
        }
        locks.push(json!({ "name": base64(&name), "queue": rows }));
    }

    Ok(json!({ "locks": locks, "isPartial": is_partial }))
}

/// Searches the keys of the leases. The search runs on the apply thread, hence its limits.
fn find_locks(browser: Browser<'_>) -> Result<Locks> {
    let mut queues = BTreeMap::<_, Vec<_>>::new();
    let mut is_partial = false;
    let mut budget = MAX_KEYS;

    let mut leases = browser.leases(None)?;
    for lease in leases.by_ref().take(MAX_LEASES) {
        let suffix = format!("/{}", lease.id);
        let mut keys = browser.keys_of(lease.id);

        for summary in keys.by_ref().take(MAX_KEYS_PER_LEASE.min(budget)) {
            budget -= 1;
            if let Some(name) = summary.key.strip_suffix(suffix.as_bytes()) {
                queues.entry(name.to_vec()).or_default().push(Contender {
                    created: summary.created,
                    lease: lease.id,
                    key: summary.key.to_vec(),
                    value_bytes: summary.value_bytes,
                });
            }
        }
        is_partial |= keys.next().is_some();
    }

    Ok(Locks { queues, is_partial: is_partial || leases.next().is_some() })
}
