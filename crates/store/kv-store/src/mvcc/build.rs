//! Builds the index of a state from its records.
//!
//! The builder takes the records in order, as the running store did. So a restart needs no more
//! memory than that store had, however many versions a key has.
//!
//! A *link* leads from a record to the previous record of the same key (`mvcc::links`).

use kv_proto::Revision;

use super::index::Index;
use super::links::Links;
use super::version::Version;
use crate::value_log::ancestry::Ancestry;
use crate::value_log::{BadRecord, Checkpoint, LiveRecord};

#[derive(Debug, Default)]
pub(crate) struct Builder {
    index: Index,
    /// `None` until the first record that needs a link.
    links: Option<Links>,
    ancestry: Ancestry,
    has_leases: bool,
}

#[derive(Debug)]
pub(crate) struct Built {
    pub(crate) index: Index,
    pub(crate) links: Links,
    pub(crate) ancestry: Ancestry,
    /// Whether a key may be attached to a lease.
    pub(crate) has_leases: bool,
}

impl Builder {
    /// Adds the next records of the state at `checkpoint`.
    pub(crate) fn add(
        &mut self,
        checkpoint: &Checkpoint,
        records: &[LiveRecord<'_>],
    ) -> Result<(), BadRecord> {
        let keys: Vec<_> = records.iter().map(|live| live.record.key).collect();
        let mut hints = self.index.hints(&keys).into_iter();

        for &LiveRecord { seq, record, value_bytes } in records {
            let key = record.key;
            let revision = record.modified;
            if revision <= Revision::FRESH || revision > checkpoint.revision {
                return Err((seq, "has a revision that the state does not have"));
            }

            let id = self.index.find_or_insert(key, hints.next());
            let old = self.index.history(id).latest.as_ref();
            if old.is_some_and(|old| old.modified >= revision) {
                return Err((seq, "is older than the one before it"));
            }
            let superseded = old.filter(|old| old.is_live()).map(|old| old.seq);
            // The version that a compacted deletion has ended may be gone (`Links::release`).
            let may_be_released = old.is_none() && revision <= checkpoint.compacted;
            if record.put.is_none() && superseded.is_none() && !may_be_released {
                return Err((seq, "deletes a key that does not exist"));
            }

            let is_recent = revision >= checkpoint.compacted;
            if is_recent {
                self.ancestry.push(seq, revision, superseded);
            }
            self.has_leases |= record.put.is_some_and(|put| put.lease.is_some());

            let version = Version::with_length(&record, seq, value_bytes);
            if is_recent || old.is_some() || record.put.is_none() {
                let links = self.links.get_or_insert_with(|| Links::new(checkpoint.compacted, seq));
                links.pad(seq);
                self.index.set_latest(id, key, version, links);
            } else {
                self.index.set_only(id, key, version);
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self, checkpoint: &Checkpoint) -> Built {
        let Self { index, links, ancestry, has_leases } = self;
        let Checkpoint { compacted, next_seq, .. } = *checkpoint;
        let mut links = links.unwrap_or_else(|| Links::new(compacted, next_seq));
        links.pad(next_seq);
        Built { index, links, ancestry, has_leases }
    }
}
