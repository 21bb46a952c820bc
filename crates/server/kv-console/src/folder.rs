//! Reads all keys of a folder at one revision, and deletes them unless any has changed since.
//!
//! The browser assembles an export or a preview from pages, so a folder of any size costs the node
//! only the memory of one page.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::{
    Compare, Consistency, Delete, KeyValue, Range, Revision, Rpc, RpcReply, Transaction, Write,
};
use kv_store::Need;
use kv_undo::kubernetes;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::content::{Content, Secrets};
use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number, base64};
use crate::node::{Node, Requests};
use crate::quotas;
use crate::{key, local_history};

const PAGE_KEYS: u32 = 2000;
const PAGE_BYTES: u32 = 1 << 20;

#[derive(Deserialize)]
pub(crate) struct Folder {
    prefix: Bytes,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Page {
    prefix: Bytes,
    /// The first key of the page, unless that is the first page.
    from: Option<Bytes>,
    /// The revision that the first page has returned.
    seen: Option<Number>,
    #[serde(default)]
    with_values: bool,
    #[serde(default, rename = "reveal")]
    secrets: Secrets,
}

#[derive(Deserialize)]
pub(crate) struct Deletion {
    prefix: Bytes,
    /// The revision whose keys the preview has shown.
    seen: Number,
}

/// Returns what the caller may do with the whole folder, and the quota that its keys count for.
pub(crate) fn describe(node: &impl Node, Folder { prefix: Bytes(prefix) }: &Folder) -> Result {
    let principal = node.principal();
    let keys = Range::prefix(prefix);
    let folder = prefix.clone();
    let found = node.inspect(move |store| {
        let may_read = store.authorize(principal, Need::Read(&keys.key, &keys.range_end)).is_ok();
        let write = guarded_deletion(&keys, store.revision());
        let may_delete = store.authorize(principal, Need::Write(&write)).is_ok();
        let quota = store.quota_of(principal, &folder);
        store.authorize(principal, Need::AnyUser).map(|()| (may_read, may_delete, quota))
    });
    let (may_read, may_delete, quota) = found??;

    Ok(json!({
        "mayRead": may_read,
        "mayDelete": may_delete,
        "isKubernetes": kubernetes::is_object(prefix, &[]),
        "maxUndoKeys": local_history::MAX_KEYS,
        "quota": quota.as_ref().map(quotas::describe),
    }))
}

/// Returns a page of the keys at any depth, with the TTLs of their leases.
pub(crate) fn pairs(node: &impl Node, page: &Page) -> Result {
    let mut range = Range::prefix(&page.prefix.0);
    range.key = range.key.max(page.from.clone().unwrap_or_default().0);
    range.options.limit = Some(PAGE_KEYS);
    range.options.max_bytes = Some(PAGE_BYTES);

    // An export must not silently lack recent writes, as the state of a lagging node would.
    let seen = page.seen.map(Number::revision);
    range.options.revision = seen;
    range.options.consistency = Consistency::Linearizable;
    let (header, RpcReply::Range(reply)) = node.retry(&Rpc::Range(range))? else {
        return Err(Failure::unexpected());
    };

    let leases: BTreeSet<_> = reply.kvs.iter().filter_map(|pair| pair.lease).collect();
    let ttls = node.inspect(move |store| {
        leases.iter().map(|id| (id.to_string(), key::ttl(store, *id))).collect::<BTreeMap<_, _>>()
    })?;

    let pairs: Vec<_> = reply.kvs.iter().map(|pair| describe_pair(pair, page)).collect();
    Ok(json!({
        "pairs": pairs,
        "ttls": ttls,
        "next": reply.next_key.as_deref().map(base64),
        "seen": seen.unwrap_or(header.revision).to_string(),
    }))
}

fn describe_pair(pair: &KeyValue, page: &Page) -> Value {
    let has_value =
        page.with_values && !Content::of(&pair.key, Some(&pair.value)).is_hidden(page.secrets);
    json!({
        "key": base64(&pair.key),
        "value": has_value.then(|| base64(&pair.value)),
        "lease": pair.lease.map(|id| id.to_string()),
        "isKubernetes": kubernetes::is_object(&pair.key, &pair.value),
    })
}

/// Deletes a folder in one revision, which it returns for an undo.
pub(crate) fn delete(node: &impl Node, Deletion { prefix, seen }: &Deletion) -> Result {
    if !prefix.0.ends_with(b"/") {
        return Err(Failure::Invalid("the name of a folder must end with a slash".into()));
    }

    let keys = Range::prefix(&prefix.0);
    let write = guarded_deletion(&keys, seen.revision());
    let (header, RpcReply::Transaction(reply)) = node.write(&write)? else {
        return Err(Failure::unexpected());
    };
    if !reply.succeeded {
        return Err(Failure::Conflict);
    }
    Ok(json!({ "revision": header.revision.to_string() }))
}

fn guarded_deletion(keys: &Range, seen: Revision) -> Write<'_> {
    let guard = Compare::untouched_since(&keys.key, seen).up_to(&keys.range_end);
    let delete = Delete { range_end: &keys.range_end, ..Delete::key(&keys.key) };
    Write::Transaction(Transaction::new([guard], [delete.into()]))
}
