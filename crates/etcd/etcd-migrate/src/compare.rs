//! Verifies a migration, by comparing every pair of the cluster with the source.
//!
//! Both sides are read in key order and merged, so the comparison holds only a page of each.

use std::thread;
use std::time::{Duration, Instant};

use etcd_messages::RangeRequest;
use kv_client::kv_proto::{KeyValue, LeaseId, Limits, Range, Revision, RpcError, prefix_end};
use kv_client::{Client, Pages};

use crate::error::{Error, Result};
use crate::etcd::Etcd;
use crate::pages::{MAX_PAGE_VALUES, NO_END, PAGE_BYTES};
use crate::source::{Pair, Scan, Selection, Source, TakePair};

/// The number of keys that a report names.
pub(crate) const MAX_EXAMPLES: usize = 10;

/// How long a page waits for a standby that lags, or is copying.
const MAX_WAIT: Duration = Duration::from_mins(1);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often in a row the standby may compact the revision of a page.
const MAX_ATTEMPTS: usize = 10;

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// Every key was compared at this revision, or at a later one.
    pub revision: u64,
    pub count: u64,
    /// The first keys, each with how it differs.
    pub examples: Vec<(Vec<u8>, &'static str)>,
}

impl Differences {
    fn add(&mut self, joined: Joined) {
        let example = match joined {
            Joined::Both { ours, theirs } if ours == theirs => return,
            Joined::Both { ours, .. } => (ours.key, "its value or its metadata differs"),
            Joined::Ours(pair) => (pair.key, "present only in the new store"),
            Joined::Theirs(pair) => (pair.key, "missing from the new store"),
        };

        self.count += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(example);
        }
    }
}

/// Compares both stores at `revision`. Returns `None` if either has compacted that revision.
pub fn differences(
    client: &mut Client,
    source: &mut dyn Source,
    revision: u64,
) -> Result<Option<Differences>> {
    if let Some(source) = source.as_running() {
        let mut walk = Walk::new(client, source, revision);
        while let Some(key) = walk.next_key.clone() {
            if with_compaction(walk.compare_page(&key, Some(revision)))? == Scan::Compacted {
                return Ok(None);
            }
        }
        return Ok(Some(walk.found));
    }

    let mut found = Differences { revision, ..Differences::default() };
    let selected = Selection { at: revision, since: 0, keys_only: false };
    let ours = Pairs::new(client, Range::prefix(b""), revision);

    let scan = join(ours, |take| source.pairs(selected, take), &mut |joined| {
        found.add(joined);
        Ok(())
    });
    Ok((with_compaction(scan)? == Scan::Complete).then_some(found))
}

/// Compares a standby with its source while a mirror feeds it, and leaves the source idle for half
/// of the time.
///
/// The source reads each page at its current revision, which no compaction can take away. The
/// standby's history then supplies the same keys at that same revision, so that concurrent writes
/// neither cause a difference nor hide one.
pub(crate) fn while_following(client: &mut Client, source: &mut Etcd) -> Result<Differences> {
    let revision = wait_for_revision(client, 0)?;
    let mut walk = Walk::new(client, source, revision);

    let mut attempts = 0;
    while let Some(key) = walk.next_key.clone() {
        match with_compaction(walk.compare_page(&key, None))? {
            Scan::Complete => attempts = 0,
            Scan::Compacted => attempts += 1,
        }
        thread::sleep(walk.source_time);

        if attempts == MAX_ATTEMPTS {
            let why =
                "the standby compacts faster than it can be compared: keep more history in it";
            return Err(Error::other(why));
        }
    }
    Ok(walk.found)
}

/// A comparison with a running source. The cluster knows the sizes of the values, so the pages can
/// be much longer than those of a [`Pager`](crate::pages::Pager).
struct Walk<'a> {
    client: &'a mut Client,
    source: &'a mut Etcd,
    found: Differences,
    /// The start of the next page, unless all keys have been compared.
    next_key: Option<Vec<u8>>,
    /// Falls when the source rejects a page.
    page_bytes: usize,
    /// How long the source has worked on the last page.
    source_time: Duration,
}

impl<'a> Walk<'a> {
    fn new(client: &'a mut Client, source: &'a mut Etcd, revision: u64) -> Self {
        Self {
            client,
            source,
            found: Differences { revision, ..Differences::default() },
            next_key: Some(vec![0]),
            page_bytes: PAGE_BYTES,
            source_time: Duration::ZERO,
        }
    }

