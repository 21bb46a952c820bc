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
pub(super) struct Writer<'a> {
    client: &'a mut Client,
    receipt: &'a mut Receipt,
    /// The entries for the next transaction.
    batch: Vec<Entry>,
    batch_bytes: usize,
    /// The leases that this import has already granted.
    granted: HashSet<LeaseId>,
    /// The number of stored keys that have a lease.
    leased: usize,
    /// The number of keys that were skipped because their lease does not exist.
    pub(super) expired: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(client: &'a mut Client, receipt: &'a mut Receipt) -> Self {
        Self {
            client,
            receipt,
            batch: Vec::new(),
            batch_bytes: 0,
            granted: HashSet::new(),
            leased: 0,
            expired: 0,
        }
    }

    /// Adds an entry. Returns whether all earlier ones are stored now.
    pub(super) fn add(&mut self, entry: Entry) -> Result<bool, Failure> {
        let size_bytes = entry.key.len() + entry.value.len();
        let must_flush = !self.batch.is_empty() && !self.has_space_for(&entry.key, size_bytes);
        if must_flush {
            self.flush()?;
        }

        self.batch_bytes += size_bytes;
        self.batch.push(entry);
        Ok(must_flush)
    }

    fn has_space_for(&self, key: &[u8], size_bytes: usize) -> bool {
        // A transaction can put a key only once.
        self.batch.len() < MAX_IMPORT_KEYS
            && self.batch_bytes + size_bytes <= MAX_IMPORT_BYTES
            && self.batch.iter().all(|other| other.key != key)
    }

    /// Stores the entries that have been added.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.batch_bytes = 0;
        let batch = mem::take(&mut self.batch);
        self.store(&batch)
    }

    /// Stores entries in one transaction, or in smaller ones if the cluster rejects that.
    fn store(&mut self, entries: &[Entry]) -> Result<(), Failure> {
        let Some(first) = entries.first() else { return Ok(()) };

        let mut result = self.write(entries);
        if entries.len() == 1 && result.as_ref().is_err_and(is_lease_missing) {
            // Without a TTL, the missing lease cannot be created, so its key is skipped.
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
            // The entries are not at fault, so smaller transactions would not help.
            Err(error) if !matches!(error.exit_code(), ExitCode::Usage | ExitCode::NotFound) => {
                Err(Failure::Write(error))
            }
            Err(error) if entries.len() == 1 => {
                let place =
                    format!("line {} has the key {}", first.line, escape::abridged(&first.key));
                Err(Failure::Write(error).with_advice(place))
            }
            // The transaction was rejected and changed nothing. Halving it gets below the cluster's
            // `max-txn-ops`, or isolates the entry that is at fault.
            Err(_) => {
                entries.chunks(entries.len().div_ceil(2)).try_for_each(|half| self.store(half))
            }
        }
    }

    /// Grants the leases that the entries need, and writes the entries atomically.
    fn write(&mut self, entries: &[Entry]) -> Result<Revision, Error> {
        for entry in entries {
            if let Some(id) = entry.lease
                && let Some(grant) = entry.grant()
                && !self.granted.contains(&id)
            {
                // This leaves an existing lease unchanged.
                self.client.change_leases(&grant)?;
                self.granted.insert(id);
            }
        }

        // A transaction's overhead could push the largest values over the request size limit.
        if let [entry] = entries {
            let response = self.client.with_long_values(|client| client.put_with(entry.put()))?;
            return Ok(response.header.revision);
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
