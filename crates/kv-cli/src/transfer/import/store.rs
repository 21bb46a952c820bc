//! Writes entries to the cluster in their order, many per transaction.

use std::collections::HashSet;
use std::mem;

use kv_client::kv_proto::{ExitCode, LeaseId, Operation, Revision, Transaction};
use kv_client::{Client, Error};

use super::entry::Entry;
use crate::failure::{Failure, is_lease_missing};
use crate::keys::batch::{MAX_IMPORT_BYTES, MAX_IMPORT_KEYS};
use crate::keys::receipt::Receipt;
use crate::{escape, output};

/// Collects entries, and stores them when a transaction is full.
pub(super) struct Store<'a> {
    client: &'a mut Client,
    receipt: &'a mut Receipt,
    /// The entries for the next transaction.
    batch: Vec<Entry>,
    batch_bytes: usize,
    granted: HashSet<LeaseId>,
    /// The number of stored keys that have a lease.
    leased: usize,
    /// The number of keys that were skipped because their lease does not exist.
    pub(super) expired: usize,
}

impl<'a> Store<'a> {
    pub(super) fn new(client: &'a mut Client, receipt: &'a mut Receipt) -> Self {
        let (batch, granted) = (Vec::new(), HashSet::new());
        Self { client, receipt, batch, batch_bytes: 0, granted, leased: 0, expired: 0 }
    }

    /// Adds an entry. Returns whether all earlier ones are stored now.
    pub(super) fn add(&mut self, entry: Entry) -> Result<bool, Failure> {
        let size_bytes = entry.key.len() + entry.value.len();
        let fits = self.batch.is_empty()
            || self.batch.len() < MAX_IMPORT_KEYS
                && self.batch_bytes + size_bytes <= MAX_IMPORT_BYTES
                // A transaction can put a key only once.
                && self.batch.iter().all(|other| other.key != entry.key);
        if !fits {
            self.flush()?;
        }
        self.batch_bytes += size_bytes;
        self.batch.push(entry);
        Ok(!fits)
    }

    /// Stores the entries that have been added.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.batch_bytes = 0;
        let batch = mem::take(&mut self.batch);
        self.store(&batch)
    }

    fn store(&mut self, entries: &[Entry]) -> Result<(), Failure> {
        let Some(first) = entries.first() else { return Ok(()) };
        let mut result = self.write(entries);
        if entries.len() == 1 && result.as_ref().is_err_and(is_lease_missing) {
            if first.grant().is_none() {
                self.expired += 1;
                return Ok(());
            }
            // The import has outlasted the lease, which `write` now grants again.
            self.granted.retain(|id| Some(*id) != first.lease);
            result = self.write(entries);
        }
        match result {
            Ok(revision) => {
                self.receipt.add(revision, entries.iter().map(|entry| &*entry.key));
                self.leased += entries.iter().filter(|entry| entry.lease.is_some()).count();
                Ok(())
            }
            Err(error) if !matches!(error.exit_code(), ExitCode::Usage | ExitCode::NotFound) => {
                Err(Failure::Write(error))
            }
            Err(error) if entries.len() == 1 => {
                let place =
                    format!("line {} has the key {}", first.line, escape::abridged(&first.key));
                Err(Failure::Partial(Box::new(Failure::Write(error)), place))
            }
            // The transaction was rejected and changed nothing. Halving it gets below the cluster's
            // `max-txn-ops`, or isolates the entry that is at fault.
            Err(_) => {
                entries.chunks(entries.len().div_ceil(2)).try_for_each(|half| self.store(half))
            }
        }
    }

    fn write(&mut self, entries: &[Entry]) -> Result<Revision, Error> {
        for entry in entries {
            if let (Some(id), Some(grant)) = (entry.lease, entry.grant())
                && !self.granted.contains(&id)
            {
                // This leaves an existing lease unchanged.
                self.client.change_leases(&grant)?;
                self.granted.insert(id);
            }
        }
        // A transaction's overhead could push the largest values over the request size limit.
        if let [entry] = entries {
            let answer = self.client.with_long_values(|client| client.put_with(entry.put()))?;
            return Ok(answer.header.revision);
        }
        let puts: Vec<Operation<'_>> = entries.iter().map(|entry| entry.put().into()).collect();
        Ok(self.client.transaction(&Transaction::new([], puts))?.header.revision)
    }

    pub(super) fn report_leases(&self) {
        let Self { leased, expired, .. } = *self;
        if leased > 0 {
            output::warn(&format!(
                "keys with a lease expire unless it is renewed: {leased} imported"
            ));
        }
        if expired > 0 {
            output::warn(&format!(
                "keys whose lease has expired or is not in this cluster were skipped: {expired}; \
                 to store them without a lease, add --ignore-leases"
            ));
        }
    }
}
