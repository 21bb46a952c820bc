//! `audit`: merges the audit logs of all nodes.
//!
//! Every node records all changes, so one would be enough for those. But logins and denials are
//! only in the log of their node until the members change, and another node may have the changes
//! that one has missed.

use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::Event;
use kv_client::kv_proto::audit::{AuditFilter, AuditPage, AuditRecord};
use kv_client::{Client, Error};

use crate::args::auth::AuditArgs;
use crate::args::since::Since;
use crate::cluster::each_node;
use crate::escape;
use crate::failure::Failure;
use crate::output::events::Author;
use crate::output::{self, Format, written};

const COLUMNS: [&str; 7] = ["time", "user", "address", "action", "revision", "key", "detail"];

/// The maximum number of keys whose authors are looked up one by one. Each searches the audit log.
const MAX_AUTHOR_QUERIES: usize = 100;

pub(crate) fn run(
    args: &AuditArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let limit = args.limit.unwrap_or(u32::MAX);
    let (pages, missing) = ask_all(&filter(args)?, limit, client)?;
    let mut records = merge(&pages);
    let older_count = records.len().saturating_sub(limit as usize);
    let records = records.split_off(older_count);

    if pages.iter().all(|page| page.oldest_index.is_none()) {
        eprintln!(
            "The audit log is empty. It begins with the first user or role, unless the setting \
             audit-size is 0."
        );
    }

    written(match format {
        Format::Json => output::json(out, &records),
        _ => output::rows(out, format, COLUMNS, records.iter().map(row)),
    })?;

    if missing.is_empty() {
        return Ok(());
    }
    Err(Failure::Unhealthy(format!(
        "the records are incomplete, because each node keeps its own logins and denials: {}",
        missing.join("; ")
    )))
}

/// Returns who has made these changes, by revision, as far as one node knows.
pub(crate) fn authors(changes: &[Event], client: &Client) -> HashMap<u64, Author> {
    // A revision has one author, so one of its keys is enough.
    let mut pairs: Vec<_> = changes.iter().map(|event| &event.kv).collect();
    pairs.dedup_by_key(|pair| pair.mod_revision);
    let first_revisions: HashMap<_, _> =
        pairs.iter().rev().map(|pair| (&*pair.key, pair.mod_revision)).collect();

    if first_revisions.len() > MAX_AUTHOR_QUERIES {
        let filter = AuditFilter::Revisions(pairs.iter().map(|pair| pair.mod_revision).collect());
        if let Some(authors) = find_authors(&filter, client) {
            return authors;
        }
        output::note("older changes lack user and time: choose a longer prefix, or log in as root");
    }

    let mut asked = HashSet::new();
    let newest_keys = pairs.iter().rev().map(|pair| &*pair.key).filter(|key| asked.insert(*key));
    newest_keys
        .take(MAX_AUTHOR_QUERIES)
        .map(|key| AuditFilter::Writers { key: key.into(), since: first_revisions[key] })
        .map_while(|filter| find_authors(&filter, client))
        .flatten()
        .collect()
}

fn find_authors(filter: &AuditFilter, client: &Client) -> Option<HashMap<u64, Author>> {
    // The history is of use without its authors, so no failure ends the command.
    let endpoints = client.endpoints();
    let others = endpoints
        .all()
        .iter()
        .map(String::as_str)
        .filter(|address| *address != endpoints.current());
    let mut addresses = [endpoints.current()].into_iter().chain(others);
    let page = addresses.find_map(|address| client.audit(address, filter, u32::MAX).ok())?;

    let mut authors = HashMap::new();
    for record in records(&page) {
        if let Some(revision) = record.revision {
            let author = Author { user: record.user.map(Into::into), time: record.time.into() };
            authors.insert(revision, author);
        }
    }
    Some(authors)
}

fn filter(args: &AuditArgs) -> Result<AuditFilter, Failure> {
    let range = match &args.key {
        Some(key) => Some(args.selection.range(key.as_bytes())?),
        None if args.selection.is_range() => Some(args.selection.range(b"")?),
        None => None,
    };

    Ok(AuditFilter::Records {
        keys: range.map(|range| (range.key, range.range_end)),
        user: args.by.clone(),
        since_unix_millis: args.since.map_or(0, Since::unix_millis),
    })
}

/// Returns one page from each node that responds, and why the others have sent none. Fails only if
/// none responds.
fn ask_all(
    filter: &AuditFilter,
    limit: u32,
    client: &mut Client,
) -> Result<(Vec<AuditPage>, Vec<String>), Failure> {
    let members = each_node::members(client)?;
    let results = each_node::in_parallel(&members, |member| -> Result<_, Error> {
        match &member.client_address {
            Some(address) if !client.is_other_cluster(address)? => {
                client.audit(address, filter, limit).map(Some)
            }
            _ => Ok(None),
        }
    });

    let mut pages = Vec::new();
    let mut missing = Vec::new();
    let mut first_error = None;
    for (member, result) in members.iter().zip(results) {
        match result {
            Ok(Some(page)) => pages.push(page),
            Ok(None) => missing.push(format!("the address of node {} is unknown", member.id)),
            Err(error) => {
                missing.push(format!("node {} does not respond", member.id));
                first_error.get_or_insert(error);
            }
        }
    }

    match first_error {
        Some(error) if pages.is_empty() => Err(error.into()),
        _ => Ok((pages, missing)),
    }
}

/// Returns the records of a page, oldest first.
fn records(page: &AuditPage) -> impl Iterator<Item = AuditRecord<'_>> {
    page.lines.iter().rev().filter_map(|line| serde_json::from_str(line).ok())
}

