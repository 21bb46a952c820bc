//! Imports: the content of another store is taken over with its revisions.
//!
//! A migration, for example from etcd, sends the content as a series of [`Import`] batches through
//! the Raft log. Only a store without any write accepts the first batch. The store then rejects
//! ordinary writes until the batch that has `is_last` set.

use std::collections::BTreeMap;

use kv_proto::span::Span;
use kv_proto::{Import, ImportedChange, ImportedPut, LeaseChange, Revision, RpcError};

use crate::error::Failure;
use crate::read::counts::Counts;
use crate::store::Store;
use crate::tables::cluster::ClusterState;
use crate::tables::timed::TableChange;
use crate::value_log::{PutRecord, Record};

impl Store {
    /// Makes the changes of an import, or none of them. What the other store was at earlier
    /// revisions is not known, so only the current revision can be read.
    pub(super) fn import(&mut self, import: &Import<'_>) -> Result<(), Failure> {
        let current = self.replicated.revision;
        if !self.replicated.cluster.is_importing && current > Revision::FRESH {
            let reason = format!(
                "only a store without any write can import, and this one is at revision \
                 {current}: import into a new cluster"
            );
            return Err(RpcError::invalid(reason).into());
        }

        self.check_import(import)?;
        self.copy_without_history(import);
        Ok(())
    }

    /// Makes the [checked](Self::check_import) changes of an import.
    pub(super) fn copy_without_history(&mut self, import: &Import<'_>) {
        for change in &import.changes {
            self.replicated.revision = change.revision;
            // Discard the history before this change, because it may be incomplete.
            self.links.compact(change.revision);
            self.copy(change);
        }

        self.replicated.revision = import.revision;
        // The cached key counts of ranges assume that a revision never changes. But this batch may
        // have continued the last revision of the previous batch.
        self.local.counts = Counts::default();
        self.links.jump_to(self.replicated.revision);

        // If nothing awaits the clock, there is no lease to renew.
        if import.is_last && self.replicated.timed.clock().is_awaited {
            // Renew all leases, because their owners have yet to find this cluster.
            self.change_table(TableChange::AllRenewed);
        }
        self.set_cluster(ClusterState { is_importing: !import.is_last, ..self.replicated.cluster });
    }

    /// Makes a change that another store has made. Ignores the deletion of a missing key.
    pub(crate) fn copy(&mut self, change: &ImportedChange<'_>) {
        let ImportedChange { revision: modified, sub, key, put, .. } = *change;
        let put = put.map(|put| {
            let ImportedPut { create_revision: created, version, lease, value, .. } = put;
            PutRecord { created, version, lease, value, shared: None }
        });

        let id = match put {
            Some(_) => Some(self.index.find_or_insert(key, None)),
            None => self.index.find(key),
        };
        if let Some(id) = id {
            self.change(id, &Record { modified, sub, key, put });
        }
    }

    /// Checks that the changes can follow those that the store has.
    pub(super) fn check_import(&self, import: &Import<'_>) -> Result<(), RpcError> {
        let current = self.replicated.revision;
        let first = import.changes.first().map_or(import.revision, |change| change.revision);
        if first < current {
            return Err(RpcError::invalid(format!(
                "the store has imported everything before revision {current}: continue there, not \
                 at revision {first}"
            )));
        }

        // The revision of the last change of each key, and whether the key exists since.
        let mut changed = BTreeMap::new();
        for ImportedChange { revision, key, put, .. } in &import.changes {
            if let Some(lease) = put.and_then(|put| put.lease) {
                self.check_lease(LeaseChange::Attach(lease))?;
            }

            let (last, exists) = changed.remove(key).unwrap_or_else(|| {
                self.index.last_changes(Span::One(key)).next().unwrap_or((Revision::ZERO, false))
            });
            if last >= *revision {
                return Err(RpcError::invalid(format!(
                    "revision {revision} changes the key \"{}\" twice",
                    key.escape_ascii()
                )));
            }
            if put.is_none() && !exists {
                return Err(RpcError::invalid(format!(
                    "revision {revision} deletes the key \"{}\", which does not exist",
                    key.escape_ascii()
                )));
            }
            changed.insert(*key, (*revision, put.is_some()));
        }
        Ok(())
    }
}
