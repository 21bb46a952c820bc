//! The timeline: the changes of the whole store or of a prefix, newest first.
//!
//! The store's feed reads only forwards, so a page is found in growing windows, each before the
//! last.
//!
//! A *run* is all revisions that have only updated one key, between its creation and its deletion.
//! Folding shows a run as its newest revision and a count.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kv_proto::{EventKind, Revision};
use kv_store::Change;
use kv_undo::kubernetes;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::content::Secrets;
use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number, base64};
use crate::node::Node;
use crate::past::{ChangeId, Past, value};
use crate::{authors, diff, key};

const PAGE_REVISIONS: usize = 20;

/// The keys that are listed for one revision. Further keys are only counted.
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
    #[serde(flatten)]
    selection: Selection,
    /// The newest revision that is wanted.
    until: Option<Number>,
    /// The newest revision that the page has.
    after: Option<Number>,
}

/// Which changes a search returns.
#[derive(Default, Deserialize)]
pub(crate) struct Selection {
    prefix: Bytes,
    /// The prefixes to leave out.
    #[serde(default)]
    excluded: Vec<Bytes>,
    #[serde(default)]
    fold: bool,
    /// The revisions that keep their own rows, because the user waits to see their diffs.
    #[serde(default)]
    unfolded: Vec<Number>,
    /// The runs that the page has, each with the oldest revision that it has counted. They need no
    /// new row, so a search for older changes gets past any number of their updates.
    #[serde(default)]
    shown: HashMap<String, Number>,
}

impl Selection {
    pub(crate) fn prefix(prefix: &[u8]) -> Self {
        Self { prefix: Bytes(prefix.into()), ..Self::default() }
    }

    fn excludes(&self, key: &[u8]) -> bool {
        self.excluded.iter().any(|prefix| key.starts_with(&prefix.0))
    }

    /// Returns the name of the run that a change is folded into.
    fn run_of(&self, change: &Change<'_>) -> Option<String> {
        // A user who has chosen exactly this key wants to see each change.
        if !self.fold || change.kind() != EventKind::Put || change.key() == self.prefix.0 {
            return None;
        }

        if self.unfolded.iter().any(|it| it.revision() == change.revision()) {
            return None;
        }

        let created = change.event(None).kv.create_revision;
        (created < change.revision()).then(|| format!("{created} {}", base64(change.key())))
    }
}

#[derive(Deserialize)]
pub(crate) struct Ago {
    millis: u64,
    /// The same moment in the format of the audit log.
    time: String,
}

#[derive(Deserialize)]
pub(crate) struct Comparison {
    key: Bytes,
    from: Number,
    to: Number,
    #[serde(rename = "reveal")]
    secrets: Secrets,
}

/// What one revision has done to the wanted keys.
pub(crate) struct Entry {
    revision: Revision,
    pub(crate) listed: Vec<(Vec<u8>, ChangeId)>,
    puts: u64,
    deletions: u64,
    /// The name of the run into which the entry is folded.
    run: Option<String>,
    /// The number of revisions that the entry stands for, and the oldest of them.
    revisions: u64,
    oldest: Revision,
    /// The longest common prefix of the changed keys.
    common: Vec<u8>,
}

impl Entry {
    /// Creates the entry for the revision of `first`. The caller must still add that change.
    fn new(first: &Change<'_>, selection: &Selection) -> Self {
        let revision = first.revision();
        Self {
            revision,
            run: selection.run_of(first),
            revisions: 1,
            oldest: revision,
            listed: Vec::new(),
            puts: 0,
            deletions: 0,
            common: first.key().into(),
        }
    }

    fn add(&mut self, id: ChangeId, change: &Change<'_>) {
        // Folding a revision of several keys would hide all but one of them.
        if !self.listed.is_empty() {
            self.run = None;
        }

        if change.kind() == EventKind::Put {
            self.puts += 1;
        } else {
            self.deletions += 1;
        }

        let key = change.key();
        let common = self.common.iter().zip(key).take_while(|(left, right)| left == right);
        self.common.truncate(common.count());

        if self.listed.len() < LISTED_KEYS {
            self.listed.push((key.into(), id));
        }
    }
}

/// The entries that a search has found, newest first.
#[derive(Default)]
struct Found {
    entries: Vec<Entry>,
    /// The position of each run in `entries`.
    runs: HashMap<String, usize>,
    /// The number of entries for which the page has no row yet.
    new_rows: usize,
}

impl Found {
    /// Adds an entry that is older than all others.
    fn add(&mut self, entry: Entry, selection: &Selection) {
        let counted = entry.run.as_ref().and_then(|run| selection.shown.get(run));
        if counted.is_some_and(|oldest| entry.revision >= oldest.revision()) {
            return;
        }

        if let Some(run) = &entry.run {
            if let Some(&at) = self.runs.get(run) {
                self.entries[at].revisions += 1;
                self.entries[at].oldest = entry.revision;
                return;
            }
            self.runs.insert(run.clone(), self.entries.len());
        }

        self.new_rows += usize::from(counted.is_none());
        self.entries.push(entry);
    }
}

