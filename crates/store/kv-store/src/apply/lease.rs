//! Leases: granted, renewed and revoked by clients, and expired by ticks.
//!
//! A lease lives from the time of the store's clock at which it was granted or last renewed. The
//! leader puts a tick in front of each batch with such a command, so that this time includes all
//! that the leader has counted.
//!
//! While leases are frozen, none expires, and the thaw renews all of them. So a renewal is then
//! only a linearizable read.

use kv_proto::LimitKind;
use kv_proto::{
    Bytes, LeaseCommand, LeaseId, LeaseQuery, LeaseReply, Principal, RpcError, Setting,
};

use crate::error::Failure;
use crate::mvcc::key::Key;
use crate::mvcc::sweeps::DeletionTarget;
use crate::store::Store;
use crate::tables::cluster::ClusterState;
use crate::tables::leases::Lease;
use crate::tables::timed::{Clock, TableChange};
use crate::value_log::Record;

/// Maximum number of leases that one tick ends, and of keys that it deletes with them. The next
/// tick ends the remaining leases.
const MAX_ENDED: usize = 10_000;

/// Replaces [`MAX_ENDED`] from feature level 5 on, so that a tick takes a few milliseconds.
const MAX_ENDED_BRIEFLY: usize = 2_000;

/// The batch size of lease lookups: small enough that all stay cached until they are changed.
const RENEWED_TOGETHER: usize = 128;

/// The number of leases, and of their changes since the store was opened: for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseCounts {
    pub live: u64,
    pub granted: u64,
    /// Renewals of leases that existed.
    pub renewed: u64,
    /// Leases that have ended, for whatever reason.
    pub ended: u64,
    /// Leases that have ended because they were not renewed.
    pub expired: u64,
}

impl Store {
    pub fn lease_counts(&self) -> LeaseCounts {
        LeaseCounts { live: self.replicated.timed.leases.len() as u64, ..self.local.lease_counts }
    }

    pub fn clock(&self) -> Clock {
        let clock = self.replicated.timed.clock();
        let next_end = clock.next_end.filter(|_| !self.has_foreign_leases());
        Clock { next_end, is_frozen: self.replicated.cluster.are_leases_frozen, ..clock }
    }

    /// Returns whether the holders renew their leases in another store, so that none expires here.
    fn has_foreign_leases(&self) -> bool {
        self.replicated.cluster.is_importing || self.is_closed_standby()
    }

    /// Returns the reply to a renewal if the leases are frozen. Changes nothing.
    pub fn renew_frozen(&self, ids: &[LeaseId]) -> Option<LeaseReply> {
        if !self.replicated.cluster.are_leases_frozen || self.is_closed_standby() {
            return None;
        }

        let ttl = |id: &LeaseId| self.replicated.timed.leases.get(*id).map_or(0, |lease| lease.ttl);
        Some(LeaseReply::Renewed { ttl_millis: ids.iter().map(ttl).collect() })
    }

    pub(super) fn freeze_leases(&mut self) {
        self.set_cluster(ClusterState { are_leases_frozen: true, ..self.replicated.cluster });
    }

    /// Ends a freeze. All TTLs restart, because renewals were not recorded during the freeze.
    pub(super) fn thaw_leases(&mut self) {
        if self.replicated.cluster.are_leases_frozen {
            self.change_table(TableChange::AllRenewed);
        }
        self.set_cluster(ClusterState { are_leases_frozen: false, ..self.replicated.cluster });
    }

    /// Executes a query about leases. `leader_time` is the time of the store's clock plus what the
    /// leader has counted since the last tick.
    pub fn find_lease(&self, query: &LeaseQuery, leader_time: u64) -> LeaseReply {
        let leases = &self.replicated.timed.leases;
        let page_size = self.replicated.limits.max_reply_pairs.max(1) as usize;

        match *query {
            LeaseQuery::TimeToLive { id, keys } => {
                let Some(Lease { ttl, ends_at }) = leases.get(id) else {
                    return LeaseReply::Unknown;
                };

                let now = self.replicated.timed.now.max(leader_time);
                let (keys, more) = if keys { self.lease_keys(id, b"") } else { Default::default() };
                let is_frozen =
                    self.replicated.cluster.are_leases_frozen || self.is_closed_standby();
                let ends_at = if is_frozen { u64::MAX } else { ends_at };
                let remaining_millis = ends_at.saturating_sub(now).min(ttl);
                LeaseReply::Remaining { granted_millis: ttl, remaining_millis, keys, more }
            }
            LeaseQuery::List { after } => {
                let mut all = leases.ids_after(after);
                let ids = all.by_ref().take(page_size).collect();
                LeaseReply::Leases { ids, more: all.next().is_some() }
            }
            LeaseQuery::Expiries { after } => {
                let mut all =
                    leases.ids_after(after).filter_map(|id| Some((id, leases.get(id)?.ends_at)));
                let page = all.by_ref().take(page_size).collect();
                LeaseReply::Expiries { leases: page, more: all.next().is_some() }
            }
            _ => LeaseReply::Unknown,
        }
    }

    /// Returns the keys of a lease behind `after`, as many as fit into a reply, and whether there
    /// are more.
    pub fn lease_keys(&self, id: LeaseId, after: &[u8]) -> (Vec<Bytes>, bool) {
        let max_keys = self.replicated.limits.max_reply_pairs as usize;
        let mut left_bytes = self.replicated.limits.max_reply_bytes as usize;
        let mut keys = Vec::new();

        for key in self.keys_of_lease(id, after) {
            if keys.len() >= max_keys || key.len() > left_bytes {
                return (keys, true);
            }
            left_bytes -= key.len();
            keys.push(key.into());
        }
        (keys, false)
    }

