//! The timeline: the changes of the whole store or of a prefix, newest first.
//!
//! The store's feed reads only forwards, so a page is found in growing windows, each before the
//! last.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kv_proto::{EventKind, Revision};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number, base64};
use crate::node::Node;
use crate::past::{Past, Place, value};
use crate::{authors, diff, key};

const PAGE_REVISIONS: usize = 20;

/// Of a revision that has changed more keys, the rest is counted.
const LISTED_KEYS: usize = 50;

/// The keys of a revision that come with their diffs. The page asks for the others one by one.
const COMPARED_KEYS: usize = 3;

/// A window has at most this many changes, unless it is a single revision.
const WINDOW_CHANGES: u64 = 4096;

/// After this time, a search returns what it has found, and the page continues it. Diffs get the
/// same time.
const SEARCH_TIME: Duration = Duration::from_millis(300);

#[derive(Deserialize)]
pub(crate) struct Timeline {
    prefix: Bytes,
    /// The newest revision that is wanted.
    until: Option<Number>,
    /// The newest revision that the page has.
    after: Option<Number>,
}

#[derive(Deserialize)]
pub(crate) struct Ago {
    millis: u64,
}

#[derive(Deserialize)]
pub(crate) struct Comparison {
    key: Bytes,
    from: Number,
    to: Number,
    reveal: bool,
}

/// What one revision has done to the wanted keys.
pub(crate) struct Entry {
    revision: Revision,
    pub(crate) listed: Vec<(Vec<u8>, Place)>,
    puts: u64,
    deletions: u64,
    /// The longest prefix of all its keys.
    common: Vec<u8>,
}

pub(crate) fn page(node: &impl Node, Timeline { prefix, until, after }: &Timeline) -> Result {
    let past = Past::open(node)?;
    let newest = past.newest().min(until.map_or(Revision::new(u64::MAX), Number::revision));
    let after = after.map(Number::revision).unwrap_or_default();
    let (entries, rest) = search(&past, &prefix.0, (after, newest), PAGE_REVISIONS)?;
    let deadline = Instant::now() + SEARCH_TIME;
    let mut described = Vec::new();
    for entry in &entries {
        match describe(&past, entry, deadline) {
            Err(Failure::Compacted(_)) => break,
            entry => described.push(entry?),
        }
    }
    let revisions: Vec<_> = entries.iter().map(|it| it.revision).collect();
    let authors = authors::of(node, &revisions);
    for (entry, revision) in described.iter_mut().zip(revisions) {
        entry["author"] = json!(authors.get(&revision).cloned().unwrap_or_default());
    }
    let oldest = past.oldest();
    Ok(json!({
        "entries": described,
        "newest": newest.to_string(),
        "next": (rest > after.max(oldest)).then(|| rest.to_string()),
        "compacted": (oldest > Revision::FRESH).then(|| oldest.to_string()),
    }))
}

/// Returns up to `limit` of the latest entries after one revision and up to another, and the
/// revision at which the search would continue.
pub(crate) fn search(
    past: &Past,
    prefix: &[u8],
    (after, mut until): (Revision, Revision),
    limit: usize,
) -> Result<(Vec<Entry>, Revision)> {
    let (mut entries, mut width, deadline) =
        (Vec::new(), 1 + limit as u64, Instant::now() + SEARCH_TIME);
    while entries.len() < limit && Instant::now() < deadline {
        let start = Revision::new(until.get().saturating_sub(width)).max(after).max(past.oldest());
        if start >= until {
            break;
        }
        width = until.get() - start.get();
        let found = past.count(start, until).and_then(|changes| {
            let fits = changes <= WINDOW_CHANGES || width == 1;
            fits.then(|| window(past, prefix, (start, until), limit - entries.len())).transpose()
        });
        match found {
            Ok(Some(found)) => {
                entries.extend(found.into_iter().rev());
                (until, width) = (start, width.saturating_mul(2));
            }
            Ok(None) => width /= 2,
            // A compaction has overtaken this window. The next one begins after it.
            Err(Failure::Compacted(_)) => std::thread::sleep(Duration::from_millis(5)),
            Err(failure) => return Err(failure),
        }
    }
    // The last window may have had more.
    let last = entries.last().filter(|_| entries.len() == limit);
    let rest = last.map_or(until, |it| Revision::new(it.revision.get() - 1));
    Ok((entries, rest))
}

/// Returns the last `limit` entries between two revisions, oldest first.
fn window(
    past: &Past,
    prefix: &[u8],
    span: (Revision, Revision),
    limit: usize,
) -> Result<VecDeque<Entry>> {
    let mut entries = VecDeque::<Entry>::new();
    past.scan(
        prefix,
        span,
        || Ok(()),
        |place, change| {
            let (key, revision) = (change.key(), place.revision);
            if entries.back().is_none_or(|it| it.revision != revision) {
                entries.drain(..(entries.len() + 1).saturating_sub(limit));
                entries.push_back(Entry {
                    revision,
                    listed: Vec::new(),
                    puts: 0,
                    deletions: 0,
                    common: key.into(),
                });
            }
            if let Some(entry) = entries.back_mut() {
                let is_put = change.kind() == EventKind::Put;
                entry.puts += u64::from(is_put);
                entry.deletions += u64::from(!is_put);
                let common = entry.common.iter().zip(key).take_while(|(left, right)| left == right);
                entry.common.truncate(common.count());
                if entry.listed.len() < LISTED_KEYS {
                    entry.listed.push((key.into(), place));
                }
            }
            Ok(())
        },
    )?;
    Ok(entries)
}

fn describe(past: &Past, entry: &Entry, deadline: Instant) -> Result {
    let mut keys = Vec::new();
    for (key, place) in &entry.listed {
        let (old, new) = (past.before(*place)?, past.after(*place)?);
        let is_compared = keys.len() < COMPARED_KEYS && Instant::now() < deadline;
        keys.push(describe_key(key, (value(old.as_ref()), value(new.as_ref())), is_compared));
    }
    Ok(json!({
        "revision": entry.revision.to_string(),
        "puts": entry.puts,
        "deletions": entry.deletions,
        "common": base64(&entry.common),
        "keys": keys,
    }))
}

/// Returns the `KeyChange` of `web/change.js`.
pub(crate) fn describe_key(
    key: &[u8],
    (old, new): (Option<&[u8]>, Option<&[u8]>),
    is_compared: bool,
) -> Value {
    let kind = match (old, new) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    };
    let diff = is_compared.then(|| diff::compare(key, old, new, false));
    json!({ "key": base64(key), "kind": kind, "diff": diff })
}

/// Compares a key at two revisions.
pub(crate) fn compare(
    node: &impl Node,
    Comparison { key, from, to, reveal }: &Comparison,
) -> Result {
    let at = |revision: &Number| key::read(node, &key.0, Some(revision.revision()), false);
    Ok(diff::compare(&key.0, value(at(from)?.as_ref()), value(at(to)?.as_ref()), *reveal))
}

pub(crate) fn moment(node: &impl Node, ago: &Ago) -> Result {
    Ok(json!({ "revision": authors::revision_ago(node, ago.millis)?.to_string() }))
}
