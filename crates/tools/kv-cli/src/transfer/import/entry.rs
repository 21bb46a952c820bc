//! [`Entry`]: one key to import, independent of the file format that it came from.

use std::os::unix::ffi::OsStrExt;

use kv_client::Client;
use kv_client::kv_proto::{Command, LeaseChange, LeaseCommand, LeaseId, Limits, Put};

use crate::args::import::ImportArgs;
use crate::escape;
use crate::failure::Failure;
use crate::transfer::prefix;

/// A valid put, with `--prefix` applied.
#[derive(Debug)]
pub(super) struct Entry {
    /// The line in the file, counted from 1.
    pub(super) line: u64,
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) lease: Option<LeaseId>,
    /// The TTL of the lease, if the file has it.
    pub(super) ttl_millis: Option<u64>,
}

impl Entry {
    /// Fails if no cluster would accept the key or the value, or if the prefix runs into the name.
    pub(super) fn new(
        line: u64,
        name: &[u8],
        value: Vec<u8>,
        args: &ImportArgs,
    ) -> Result<Self, String> {
        let key = prefixed(name, args);
        let entry = Self { line, key, value, lease: None, ttl_millis: None };

        let start = &entry.key[..entry.key.len() - name.len()];
        if prefix::splits_word(start, name, &args.separator) {
            let advice = prefix::suggest_folder(start, &args.separator);
            return Err(entry.invalid(&format!("the prefix lacks a final separator; {advice}")));
        }

        let limits = Limits::highest();
        Command::Put(entry.put()).validate(&limits).map_err(|error| entry.invalid(&error))?;
        Ok(entry)
    }

    /// Attaches a lease. Fails if its TTL is out of range.
    pub(super) fn with_lease(self, id: LeaseId, ttl_millis: Option<u64>) -> Result<Self, String> {
        let entry = Self { lease: Some(id), ttl_millis, ..self };
        if let Some(grant) = entry.grant() {
            grant.validate().map_err(|error| entry.invalid(&error))?;
        }
        Ok(entry)
    }

    fn invalid(&self, why: &impl std::fmt::Display) -> String {
        format!("line {} has the key {}: {why}", self.line, escape::abridged(&self.key))
    }

    pub(super) fn put(&self) -> Put<'_> {
        let mut put = Put::new(&self.key, &self.value);
        if let Some(id) = self.lease {
            put.lease = LeaseChange::Attach(id);
        }
        put
    }

    /// Returns the command that creates the entry's lease, if the file has its TTL.
    ///
    /// The lease keeps its id. So its owner can renew it in this cluster, a resumed import finds it
    /// again, and a lock that is imported where it is still held stays with its holder.
    pub(super) fn grant(&self) -> Option<LeaseCommand> {
        Some(LeaseCommand::Grant { id: Some(self.lease?), ttl_millis: self.ttl_millis? })
    }
}

/// Returns a key with `--prefix` in front of it.
pub(super) fn prefixed(key: &[u8], args: &ImportArgs) -> Vec<u8> {
    let prefix = args.prefix.as_deref().unwrap_or_default();
    [prefix.as_bytes(), key].concat()
}

/// Checks entries against the limits of the cluster. It asks the cluster only about an entry above
/// the default limits, so a dry run usually needs no cluster.
pub(super) struct SizeCheck<'a> {
    client: &'a mut Client,
    limits: Limits,
}

impl<'a> SizeCheck<'a> {
    pub(super) fn new(client: &'a mut Client) -> Self {
        Self { client, limits: Limits::default().for_long_writes() }
    }

    pub(super) fn check(&mut self, entry: &Entry) -> Result<(), Failure> {
        let put = Command::Put(entry.put());
        if put.validate(&self.limits).is_ok() {
            return Ok(());
        }

        let [_, settings] = self.client.settings()?.reply;
        self.limits = Limits::of(&settings).for_long_writes();
        put.validate(&self.limits).map_err(|error| Failure::Usage(entry.invalid(&error)))
    }
}