    pub(super) fn change_leases(
        &mut self,
        principal: Principal,
        command: &LeaseCommand,
    ) -> Result<LeaseReply, Failure> {
        let now = self.replicated.timed.now;
        match *command {
            LeaseCommand::Grant { id: None, .. } => Err(RpcError::MissingLeaseId.into()),
            LeaseCommand::Grant { id: Some(id), .. }
                if self.replicated.timed.leases.get(id).is_some() =>
            {
                Ok(LeaseReply::Exists { id })
            }
            LeaseCommand::Grant { id: Some(id), ttl_millis } => {
                self.check_lease_limit(1)?;
                self.local.lease_counts.granted += 1;
                self.change_table(TableChange::Lease(id, Lease::renewed(ttl_millis, now)));
                if let Some(user) =
                    principal.user_id().filter(|_| self.replicated.auth.is_enabled())
                {
                    self.change_table(TableChange::Granter { lease: id, user });
                }
                Ok(LeaseReply::Granted { id, ttl_millis })
            }
            LeaseCommand::Renew { ref ids } => {
                Ok(LeaseReply::Renewed { ttl_millis: self.renew(ids) })
            }
            LeaseCommand::Revoke { id } if self.replicated.timed.leases.get(id).is_none() => {
                Err(RpcError::LeaseNotFound { lease: id }.into())
            }
            LeaseCommand::Revoke { id } => {
                Ok(LeaseReply::Revoked { deleted: self.end_leases(&[id]) })
            }
        }
    }

    /// The limit is part of the replicated state, so every replica rejects the same grants.
    pub(super) fn check_lease_limit(&self, added: usize) -> Result<(), RpcError> {
        let count = (self.replicated.timed.leases.len() + added) as u64;
        let limit = self.settings().limit(Setting::MaxLeases);
        if count <= limit {
            return Ok(());
        }
        Err(LimitKind::Leases.exceeded(count, limit))
    }

    /// Renews leases. Returns the TTL of each, or 0 for a lease that does not exist.
    fn renew(&mut self, ids: &[LeaseId]) -> Vec<u64> {
        let mut ttl_millis = Vec::with_capacity(ids.len());
        for ids in ids.chunks(RENEWED_TOGETHER) {
            for (id, lease) in ids.iter().zip(self.replicated.timed.leases.get_all(ids)) {
                ttl_millis.push(lease.map_or(0, |lease| lease.ttl));
                let Some(Lease { ttl, .. }) = lease else { continue };
                self.change_table(TableChange::Lease(
                    *id,
                    Lease::renewed(ttl, self.replicated.timed.now),
                ));
                self.local.lease_counts.renewed += 1;
            }
        }
        ttl_millis
    }

    /// Advances the clock, and ends the leases that it has reached. Those beyond [`MAX_ENDED`] can
    /// still be renewed before the next tick.
    pub(super) fn tick(&mut self, millis: u64) {
        let now = self.replicated.timed.now.saturating_add(millis);
        self.change_table(TableChange::Time(now));
        if self.has_foreign_leases() || self.replicated.cluster.are_leases_frozen {
            return;
        }

        let has_own_revisions = self.rules().expires_leases_separately();
        let max_ended = if has_own_revisions { MAX_ENDED_BRIEFLY } else { MAX_ENDED };
        let mut ended: Vec<_> = self.replicated.timed.leases.ended(now).take(max_ended).collect();

        // The keys are limited too. The lease that crosses the limit is the last to expire.
        let mut keys = 0;
        ended.retain(|id| {
            if keys >= max_ended {
                return false;
            }
            keys += self.count_keys_of_lease(*id);
            true
        });
        self.local.lease_counts.expired += ended.len() as u64;

        if has_own_revisions {
            // A watch cannot resume inside a revision, and etcd's clients get it as one message.
            let before = self.replicated.revision;
            for id in ended {
                if self.replicated.revision > before
                    && self.local.final_revision == Some(self.replicated.revision)
                {
                    self.local.is_cut_short = true;
                    break;
                }
                self.end_leases(&[id]);
            }
        } else {
            // An entry from below feature level 5 ends all these leases in one revision.
            self.end_leases(&ended);
        }

        self.forget_old_outcomes();
    }

    /// Ends leases, and deletes all their keys with one revision, in the order of the keys. Returns
    /// the number of deleted keys.
    fn end_leases(&mut self, ended: &[LeaseId]) -> u64 {
        let count = ended.iter().map(|id| self.count_keys_of_lease(*id)).sum();
        if count > 0 {
            self.replicated.revision = self.replicated.revision.next();
        }

        if let [id] = *ended
            && self.defers(count)
        {
            let keys = self.leased_keys.take(id);
            self.delete_later(DeletionTarget::Lease(id, keys), count, 0);
        } else {
            let keys = ended.iter().flat_map(|id| self.leased_keys.of(*id, b""));
            let mut keys: Vec<Key> = keys.map(Key::from).collect();
            keys.sort_unstable();

            let modified = self.replicated.revision;
            for (sub, key) in (0..).zip(&keys) {
                let key = key.as_slice();
                // A key with a lease exists, so this finds it.
                let id = self.index.find_or_insert(key, None);
                self.change(id, &Record { modified, sub, key, put: None });
            }
        }

        for id in ended {
            self.change_table(TableChange::LeaseEnded(*id));
        }
        self.local.lease_counts.ended += ended.len() as u64;
        count as u64
    }
}
