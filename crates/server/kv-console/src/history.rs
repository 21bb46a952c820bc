//! The retained changes of a key, each with its author, its time and its diff.

use std::time::{Duration, Instant};

use kv_proto::{KeyValue, Revision, RpcError};
use kv_undo::kubernetes;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::authors::{self, Author};
use crate::content::Secrets;
use crate::diff::compare;
use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number};
use crate::key::read;
use crate::node::Node;
use crate::past::value;

const PAGE_CHANGES: usize = 10;

/// After this time, a page ends early. Large values can take long to compare.
const PAGE_TIME: Duration = Duration::from_secs(5);

/// Pages reach this many changes back, because the apply thread walks through all newer changes.
const MAX_CHANGES: usize = 20_000;

#[derive(Deserialize)]
pub(crate) struct History {
    key: Bytes,
    /// The oldest revision of the previous page.
    before: Option<Number>,
    #[serde(default, rename = "reveal")]
    secrets: Secrets,
}

pub(crate) fn page(node: &impl Node, history: &History) -> Result {
    let History { key: Bytes(key), before, secrets } = history;

    // One revision more than a page shows whether another page follows.
    let principal = node.principal();
    let wanted = key.clone();
    let before = Revision::new(before.map_or(u64::MAX, |it| it.0));
    let (revisions, compacted) = node.inspect(move |store| -> Result<_> {
        let all = store.browse(principal)?.changes(&wanted)?.take(MAX_CHANGES);
        let page: Vec<_> = all.filter(|it| *it < before).take(PAGE_CHANGES + 1).collect();
        Ok((page, store.compacted_revision()))
    })??;
    let mut has_more = revisions.len() > PAGE_CHANGES;
    let revisions = &revisions[..revisions.len().min(PAGE_CHANGES)];

    let mut authors = authors::of(node, revisions);
    let read_at = |revision| read(node, key, Some(revision));

    let mut changes = Vec::new();
    let mut replaced = None;
    let deadline = Instant::now() + PAGE_TIME;
    for &revision in revisions {
        if !changes.is_empty() && Instant::now() > deadline {
            has_more = true;
            break;
        }

        // What one change has replaced is the result of the change before it.
        let new = replaced.take().map_or_else(|| read_at(revision), Ok);
        let states = new.and_then(|new| {
            let old = read_at(Revision::new(revision.get() - 1))?;
            Ok((old, new))
        });

        match states {
            Ok((old, new)) => {
                let author = authors.remove(&revision).unwrap_or_default();
                changes.push(describe(
                    key,
                    revision,
                    old.as_ref(),
                    new.as_ref(),
                    &author,
                    *secrets,
                ));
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

fn describe(
    key: &[u8],
    revision: Revision,
    old: Option<&KeyValue>,
    new: Option<&KeyValue>,
    author: &Author,
    secrets: Secrets,
) -> Value {
    let is_kubernetes =
        old.into_iter().chain(new).any(|pair| kubernetes::is_object(key, &pair.value));

    json!({
        "revision": revision.to_string(),
        "kind": kind(old, new),
        "bytes": new.map(|pair| pair.value.len()),
        "isKubernetes": is_kubernetes,
        "user": author.user,
        "ageMillis": author.age_millis,
        "time": author.time,
        "diff": compare(key, value(old), value(new), secrets),
    })
}

fn kind(old: Option<&KeyValue>, new: Option<&KeyValue>) -> &'static str {
    match (old, new) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    }
}
