//! Reads one key, and changes it unless somebody else has.

use kv_proto::{
    Compare, Consistency, Delete, KeyValue, LeaseChange, LeaseId, Principal, Put, Range, Revision,
    Rpc, RpcError, RpcReply, Transaction, Write,
};
use kv_store::{Need, Store};
use kv_undo::{Difference, kubernetes};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::content::{Content, Secrets};
use crate::diff::compare;
use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number, base64};
use crate::node::{Node, Requests};
use crate::undo;

#[derive(Deserialize)]
pub(crate) struct Get {
    key: Bytes,
    /// The revision that the page has. Its value is not sent again.
    known: Option<Number>,
    #[serde(default, rename = "reveal")]
    secrets: Secrets,
}

/// A change that the user is about to make: to a `value`, to the state at a `revision`, or with
/// neither, a deletion.
#[derive(Deserialize)]
pub(crate) struct Preview {
    key: Bytes,
    value: Option<Bytes>,
    revision: Option<Number>,
    #[serde(default, rename = "reveal")]
    secrets: Secrets,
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
    /// The store's revision at the preview. A key that is absent may have come and gone since.
    seen: Option<Number>,
    /// The user agrees that the key returns without its lease, which has ended.
    #[serde(default)]
    may_lose_lease: bool,
}

/// Returns a key, and what may change without a new revision: its TTL, the user's right to write
/// it, and how far its history reaches.
pub(crate) fn get(node: &impl Node, Get { key: Bytes(key), known, secrets }: &Get) -> Result {
    // The page polls, so the value is read only if the page does not have it.
    let mut pair = if known.is_some() { read_metadata(node, key)? } else { read(node, key, None)? };
    let revision = pair.as_ref().map_or_default(|pair| pair.mod_revision);
    let is_unchanged = known.is_some_and(|known| known.revision() == revision);
    if known.is_some() && !is_unchanged {
        pair = read(node, key, None)?;
    }

    let principal = node.principal();
    let wanted = key.clone();
    let lease = pair.as_ref().and_then(|pair| pair.lease);
    let (ttl, may_write, compacted) = node.inspect(move |store| {
        let write = Write::Transaction(Transaction::new([], [Delete::key(&wanted).into()]));
        let may_write = store.authorize(principal, Need::Write(&write)).is_ok();
        (lease.and_then(|id| ttl(store, id)), may_write, store.compacted_revision())
    })?;

    Ok(json!({
        "isUnchanged": is_unchanged,
        "pair": pair.filter(|_| !is_unchanged).map(|pair| describe(key, &pair, *secrets)),
        "ttl": ttl,
        "isKubernetes": kubernetes::is_object(key, &[]),
        "mayWrite": may_write,
        "compacted": compacted.to_string(),
    }))
}

fn describe(key: &[u8], pair: &KeyValue, secrets: Secrets) -> Value {
    let content = Content::of(key, Some(&pair.value));
    json!({
        "value": (!content.is_hidden(secrets)).then(|| base64(&pair.value)),
        "bytes": pair.value.len(),
        "isKubernetes": kubernetes::is_object(key, &pair.value),
        "isSecret": content.is_secret,
        "object": content.describe_object(secrets),
        "encryption": content.encryption,
        "created": pair.create_revision.to_string(),
        "revision": pair.mod_revision.to_string(),
        "version": pair.version,
        "lease": pair.lease.map(|id| id.to_string()),
    })
}

/// Returns the granted and the remaining TTL of a lease.
///
/// Any user may request a lease's TTL, but that request needs a leader. So this function reads the
/// node's own list of leases, with the node's rights.
pub(crate) fn ttl(store: &Store, id: LeaseId) -> Option<Value> {
    let previous = id.get().checked_sub(1).map(LeaseId::new);
    let mut leases = store.browse(Principal::Node).ok()?.leases(previous).ok()?;
    let lease = leases.next().filter(|lease| lease.id == id)?;
    Some(json!({ "grantedMillis": lease.ttl_millis, "remainingMillis": lease.remaining_millis }))
}

/// Returns what a change would do, and the guard with which it does exactly that or nothing.
pub(crate) fn preview(node: &impl Node, preview: &Preview) -> Result {
    let Preview { key: Bytes(key), value, revision, secrets } = preview;

    // The revision is read before the key, so that a write between the two fails the guard.
    let seen = node.inspect(Store::revision)?;
    let current = read(node, key, None)?;
    let past = revision.map(|it| read(node, key, Some(it.revision()))).transpose()?;
    let new = match &past {
        Some(pair) => pair.as_ref().map(|pair| &*pair.value),
        None => value.as_ref().map(|value| &*value.0),
    };

    let restored = past.as_ref().and_then(Option::as_ref);
    let held = current.as_ref().and_then(|it| it.lease);
    let lease = restored.filter(|old| old.lease != held).map(|old| {
        match restored_lease(old, current.is_some()) {
            LeaseChange::Attach(_) => "regains",
            LeaseChange::Detach => "loses",
            LeaseChange::Keep => "differs",
        }
    });

    let step = Difference { before: restored.cloned(), after: current.clone() };
    let lost_move = revision.map(|it| undo::lost_move(node, &step, it.revision().next()));
    Ok(json!({
        "lostMove": lost_move.transpose()?,
        "lease": lease,
        "diff": compare(key, current.as_ref().map(|pair| &*pair.value), new, *secrets),
        "deletes": new.is_none(),
        "expected": current.map_or_default(|pair| pair.mod_revision).to_string(),
        "seen": seen.to_string(),
    }))
}

/// Reads a key from the state of this node.
pub(crate) fn read(
    node: &impl Node,
    key: &[u8],
    revision: Option<Revision>,
) -> Result<Option<KeyValue>> {
    let mut range = Range::key(key);
    range.options.revision = revision;
    read_stale(node, range)
}

/// Reads a key without its value.
fn read_metadata(node: &impl Node, key: &[u8]) -> Result<Option<KeyValue>> {
    let mut range = Range::key(key);
    range.options.keys_only = true;
    read_stale(node, range)
}

fn read_stale(node: &impl Node, mut range: Range) -> Result<Option<KeyValue>> {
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
    let Restore { key: Bytes(key), revision, expected, seen, may_lose_lease } = restore;
    let old = read(node, key, Some(revision.revision()))?;

    let guard = match seen.filter(|_| expected.0 == 0) {
        Some(seen) => Compare::untouched_since(key, seen.revision()),
        None => Compare::unchanged_since(key, expected.revision()),
    };
    let restored = old.as_ref().map(|old| match restored_lease(old, expected.0 != 0) {
        LeaseChange::Attach(_) if *may_lose_lease => (&*old.value, LeaseChange::Detach),
        lease => (&*old.value, lease),
    });

    match replace(node, key, restored, guard) {
        Err(Failure::Write(RpcError::LeaseNotFound { .. })) => Ok(json!({ "hasLeaseEnded": true })),
        result => result.map(|()| json!({})),
    }
}

/// Chooses the lease for restoring `old`. `exists` says whether the key exists now.
fn restored_lease(old: &KeyValue, exists: bool) -> LeaseChange {
    match old.lease {
        // A permanent value must not expire with the lease of the mistake that has replaced it.
        None => LeaseChange::Detach,
        // As for an edit: the current lease belongs to the current holder of the key.
        Some(_) if exists => LeaseChange::Keep,
        Some(lease) => LeaseChange::Attach(lease),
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