/// Returns the indexes that are missing, if the record marks a gap.
fn gap(record: &AuditRecord<'_>) -> Option<RangeInclusive<u64>> {
    if record.action != AuditRecord::GAP {
        return None;
    }

    let earlier_count = record.count?.saturating_sub(1);
    Some(record.index.saturating_sub(earlier_count)..=record.index)
}

/// The log indexes for which one node has records.
struct Coverage<'a> {
    page: &'a AuditPage,
    gaps: Vec<RangeInclusive<u64>>,
}

impl<'a> Coverage<'a> {
    fn of(page: &'a AuditPage) -> Self {
        let mut gaps = Vec::new();
        for record in records(page) {
            if let Some(gap) = gap(&record) {
                gaps.push(gap);
            } else if record.dropped.is_some() {
                // A node that has dropped records may lack any of the earlier ones.
                gaps.push(0..=record.index);
            }
        }
        Self { page, gaps }
    }

    /// Returns whether this node has the records that are `missing` on another one.
    fn fills(&self, missing: &RangeInclusive<u64>) -> bool {
        let Self { page, gaps } = self;
        let first = *missing.start();
        let last = *missing.end();

        // If the page ends at its limit, the node may have older records.
        let reaches_back =
            page.next.is_some() || page.oldest_index.is_some_and(|oldest| oldest <= last);
        let has_own_gap = gaps.iter().any(|gap| first <= *gap.end() && *gap.start() <= last);

        reaches_back && last <= page.recorded_index && !has_own_gap
    }
}

/// Returns each record once, oldest first, and only the gaps that no other node fills.
fn merge(pages: &[AuditPage]) -> Vec<AuditRecord<'_>> {
    let coverage: Vec<_> = pages.iter().map(Coverage::of).collect();

    let mut seen = HashSet::new();
    let mut all = Vec::new();
    let mut seen_events = HashSet::new();
    for page in pages {
        // Other nodes may have copies of a local event. Equal lines in one log are separate events.
        let mut counts = HashMap::<_, usize>::new();
        for line in page.lines.iter().rev() {
            let Ok(record) = serde_json::from_str::<AuditRecord<'_>>(line) else { continue };
            if record.node.is_some() {
                let count = counts.entry(line).or_default();
                *count += 1;
                if !seen_events.insert((line, *count)) {
                    continue;
                }
            }
            all.push(record);
        }
    }

    all.retain(|record| match (gap(record), record.node) {
        (Some(missing), _) => !coverage.iter().any(|node| node.fills(&missing)),
        (None, Some(_)) => true,
        // Duplicates may differ in their time: each node dates the cluster's own changes by itself.
        (None, None) => seen.insert((
            record.index,
            record.action.clone(),
            record.revision,
            record.key.clone(),
            record.key_digest.clone(),
        )),
    });

    // A local event follows the entry with its index.
    all.sort_by_cached_key(|record| (record.index, record.node.map(|_| record.time.clone())));
    all
}

fn row(record: &AuditRecord<'_>) -> [String; 7] {
    let cell = |text: &str| escape::cell(text.as_bytes());
    let optional = |text: &Option<_>| text.as_deref().map_or_default(cell);

    let mut key = optional(&record.key);
    if let Some(last) = &record.last_key {
        key = format!("{} keys from {key} to {}", record.count.unwrap_or_default(), cell(last));
    }

    let notes = [
        record.detail.as_deref().map(cell),
        record.key_encoding.as_deref().map(|encoding| format!("key in {}", cell(encoding))),
        record.key_digest.as_ref().map(|_| "key cut at 512 bytes".into()),
        record.node.map(|node| format!("on node {node}")),
    ];

    [
        cell(&record.time),
        optional(&record.user),
        optional(&record.address),
        cell(&record.action),
        record.revision.map_or_default(|revision| revision.to_string()),
        key,
        notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn page(records: &[Value]) -> AuditPage {
        let mut page = AuditPage::default();
        page.lines = records.iter().rev().map(Value::to_string).collect();
        page.oldest_index = records[0]["index"].as_u64();
        page.recorded_index = 9;
        page
    }

    #[test]
    fn changes_appear_once_and_a_gap_only_if_no_node_fills_it() {
        let put = |index| json!({"time": "", "index": index, "action": "put", "revision": index});
        let gap = |n, i, c| json!({"time": "", "index": i, "node": n, "action": "gap", "count": c});
        let login = json!({"time": "", "index": 2, "node": 2, "action": "login"});
        let pages = [
            page(&[put(1), gap(1, 3, 2), put(4), gap(1, 6, 1)]),
            page(&[put(1), put(2), login, put(3), put(4), gap(2, 7, 2)]),
        ];

        let merged = merge(&pages);
        let merged: Vec<_> = merged.iter().map(|it| format!("{}{}", it.action, it.index)).collect();
        assert_eq!(merged, ["put1", "put2", "login2", "put3", "put4", "gap6", "gap7"]);
    }

    #[test]
    fn a_copied_event_appears_as_often_as_it_has_happened() {
        let denied = json!({"time": "", "index": 2, "node": 1, "action": "denied"});
        let pages = [page(std::slice::from_ref(&denied)), page(&[denied.clone(), denied])];

        assert_eq!(merge(&pages).len(), 2);
    }

    #[test]
    fn dropped_records_are_always_shown_and_fill_no_gap() {
        let dropped = json!({"time": "", "index": 5, "node": 1, "action": "gap", "dropped": 9});
        let missed = json!({"time": "", "index": 2, "node": 2, "action": "gap", "count": 1});
        let put = json!({"time": "", "index": 1, "action": "put"});
        let pages = [page(&[put.clone(), dropped]), page(&[put, missed])];

        assert_eq!(merge(&pages).iter().map(|it| it.index).collect::<Vec<_>>(), [1, 2, 5]);
    }
}
