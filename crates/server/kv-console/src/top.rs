//! Ranks the busiest clients, prefixes and keys of all members.

use kv_proto::Revision;
use kv_proto::admin::ReportTopic;
use kv_report::activity::{ActivityReport, ClientRank, Counts, KeysRank, Order, Ranking};
use kv_store::Need;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::Result;
use crate::json::{Bytes, base64};
use crate::members::{ask_all, report};
use crate::node::{Node, Requests};
use crate::past::{Past, value};
use crate::{changes, diff};

const ROWS: usize = 30;

/// The keys whose last change is examined.
const EXAMINED_KEYS: usize = 3;

/// The number of recent revisions that are searched for the last change of a key.
const EXAMINED_REVISIONS: u64 = 2_000;

#[derive(Deserialize)]
pub(crate) struct Top {
    prefix: Bytes,
    order: Order,
    seconds: u32,
}

pub(crate) fn rank(node: &impl Node, Top { prefix, order, seconds }: &Top) -> Result {
    // A ranking expects the leader's report first.
    let status = node.status()?.1;
    let mut members = status.members;
    members.sort_by_key(|it| Some(it.id) != status.node.leader);

    let asked = ask_all(node, &members, |_, peer| {
        let text = report(peer, ReportTopic::Activity { seconds: *seconds })?;
        serde_json::from_str::<ActivityReport>(&text.unwrap_or_default())
            .map_err(|why| why.to_string())
    });

    let missing = members.iter().zip(&asked).filter_map(|(member, report)| {
        Some(json!({ "node": member.id.to_string(), "reason": report.as_ref().err()? }))
    });
    let missing: Value = missing.collect();
    let mut reports: Vec<_> = asked.into_iter().flatten().collect();

    // Other members have restricted their reports to the viewer, but this node's has everything.
    let auth = node.inspect(|store| store.auth().clone())?;
    let viewer = node.principal();
    auth.authorize(viewer, Need::AnyUser)?;
    if auth.authorize(viewer, Need::Root).is_err() {
        let may_read =
            |key: &[u8], end: &[u8]| auth.authorize(viewer, Need::Read(key, end)).is_ok();
        for report in &mut reports {
            report.restrict(auth.name_of(viewer), may_read);
        }
    }

    let ranking = Ranking::new(&reports, &prefix.0, *order, ROWS);
    let past = Past::open(node)?;

    let counts = |it: &Counts| {
        json!({
            "reads": ranking.per_second(it.reads),
            "writes": ranking.per_second(it.writes),
            "bytes": ranking.per_second(it.bytes),
            "changes": ranking.per_second(it.changes),
            "watches": it.watches,
            "grownKeys": it.grown_keys.significant(),
            "grownBytes": it.grown_bytes.significant(),
        })
    };

    let clients = ranking.clients.iter().map(|ClientRank { user, host, port, counts: all }| {
        json!({ "user": user, "host": host, "port": port, "counts": counts(all) })
    });
    let row = |it: &KeysRank, fields: Vec<String>| {
        let key = base64(&it.key);
        json!({ "key": key, "counts": counts(&it.counts), "fields": fields })
    };
    let keys = ranking.keys.iter().enumerate().map(|(at, it)| {
        let is_examined = at < EXAMINED_KEYS && it.counts.changes > 0.0;
        let fields = if is_examined { changed_fields(&past, &it.key) } else { None };
        row(it, fields.unwrap_or_default())
    });

    Ok(json!({
        "millis": ranking.millis,
        "isEstimate": ranking.is_estimate,
        "missing": missing,
        "total": counts(&ranking.total),
        "clients": clients.collect::<Value>(),
        "prefixes": ranking.prefixes.iter().map(|it| row(it, Vec::new())).collect::<Value>(),
        "keys": keys.collect::<Value>(),
    }))
}

/// Returns the fields that the last change of a key has changed, if that was recently.
fn changed_fields(past: &Past, key: &[u8]) -> Option<Vec<String>> {
    let newest = past.newest();
    let span = (Revision::new(newest.get().saturating_sub(EXAMINED_REVISIONS)), newest);

    // The search also finds longer keys that begin with this one, so it asks for a few entries.
    let (entries, _) = changes::search(past, &changes::Selection::prefix(key), span, 4).ok()?;
    let (_, id) = entries.iter().flat_map(|it| &it.listed).find(|(found, _)| found == key)?;

    let old = past.before(*id).ok()?;
    let new = past.after(*id).ok()?;
    Some(diff::changed_fields(key, value(old.as_ref()), value(new.as_ref())))
}