pub(crate) fn page(node: &impl Node, Timeline { selection, until, after }: &Timeline) -> Result {
    let past = Past::open(node)?;
    let newest = past.newest().min(until.map_or(Revision::new(u64::MAX), Number::revision));
    let after = after.map_or_default(Number::revision);
    let (entries, rest) = search(&past, selection, (after, newest), PAGE_REVISIONS)?;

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

/// Returns the latest entries after one revision and up to another, for at most `limit` new rows,
/// and the revision at which the search would continue.
pub(crate) fn search(
    past: &Past,
    selection: &Selection,
    (after, mut until): (Revision, Revision),
    limit: usize,
) -> Result<(Vec<Entry>, Revision)> {
    let mut found = Found::default();
    let mut width = 1 + limit as u64;
    let deadline = Instant::now() + SEARCH_TIME;

    while Instant::now() < deadline {
        let start = Revision::new(until.get().saturating_sub(width)).max(after).max(past.oldest());
        if start >= until {
            break;
        }
        width = until.get() - start.get();

        let entries = past.count(start, until).and_then(|changes| {
            let fits = changes <= WINDOW_CHANGES || width == 1;
            fits.then(|| window(past, selection, (start, until))).transpose()
        });
        match entries {
            Ok(Some(entries)) => {
                for entry in entries.into_iter().rev() {
                    let rest = Revision::new(entry.revision.get() - 1);
                    found.add(entry, selection);
                    if found.new_rows == limit {
                        return Ok((found.entries, rest));
                    }
                }
                until = start;
                width = width.saturating_mul(2);
            }
            // The window has too many changes.
            Ok(None) => width /= 2,
            // A compaction has overtaken this window. The next one begins after it.
            Err(Failure::Compacted(_)) => std::thread::sleep(Duration::from_millis(5)),
            Err(failure) => return Err(failure),
        }
    }
    Ok((found.entries, until))
}

/// Returns an entry for each selected revision between two revisions, oldest first.
fn window(past: &Past, selection: &Selection, span: (Revision, Revision)) -> Result<Vec<Entry>> {
    let mut entries = Vec::<Entry>::new();
    past.scan(
        &selection.prefix.0,
        span,
        || Ok(()),
        |id, change| {
            if selection.excludes(change.key()) {
                return Ok(());
            }

            if entries.last().is_none_or(|it| it.revision != id.revision) {
                entries.push(Entry::new(&change, selection));
            }
            if let Some(entry) = entries.last_mut() {
                entry.add(id, &change);
            }
            Ok(())
        },
    )?;
    Ok(entries)
}

fn describe(past: &Past, entry: &Entry, deadline: Instant) -> Result {
    let mut keys = Vec::new();
    for (key, id) in &entry.listed {
        let old = past.before(*id)?;
        let new = past.after(*id)?;

        let is_compared = keys.len() < COMPARED_KEYS && Instant::now() < deadline;
        let detail = if is_compared { Detail::WithDiff } else { Detail::KindOnly };
        keys.push(describe_key(key, value(old.as_ref()), value(new.as_ref()), detail));
    }

    Ok(json!({
        "revision": entry.revision.to_string(),
        "run": entry.run,
        "revisions": entry.revisions,
        "oldest": entry.oldest.to_string(),
        "puts": entry.puts,
        "deletions": entry.deletions,
        "common": base64(&entry.common),
        "keys": keys,
    }))
}

/// How much [`describe_key`] says about a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    KindOnly,
    WithDiff,
}

/// Returns the `KeyChange` of `web/change.js`.
pub(crate) fn describe_key(
    key: &[u8],
    old: Option<&[u8]>,
    new: Option<&[u8]>,
    detail: Detail,
) -> Value {
    let kind = match (old, new) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    };

    let diff = (detail == Detail::WithDiff).then(|| diff::compare(key, old, new, Secrets::Hide));
    let is_kubernetes = old.into_iter().chain(new).any(|it| kubernetes::is_object(key, it));
    json!({ "key": base64(key), "kind": kind, "diff": diff, "isKubernetes": is_kubernetes })
}

/// Compares a key at two revisions.
pub(crate) fn compare(
    node: &impl Node,
    Comparison { key: Bytes(key), from, to, secrets }: &Comparison,
) -> Result {
    let old = key::read(node, key, Some(from.revision()))?;
    let new = key::read(node, key, Some(to.revision()))?;
    Ok(diff::compare(key, value(old.as_ref()), value(new.as_ref()), *secrets))
}

/// Returns the revision that the store had some time ago.
pub(crate) fn moment(node: &impl Node, ago: &Ago) -> Result {
    let recorded = authors::revision_ago(node, ago.millis)?;
    let revision = authors::last_audited(node, recorded, &ago.time)?.unwrap_or(recorded);
    Ok(json!({ "revision": revision.to_string() }))
}
