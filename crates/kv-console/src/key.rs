//! Reads one key, and changes it unless somebody else has.

use kv_proto::{
    Compare, Consistency, Delete, KeyValue, LeaseChange, Put, Range, Revision, Rpc, RpcError,
    RpcReply, Transaction, Write,
};
use serde::Deserialize;
use serde_json::json;

use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number, base64};
use crate::node::{Node, Requests};

#[derive(Deserialize)]
pub(crate) struct Get {
    key: Bytes,
    /// The revision that the page has. Its value is not sent again.
    known: Option<Number>,
}

#[derive(Deserialize)]
pub(crate) struct Save {
    key: Bytes,
    /// `None` deletes the key.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<Bytes>,
    /// The revision of the key that is replaced; 0 if there is none.
    expected: Number,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Restore {
    key: Bytes,
    /// The key becomes what it was at this revision.
    revision: Number,
    expected: Number,
    /// The last change that the page shows. A key that is absent may have come and gone since.
    latest: Option<Number>,
    /// The user agrees that the key returns without its lease, which has ended.
    #[serde(default)]
    may_lose_lease: bool,
}

pub(crate) fn get(node: &impl Node, Get { key: Bytes(key), known }: &Get) -> Result {
    if let Some(known) = known {
        let latest = read(node, key, None, true)?.map(|pair| pair.mod_revision);
        if latest.unwrap_or_default() == known.revision() {
            return Ok(json!({ "isUnchanged": true }));
        }
    }
    let pair = read(node, key, None, false)?.map(|pair| {
        json!({
            "value": base64(&pair.value),
            "created": pair.create_revision.to_string(),
            "revision": pair.mod_revision.to_string(),
            "version": pair.version,
            "lease": pair.lease.map(|id| id.to_string()),
        })
    });
    Ok(json!({ "pair": pair }))
}

/// Reads a key from the state of this node.
pub(crate) fn read(
    node: &impl Node,
    key: &[u8],
    revision: Option<Revision>,
    keys_only: bool,
) -> Result<Option<KeyValue>> {
    let mut range = Range::key(key);
    (range.options.revision, range.options.keys_only) = (revision, keys_only);
    range.options.consistency = Consistency::Stale;
    match node.retry(&Rpc::Range(range))? {
        (_, RpcReply::Range(reply)) => Ok(reply.kvs.into_iter().next()),
        _ => Err(Failure::unexpected()),
    }
}

pub(crate) fn save(node: &impl Node, Save { key, value, expected }: &Save) -> Result {
    // An edit must not make a key outlive its lease.
    let lease = if expected.0 == 0 { LeaseChange::Detach } else { LeaseChange::Keep };
    let guard = Compare::unchanged_since(&key.0, expected.revision());
    replace(node, &key.0, value.as_ref().map(|value| (&*value.0, lease)), guard)?;
    Ok(json!({}))
}

pub(crate) fn restore(node: &impl Node, restore: &Restore) -> Result {
    let Restore { key: Bytes(key), revision, expected, latest, may_lose_lease } = restore;
    let old = read(node, key, Some(revision.revision()), false)?;
    let guard = match latest.filter(|_| expected.0 == 0) {
        Some(latest) => Compare::untouched_since(key, latest.revision()),
        None => Compare::unchanged_since(key, expected.revision()),
    };
    let lease = match old.as_ref().and_then(|pair| pair.lease) {
        // As for an edit: the current lease belongs to the current holder of the key.
        _ if expected.0 != 0 => LeaseChange::Keep,
        Some(lease) if !may_lose_lease => LeaseChange::Attach(lease),
        _ => LeaseChange::Detach,
    };
    match replace(node, key, old.as_ref().map(|pair| (&*pair.value, lease)), guard) {
        Err(Failure::Write(RpcError::LeaseNotFound { .. })) => Ok(json!({ "hasLeaseEnded": true })),
        result => result.map(|()| json!({})),
    }
}

/// Puts or deletes a key, if the guard holds.
fn replace(
    node: &impl Node,
    key: &[u8],
    value: Option<(&[u8], LeaseChange)>,
    guard: Compare<'_>,
) -> Result<()> {
    let operation = match value {
        Some((value, lease)) => Put { lease, ..Put::new(key, value) }.into(),
        None => Delete::key(key).into(),
    };
    match node.write(&Write::Transaction(Transaction::new([guard], [operation])))? {
        (_, RpcReply::Transaction(reply)) if reply.succeeded => Ok(()),
        (_, RpcReply::Transaction(_)) => Err(Failure::Conflict),
        _ => Err(Failure::unexpected()),
    }
}
