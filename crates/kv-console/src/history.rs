//! The retained changes of a key, each with its author, its time and the lines that it changed.

use std::collections::HashMap;
use std::time::Duration;

use kv_proto::audit::{AuditFilter, AuditQuery, AuditRecord};
use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::{AdminCall, AdminReply, KeyValue, Revision, Rpc, RpcError, RpcReply};
use serde::Deserialize;
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number};
use crate::key::read;
use crate::node::{Node, Requests};

const PAGE_CHANGES: usize = 10;

/// Pages reach this many changes back. The apply thread walks through all that lie before one.
const MAX_CHANGES: usize = 20_000;

/// The limits of a diff: the size of each value, the lines shown, and the characters of a line.
const MAX_DIFF_BYTES: usize = 256 << 10;
const MAX_DIFF_LINES: usize = 200;
const MAX_LINE_CHARS: usize = 2_000;

/// After this time, lines are compared coarsely.
const DIFF_TIMEOUT: Duration = Duration::from_millis(50);

/// The parts of the audit log that are searched for authors.
const MAX_AUDIT_PAGES: usize = 4;

#[derive(Deserialize)]
pub(crate) struct History {
    key: Bytes,
    /// The oldest revision of the previous page.
    before: Option<Number>,
}

pub(crate) fn page(node: &impl Node, History { key: Bytes(key), before }: &History) -> Result {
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
                    "diff": diff(value(old.as_ref()), value(new.as_ref())),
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

fn value(pair: Option<&KeyValue>) -> &[u8] {
    pair.map_or(&[], |pair| &pair.value)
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

/// Returns the changed lines with their neighbours, each after its sign. `@` stands for lines that
/// are left out. Returns `None` unless both values are text of a moderate size.
fn diff(old: &[u8], new: &[u8]) -> Option<Vec<Value>> {
    let text = |bytes| str::from_utf8(bytes).ok().filter(|it: &&str| it.len() <= MAX_DIFF_BYTES);
    let (old, new) = (text(old)?, text(new)?);
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    // Of long lines, as in minified JSON, the part around the first difference is shown.
    let common = old.chars().zip(new.chars()).take_while(|(old, new)| old == new);
    let column =
        common.fold(0_usize, |column, (char, _)| if char == '\n' { 0 } else { column + 1 });
    let mut lines = Vec::new();
    for hunk in diff.grouped_ops(3) {
        if !lines.is_empty() {
            lines.push(json!(["@", "…"]));
        }
        for change in hunk.iter().flat_map(|operation| diff.iter_changes(operation)) {
            if lines.len() >= MAX_DIFF_LINES {
                lines.push(json!(["@", "… more lines have changed"]));
                return Some(lines);
            }
            let sign = match change.tag() {
                ChangeTag::Equal => " ",
                ChangeTag::Delete => "-",
                ChangeTag::Insert => "+",
            };
            let line = change.value().strip_suffix('\n').unwrap_or(change.value());
            lines.push(json!([sign, abridge(line, column)]));
        }
    }
    Some(lines)
}

/// Shortens a long line to its part around a column.
fn abridge(line: &str, column: usize) -> String {
    let length = line.chars().count();
    let skipped =
        column.saturating_sub(MAX_LINE_CHARS / 2).min(length.saturating_sub(MAX_LINE_CHARS));
    let part: String = line.chars().skip(skipped).take(MAX_LINE_CHARS).collect();
    let mark = |is_cut| if is_cut { "…" } else { "" };
    format!("{}{part}{}", mark(skipped > 0), mark(skipped + MAX_LINE_CHARS < length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_deep_in_a_long_line_is_shown() {
        let line = |middle| format!("first\n{0}{middle}{0}", "é".repeat(5_000));
        let lines = diff(line("old").as_bytes(), line("new").as_bytes()).expect("it is text");
        let text = |at: usize| lines[at][1].as_str().expect("it is a string");
        assert_eq!(text(0), "first");
        assert!(text(1).contains("éoldé") && text(2).contains("énewé"));
        assert_eq!(text(2).chars().count(), MAX_LINE_CHARS + 2);
    }
}
