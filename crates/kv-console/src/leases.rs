//! Leases, and the locks and elections that are built on them.

use std::collections::BTreeMap;

use kv_proto::{LeaseCommand, LeaseId, RpcError, Write};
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

/// The holders and waiters whose values are read, and the length of a value that names one.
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

/// Returns the queues of keys `NAME/LEASE`, which both protocols use. The oldest key is the holder.
pub(crate) fn locks(node: &impl Node) -> Result {
    let (queues, is_partial) = node.browse(|browser| {
        let (mut leases, mut queues) = (browser.leases(None)?, BTreeMap::<_, Vec<_>>::new());
        let (mut budget, mut is_partial) = (MAX_KEYS, false);
        for lease in leases.by_ref().take(MAX_LEASES) {
            let (suffix, mut keys) = (format!("/{}", lease.id), browser.keys_of(lease.id));
            for it in keys.by_ref().take(MAX_KEYS_PER_LEASE.min(budget)) {
                budget -= 1;
                if let Some(name) = it.key.strip_suffix(suffix.as_bytes()) {
                    let place = (it.created, lease.id, it.key.to_vec(), it.value_bytes);
                    queues.entry(name.to_vec()).or_default().push(place);
                }
            }
            is_partial |= keys.next().is_some();
        }
        Ok((queues, is_partial || leases.next().is_some()))
    })?;
    let (mut locks, mut reads) = (Vec::new(), 0..MAX_VALUES);
    for (name, mut queue) in queues {
        queue.sort_unstable();
        let mut places = Vec::new();
        for (created, lease, key, value_bytes) in queue {
            let is_read = (1..=MAX_VALUE_BYTES).contains(&value_bytes) && reads.next().is_some();
            let pair = if is_read { read(node, &key, None, false)? } else { None };
            places.push(json!({
                "key": base64(&key),
                "lease": lease.to_string(),
                "token": created.to_string(),
                "value": pair.map(|pair| base64(&pair.value)),
            }));
        }
        locks.push(json!({ "name": base64(&name), "queue": places }));
    }
    Ok(json!({ "locks": locks, "isPartial": is_partial }))
}
