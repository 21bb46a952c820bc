//! Mirrors leases. A watch names only those with keys, so the source's list is polled too.

use std::collections::BTreeSet;

use kv_client::kv_proto::standby::Step;
use kv_client::kv_proto::{LeaseId, LeaseQuery, LeaseReply};

use super::Follower;
use crate::error::Result;
use crate::etcd::CONCURRENT_LEASES;

/// The maximum number of leases that one step removes.
const MAX_ENDED: usize = 10_000;

/// The TTL of a lease that has ended in the source, but whose keys the standby has yet to replay.
const ENDED_TTL_SECONDS: u64 = 1;

#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The leases that the standby has.
    present: BTreeSet<u64>,
    /// Whether `present` includes what earlier writers have granted.
    is_loaded: bool,
    /// Those whose TTL this follower has read since their last put. Any other ID may have been
    /// granted again.
    verified: BTreeSet<u64>,
    /// The leases of the last list whose TTL is still to be read.
    unread: Vec<u64>,
    /// The leases that the last list lacked, and a revision by which their keys were deleted.
    ended: Vec<u64>,
    ended_by: u64,
}

impl Follower {
    /// Makes the standby's leases equal to the source's. Reads only the TTLs that may have changed.
    pub fn sync_leases(&mut self) -> Result<()> {
        // The puts show which TTLs those are.
        self.catch_up()?;
        self.list_leases()?;
        self.follow_to(self.leases.ended_by)?;
        while self.has_pending_leases() {
            self.advance_leases()?;
        }
        Ok(())
    }

    /// Finds the work for [`advance_leases`](Self::advance_leases).
    pub(crate) fn list_leases(&mut self) -> Result<()> {
        self.load_leases()?;
        let living = BTreeSet::from_iter(self.source.lease_ids()?);
        self.leases.ended_by = self.sample()?;

        self.leases.unread = living.difference(&self.leases.verified).copied().collect();
        self.leases.ended = self.leases.present.difference(&living).copied().collect();
        Ok(())
    }

    pub(crate) fn has_pending_leases(&self) -> bool {
        !self.leases.unread.is_empty() || !self.leases.ended.is_empty()
    }

    /// Does a bounded part of the pending work, so that many leases do not delay the keys.
    pub(crate) fn advance_leases(&mut self) -> Result<()> {
        let unread = split_last(&mut self.leases.unread, CONCURRENT_LEASES);
        self.grant(&unread)?;

        if self.leases.ended.is_empty() || self.standby.revision() < self.leases.ended_by {
            return Ok(());
        }
        let ended = split_last(&mut self.leases.ended, MAX_ENDED);
        let ids = ended.iter().copied().map(LeaseId::new).collect();
        self.standby.send(Step::Leases { granted: Vec::new(), ended: ids })?;

        for id in &ended {
            self.leases.present.remove(id);
            self.leases.verified.remove(id);
        }
        Ok(())
    }

    /// Prepares the leases of a batch's puts.
    pub(super) fn grant_missing(&mut self, ids: &BTreeSet<u64>) -> Result<()> {
        // No list shows a lease that has ended and was granted again between two polls. But it has
        // lost its keys, so a put precedes any effect of its new TTL.
        for id in ids {
            self.leases.verified.remove(id);
        }

        let missing: Vec<u64> = ids.difference(&self.leases.present).copied().collect();
        missing.chunks(10 * CONCURRENT_LEASES).try_for_each(|ids| self.grant(ids))
    }

    fn grant(&mut self, ids: &[u64]) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }

        let mut granted = Vec::new();
        let mut living = Vec::new();
        for (&id, time) in ids.iter().zip(self.source.lease_times(ids)?) {
            let seconds = u64::try_from(time.granted_ttl).unwrap_or_default();
            granted.push((LeaseId::new(id), seconds.max(ENDED_TTL_SECONDS).saturating_mul(1000)));
            if seconds > 0 {
                living.push(id);
            }
        }
        self.standby.send(Step::Leases { granted, ended: Vec::new() })?;

        self.leases.present.extend(ids);
        self.leases.verified.extend(living);
        Ok(())
    }

    fn load_leases(&mut self) -> Result<()> {
        let mut after = None;
        while !self.leases.is_loaded {
            let page =
                self.standby.call(|client| client.query_leases(LeaseQuery::List { after }))?;
            let LeaseReply::Leases { ids, more } = page.reply else { break };

            after = ids.last().copied();
            self.leases.present.extend(ids.into_iter().map(LeaseId::get));
            self.leases.is_loaded = !more;
        }
        Ok(())
    }
}

fn split_last(ids: &mut Vec<u64>, max_count: usize) -> Vec<u64> {
    ids.split_off(ids.len().saturating_sub(max_count))
}
