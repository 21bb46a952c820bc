//! The keys as a tree, in which a slash ends each level; their sizes; and search.
//!
//! A level costs one lookup for each of its rows, however many keys lie below them. Sums and
//! searches must visit every key, so they run in slices, between which the node applies entries.

use std::time::{Duration, Instant};

use kv_proto::{Range, Span, prefix_end};
use kv_store::{Browser, KeySummary};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::Result;
use crate::json::{Bytes, base64};
use crate::node::{Node, Requests};

/// The rows of one page.
const PAGE_ROWS: usize = 100;

/// The keys that the apply thread visits at a time. That takes about a millisecond.
const SLICE_KEYS: usize = 4096;

/// In the budget of a search, a shorter key counts as this long.
const MIN_KEY_COST_BYTES: usize = 32;

/// After this time, a search returns what it has found, and the page continues it.
const SEARCH_TIME: Duration = Duration::from_millis(300);

#[derive(Clone, Deserialize)]
pub(crate) struct Level {
    prefix: Bytes,
    /// The first key of the page, unless that is the first page.
    from: Option<Bytes>,
}

#[derive(Deserialize)]
pub(crate) struct Search {
    text: Bytes,
    from: Option<Bytes>,
}

/// Returns a page of the keys and prefixes directly below a prefix.
pub(crate) fn children(node: &impl Node, level: &Level) -> Result {
    let Level { prefix: Bytes(prefix), from } = level.clone();
    node.browse(move |browser| {
        let whole = Range::prefix(&prefix);
        let mut from = from.clone().unwrap_or_default().0.max(whole.key.clone());

        let mut rows = Vec::new();
        let mut budget = SLICE_KEYS as u64;
        let mut next = None;
        loop {
            let Some(first) = browser.keys(span(&from, &whole.range_end)).next() else { break };
            if rows.len() == PAGE_ROWS {
                next = Some(base64(first.key));
                break;
            }

            // A slash at the beginning, as in `/registry/`, makes no level of its own.
            let slash = first.key.iter().skip(prefix.len() + 1).position(|byte| *byte == b'/');

            // The next lookup skips all keys that the new row stands for.
            from = if let Some(slash) = slash {
                let below = &first.key[..prefix.len() + slash + 2];
                rows.push(prefix_row(browser, below, &mut budget));
                prefix_end(below)
            } else {
                rows.push(key_row(first));
                [first.key, b"\0"].concat()
            };
        }

        let keys = browser.count(span(&whole.key, &whole.range_end));
        Ok(json!({ "rows": rows, "next": next, "keys": keys }))
    })
}

/// Describes the keys with a prefix. Their size is left out if they exceed the `budget` of keys.
fn prefix_row(browser: Browser<'_>, prefix: &[u8], budget: &mut u64) -> Value {
    let end = prefix_end(prefix);
    let keys = browser.count(span(prefix, &end));
    let bytes = budget.checked_sub(keys).map(|left| {
        *budget = left;
        browser.keys(span(prefix, &end)).map(size_bytes).sum::<u64>()
    });
    json!({ "key": base64(prefix), "keys": keys, "bytes": bytes })
}

fn key_row(key: KeySummary<'_>) -> Value {
    json!({
        "key": base64(key.key),
        "bytes": key.value_bytes,
        "revision": key.modified.to_string(),
        "isLeased": key.lease.is_some(),
    })
}

fn size_bytes(key: KeySummary<'_>) -> u64 {
    key.key.len() as u64 + u64::from(key.value_bytes)
}

/// Returns the size of the keys and values with a prefix.
pub(crate) fn usage(node: &impl Node, level: &Level) -> Result {
    let Range { key, range_end, .. } = Range::prefix(&level.prefix.0);

    let mut bytes = 0;
    let mut next = Some(key);
    while let Some(from) = next {
        let end = range_end.clone();
        let (sum, rest) = node.browse(move |browser| {
            let mut keys = browser.keys(span(&from, &end));
            let sum: u64 = keys.by_ref().take(SLICE_KEYS).map(size_bytes).sum();
            Ok((sum, keys.next().map(|it| it.key.to_vec())))
        })?;
        bytes += sum;
        next = rest;
    }

    Ok(json!({ "bytes": bytes }))
}

/// Returns keys that contain a text, ignoring ASCII case, and where the search continues.
pub(crate) fn search(node: &impl Node, search: &Search) -> Result {
    let Range { key, range_end, .. } = Range::prefix(b"");
    let started_at = Instant::now();

    let mut rows = Vec::new();
    let mut next = Some(search.from.clone().unwrap_or_default().0.max(key));
    while rows.len() < PAGE_ROWS
        && started_at.elapsed() < SEARCH_TIME
        && let Some(from) = next.take()
    {
        let text = search.text.0.clone();
        let end = range_end.clone();
        let wanted = PAGE_ROWS - rows.len();

        let (found, rest) = node.browse(move |browser| {
            let mut keys = browser.keys(span(&from, &end));
            let mut found = Vec::new();

            // Long keys take longer to search, so they shorten the slice.
            let mut budget = MIN_KEY_COST_BYTES * SLICE_KEYS;
            while found.len() < wanted
                && budget > 0
                && let Some(it) = keys.next()
            {
                budget = budget.saturating_sub(it.key.len().max(MIN_KEY_COST_BYTES));
                if contains(it.key, &text) {
                    found.push(key_row(it));
                }
            }
            Ok((found, keys.next().map(|it| it.key.to_vec())))
        })?;

        rows.extend(found);
        next = rest;
    }

    Ok(json!({ "rows": rows, "next": next.as_deref().map(base64) }))
}

fn contains(key: &[u8], text: &[u8]) -> bool {
    text.is_empty() || key.windows(text.len()).any(|part| part.eq_ignore_ascii_case(text))
}

/// Returns the keys from `from`, which is not empty, up to the end of a range.
fn span<'a>(from: &'a [u8], end: &'a [u8]) -> Span<'a> {
    Span::parse(from, end).unwrap_or(Span::Between(from, from))
}
