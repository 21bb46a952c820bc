//! Verifies a migration, by comparing every pair of the cluster with the source.
//!
//! Both sides are read in key order and merged, so the comparison holds only a page of each.

use kv_client::kv_proto::{KeyValue, LeaseId, Range, Revision, RpcError};
use kv_client::{Client, Pages};

use crate::error::{Error, Result};
use crate::source::{Pair, Scan, Selection, Source};

/// The number of keys that a report names.
pub(crate) const MAX_EXAMPLES: usize = 10;

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    pub revision: u64,
    pub count: u64,
    /// The first keys, each with how it differs.
    pub examples: Vec<(Vec<u8>, &'static str)>,
}

/// Compares both stores at `revision`. Returns `None` if either has compacted that revision.
pub fn differences(
    client: &mut Client,
    source: &mut dyn Source,
    revision: u64,
) -> Result<Option<Differences>> {
    let mut found = Differences { revision, ..Differences::default() };
    let scan = join(client, revision, source, revision, &mut |joined| {
        let example = match joined {
            Joined::Both { ours, theirs } if ours == theirs => return Ok(()),
            Joined::Both { ours, .. } => (ours.key, "its value or its metadata differs"),
            Joined::Ours(pair) => (pair.key, "present only in the new store"),
            Joined::Theirs(pair) => (pair.key, "missing from the new store"),
        };

        found.count += 1;
        if found.examples.len() < MAX_EXAMPLES {
            found.examples.push(example);
        }
        Ok(())
    });

    match scan {
        Err(Error::Standby(error))
            if matches!(error.rpc_error(), Some(RpcError::Compacted { .. })) =>
        {
            Ok(None)
        }
        scan => Ok((scan? == Scan::Complete).then_some(found)),
    }
}

/// One key in the cluster (ours) and in the source (theirs).
pub(crate) enum Joined {
    Both { ours: Pair, theirs: Pair },
    Ours(Pair),
    Theirs(Pair),
}

/// Calls `take` for every key that either store has at its revision.
pub(crate) fn join(
    client: &mut Client,
    our_revision: u64,
    source: &mut dyn Source,
    their_revision: u64,
    take: &mut dyn FnMut(Joined) -> Result<()>,
) -> Result<Scan> {
    let selected = Selection { at: their_revision, since: 0, keys_only: false };
    let mut our_pairs = Pairs::new(client, our_revision);

    let scan = source.pairs(selected, &mut |theirs| {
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
struct Pairs<'a> {
    pages: Pages<'a>,
    page: std::vec::IntoIter<KeyValue>,
    /// A pair that [`next_up_to`](Self::next_up_to) has read ahead.
    next: Option<Pair>,
}

impl<'a> Pairs<'a> {
    fn new(client: &'a mut Client, revision: u64) -> Self {
        let mut range = Range::prefix(b"");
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
