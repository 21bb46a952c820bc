//! [`Batch`]: the changes that a standby applies in one step.

use std::collections::BTreeSet;

use kv_client::kv_proto::standby::{PART_BYTES, Step};
use kv_client::kv_proto::{ImportedChange, Revision};

use super::Follower;
use crate::error::Result;
use crate::source::Pair;

/// As in etcd's events, a deletion is a pair with version 0.
pub(super) fn is_deletion(change: &Pair) -> bool {
    change.version == 0
}

/// A batch of any size holds only one part in memory, and stages the others.
#[derive(Debug, Default)]
pub(super) struct Batch {
    unsent: Vec<u8>,
    staged_parts: u32,
    leases: BTreeSet<u64>,
    /// The revision of the last change, and the index of that change within it.
    revision: u64,
    sub: u32,
}

impl Batch {
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Returns whether the batch should end, so that it seldom needs staging.
    pub(super) fn is_full(&self) -> bool {
        self.staged_parts > 0 || self.unsent.len() >= PART_BYTES / 2
    }
}

impl Follower {
    pub(super) fn add(&mut self, batch: &mut Batch, change: &Pair) -> Result<()> {
        batch.sub = if change.modified == batch.revision { batch.sub + 1 } else { 0 };
        batch.revision = change.modified;
        if change.lease != 0 {
            batch.leases.insert(change.lease);
        }

        let put = (!is_deletion(change)).then(|| change.imported());
        ImportedChange::new(Revision::new(change.modified), batch.sub, &change.key, put)
            .encode(&mut batch.unsent);

        while batch.unsent.len() > PART_BYTES {
            let step = Step::Stage { part: batch.staged_parts };
            self.standby.send_with(step, &batch.unsent[..PART_BYTES])?;
            batch.unsent.drain(..PART_BYTES);
            batch.staged_parts += 1;
        }
        Ok(())
    }

    /// Applies and empties the batch. `step` gets the number of staged parts.
    pub(super) fn commit(&mut self, batch: &mut Batch, step: impl Fn(u32) -> Step) -> Result<()> {
        self.grant_missing(&batch.leases)?;
        self.standby.send_with(step(batch.staged_parts), &batch.unsent)?;

        // The next batch of a copy may continue the revision.
        *batch = Batch { revision: batch.revision, sub: batch.sub, ..Batch::default() };
        Ok(())
    }
}
