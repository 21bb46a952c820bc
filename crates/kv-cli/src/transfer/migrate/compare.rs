//! Verifies a migration, by comparing every pair of the cluster with the source.
//!
//! Both sides are read in key order and merged, so the comparison holds only a page of each.

use kv_client::kv_proto::{KeyValue, LeaseId};
use kv_client::{Client, Pages};

use super::source::{Pair, Scan, Selection, Source};
use crate::failure::Failure;

/// A key, and how it differs between the cluster and the source.
type Difference = (Vec<u8>, &'static str);

/// Compares the cluster with the source at `revision`. Returns `None` if the source has compacted
/// that revision.
pub(super) fn differences(
    client: &mut Client,
    source: &mut dyn Source,
    revision: u64,
) -> Result<Option<Vec<Difference>>, Failure> {
    let selected = Selection { at: revision, since: 0, keys_only: false };
    let mut differences = Vec::new();
    let mut ours = Pairs::new(client);

    let scan = source.pairs(selected, &mut |theirs| {
        while let Some(pair) = ours.next_up_to(&theirs.key)? {
            if pair.key == theirs.key {
                if pair != theirs {
                    differences.push((pair.key, "its value or its metadata differs"));
                }
                return Ok(());
            }
            differences.push((pair.key, "present only in the new store"));
        }

        differences.push((theirs.key, "missing from the new store"));
        Ok(())
    })?;
    if scan == Scan::Compacted {
        return Ok(None);
    }

    // The cluster may have keys after the last one of the source.
    while let Some(pair) = ours.next()? {
        differences.push((pair.key, "present only in the new store"));
    }
    Ok(Some(differences))
}

/// The pairs of the cluster, in key order.
struct Pairs<'a> {
    pages: Pages<'a>,
    page: std::vec::IntoIter<KeyValue>,
    /// A pair that [`next_up_to`](Self::next_up_to) has read ahead.
    next: Option<Pair>,
}

impl<'a> Pairs<'a> {
    fn new(client: &'a mut Client) -> Self {
        Self { pages: client.list(b""), page: Vec::new().into_iter(), next: None }
    }

    fn next(&mut self) -> Result<Option<Pair>, Failure> {
        if let Some(pair) = self.next.take() {
            return Ok(Some(pair));
        }

        loop {
            if let Some(pair) = self.page.next() {
                return Ok(Some(Pair {
                    key: pair.key.to_vec(),
                    value: pair.value.to_vec(),
                    created: pair.create_revision.get(),
                    modified: pair.mod_revision.get(),
                    version: pair.version,
                    lease: pair.lease.map_or(0, LeaseId::get),
                }));
            }

            let Some(page) = self.pages.next() else { return Ok(None) };
            self.page = page?.reply.kvs.into_iter();
        }
    }

    /// Returns the next pair, unless its key sorts after `key`.
    fn next_up_to(&mut self, key: &[u8]) -> Result<Option<Pair>, Failure> {
        let pair = self.next()?;
        if pair.as_ref().is_some_and(|pair| *pair.key > *key) {
            self.next = pair;
            return Ok(None);
        }
        Ok(pair)
    }
}
