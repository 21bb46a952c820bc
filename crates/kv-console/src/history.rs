//! The retained changes of a key, each with its author, its time and its diff.

use std::collections::HashMap;

use kv_proto::audit::{AuditFilter, AuditQuery, AuditRecord};
use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::{AdminCall, AdminReply, KeyValue, Revision, Rpc, RpcError, RpcReply};
use serde::Deserialize;
use serde_json::json;

use crate::diff::compare;
use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number};
use crate::key::read;
use crate::node::{Node, Requests};

const PAGE_CHANGES: usize = 10;

/// Pages reach this many changes back. The apply thread walks through all that lie before one.
const MAX_CHANGES: usize = 20_000;

/// The parts of the audit log that are searched for authors.
const MAX_AUDIT_PAGES: usize = 4;

#[derive(Deserialize)]
pub(crate) struct History {
    key: Bytes,
    /// The oldest revision of the previous page.
    before: Option<Number>,
    /// The user has asked to see secrets.
    #[serde(default)]
    reveal: bool,
}

pub(crate) fn page(node: &impl Node, history: &History) -> Result {
    let History { key: Bytes(key), before, reveal } = history;
    let (principal, wanted) = (node.principal(), key.clone());
    let before = Revision::new(before.map_or(u64::MAX, |it| it.0));
    let (revisions, compacted, is_audited) = node.inspect(move |store| -> Result<_> {
        let all = store.browse(principal)?.changes(&wanted)?.take(MAX_CHANGES);
        let page: Vec<_> = all.filter(|it| *it < before).take(PAGE_CHANGES + 1).collect();
        Ok((page, store.compacted_revision(), store.auth().changes() > 0))
    })??;
    let mut has_more = revisions.len() > PAGE_CHANGES;
    let revisions = &revisions[..revisions.len().min(PAGE_CHANGES)];
    let since = revisions.last().filter(|_| is_audited);
    let authors = since.map(|since| authors(node, key, *since)).unwrap_or_default();
    let at = |revision| read(node, key, Some(revision), false);
    let (mut changes, mut replaced) = (Vec::new(), None);
    for &revision in revisions {
        // What one change has replaced is the result of the change before it.
        let new = replaced.take().map_or_else(|| at(revision), Ok);
        match new.and_then(|new| Ok((at(Revision::new(revision.get() - 1))?, new))) {
            Ok((old, new)) => {
                let (user, time) = authors.get(&revision.get()).cloned().unzip();
                changes.push(json!({
                    "revision": revision.to_string(),
                    "kind": kind(old.as_ref(), new.as_ref()),
                    "bytes": new.as_ref().map(|pair| pair.value.len()),
                    "user": user.flatten(),
                    "ageMillis": time.is_none().then(|| age_millis(node, revision)).flatten(),
                    "time": time,
                    "diff": compare(key, value(old.as_ref()), value(new.as_ref()), *reveal),
                }));
                replaced = Some(old);
            }
            // A compaction has overtaken this call.
            Err(Failure::Rpc(RpcError::Compacted { .. })) => has_more = false,
            Err(failure) => return Err(failure),
        }
    }
    let oldest = (compacted > Revision::FRESH).then(|| compacted.to_string());
    Ok(json!({ "changes": changes, "hasMore": has_more, "compacted": oldest }))
}

fn kind(old: Option<&KeyValue>, new: Option<&KeyValue>) -> &'static str {
    match (old, new) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    }
}

fn value(pair: Option<&KeyValue>) -> Option<&[u8]> {
    pair.map(|pair| &*pair.value)
}

/// Returns the user and the time of changes by their revisions. The history is of use without
/// them, so a failure, such as a missing quorum, only ends the search.
fn authors(
    node: &impl Node,
    key: &[u8],
    since: Revision,
) -> HashMap<u64, (Option<String>, String)> {
    let mut query = AuditQuery::new(AuditFilter::Writers { key: key.into(), since }, 1_000);
    let mut authors = HashMap::new();
    for _ in 0..MAX_AUDIT_PAGES {
        let call = Rpc::Auth(Box::new(AuthCall::Audit(query.clone())));
        let Ok((_, RpcReply::Admin(reply))) = node.send(&call) else { break };
        let AdminReply::Auth(AuthReply::Audit(page)) = *reply else { break };
        let records = page.lines.iter().flat_map(|it| serde_json::from_str::<AuditRecord<'_>>(it));
        authors.extend(
            records
                .filter_map(|it| Some((it.revision?, (it.user.map(Into::into), it.time.into())))),
        );
        let Some(next) = page.next else { break };
        query.after = Some(next);
    }
    authors
}

fn age_millis(node: &impl Node, revision: Revision) -> Option<u64> {
    match node.admin(AdminCall::RevisionAge { revision }) {
        Ok(AdminReply::RevisionAge { millis }) => millis,
        _ => None,
    }
}