    /// Compares at the revision `at`, or else at the source's current one. Advances only if the
    /// page is complete.
    fn compare_page(&mut self, key: &[u8], at: Option<u64>) -> Result<Scan> {
        // The cluster limits a page by bytes. The same range has about that size in the source.
        let mut range = Range::new(storable(key), NO_END.to_vec());
        range.options.max_bytes = self.page_bytes.try_into().ok();
        let ours = self.client.range(&range)?.reply;
        let end = ours.next_key.map(|key| key.to_vec());
        let limit = ours.kvs.len() + MAX_PAGE_VALUES;
        drop(ours.kvs);

        let request = RangeRequest {
            key: key.to_vec().into(),
            range_end: end.as_deref().unwrap_or(NO_END).to_vec().into(),
            revision: at.unwrap_or_default().cast_signed(),
            ..RangeRequest::default()
        };
        let started = Instant::now();
        let Some(page) = self.source.page(&request, limit)? else { return Ok(Scan::Compacted) };
        self.source_time = started.elapsed();
        let end = page.next_key().or(end);
        let page_bytes = page.next_target(self.page_bytes);

        if at.is_none() {
            wait_for_revision(self.client, page.revision)?;
        }
        let range = Range::new(storable(key), storable(end.as_deref().unwrap_or(NO_END)));
        let ours = Pairs::new(self.client, range, at.unwrap_or(page.revision));
        let feed = |take: &mut TakePair<'_>| {
            page.pairs.into_iter().try_for_each(take).map(|()| Scan::Complete)
        };
        let mut found = self.found.clone();
        join(ours, feed, &mut |joined| {
            found.add(joined);
            Ok(())
        })?;

        self.found = found;
        self.next_key = end;
        self.page_bytes = page_bytes;
        Ok(Scan::Complete)
    }
}

/// Returns the first key from `key` on that is short enough for a cluster.
fn storable(key: &[u8]) -> Vec<u8> {
    match key.split_at_checked(Limits::highest().max_key_bytes as usize) {
        Some((longest, [_, ..])) => prefix_end(longest),
        _ => key.to_vec(),
    }
}

/// Waits until the standby has completed `revision`, and returns its own. A copy that begins later
/// compacts that revision, so no read of it can see an incomplete state.
fn wait_for_revision(client: &mut Client, revision: u64) -> Result<u64> {
    let started = Instant::now();
    while started.elapsed() < MAX_WAIT {
        let answer = client.standby()?;
        let is_copying = answer.reply.standby.is_some_and(|state| state.is_copying);
        let reached = answer.header.revision.get();
        if reached >= revision && !is_copying {
            return Ok(reached);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(Error::other("the standby lags too far behind etcd for a comparison"))
}

/// Treats a compaction of the cluster like one of the source.
fn with_compaction(result: Result<Scan>) -> Result<Scan> {
    match result {
        Err(Error::Standby(error))
            if matches!(error.rpc_error(), Some(RpcError::Compacted { .. })) =>
        {
            Ok(Scan::Compacted)
        }
        result => result,
    }
}

/// One key in the cluster (ours) and in the source (theirs).
pub(crate) enum Joined {
    Both { ours: Pair, theirs: Pair },
    Ours(Pair),
    Theirs(Pair),
}

/// Calls `take` for every key that either store has. `feed` supplies the source's pairs.
pub(crate) fn join(
    mut our_pairs: Pairs<'_>,
    feed: impl FnOnce(&mut TakePair<'_>) -> Result<Scan>,
    take: &mut dyn FnMut(Joined) -> Result<()>,
) -> Result<Scan> {
    let scan = feed(&mut |theirs| {
        while let Some(ours) = our_pairs.next_up_to(&theirs.key)? {
            if ours.key == theirs.key {
                return take(Joined::Both { ours, theirs });
            }
            take(Joined::Ours(ours))?;
        }
        take(Joined::Theirs(theirs))
    })?;
    if scan == Scan::Compacted {
        return Ok(scan);
    }

    // The cluster may have keys after the last one of the source.
    while let Some(ours) = our_pairs.next()? {
        take(Joined::Ours(ours))?;
    }
    Ok(scan)
}

impl From<KeyValue> for Pair {
    fn from(pair: KeyValue) -> Self {
        Self {
            key: pair.key.to_vec(),
            value: pair.value.to_vec(),
            created: pair.create_revision.get(),
            modified: pair.mod_revision.get(),
            version: pair.version,
            lease: pair.lease.map_or(0, LeaseId::get),
        }
    }
}

/// The pairs of the cluster, in key order.
pub(crate) struct Pairs<'a> {
    pages: Pages<'a>,
    page: std::vec::IntoIter<KeyValue>,
    /// A pair that [`next_up_to`](Self::next_up_to) has read ahead.
    next: Option<Pair>,
}

impl<'a> Pairs<'a> {
    pub(crate) fn new(client: &'a mut Client, mut range: Range, revision: u64) -> Self {
        range.options.revision = Some(Revision::new(revision));
        Self { pages: client.pages(range), page: Vec::new().into_iter(), next: None }
    }

    fn next(&mut self) -> Result<Option<Pair>> {
        if let Some(pair) = self.next.take() {
            return Ok(Some(pair));
        }

        loop {
            if let Some(pair) = self.page.next() {
                return Ok(Some(pair.into()));
            }

            let Some(page) = self.pages.next() else { return Ok(None) };
            self.page = page?.reply.kvs.into_iter();
        }
    }

    /// Returns the next pair, unless its key sorts after `key`.
    fn next_up_to(&mut self, key: &[u8]) -> Result<Option<Pair>> {
        let pair = self.next()?;
        if pair.as_ref().is_some_and(|pair| *pair.key > *key) {
            self.next = pair;
            return Ok(None);
        }
        Ok(pair)
    }
}
