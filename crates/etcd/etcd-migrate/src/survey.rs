//! [`Survey`]: whether the content of a source fits into a cluster, and what a node needs for it.

use kv_client::kv_proto::{ClusterSettings, Limits, Setting};

use crate::compare::MAX_EXAMPLES;
use crate::error::{Error, Result};
use crate::follower::Users;
use crate::source::{Pair, Scan, Selection, Source};

// The estimates are those of `docs/operate/sizing.md`.
const PROCESS_BYTES: u64 = 120_000_000 + (64 << 20);
const KEY_BYTES: u64 = 120 + 24;
const INLINE_KEY_BYTES: u64 = 22;
const ALLOCATION_BYTES: u64 = 16;
const LEASED_KEY_BYTES: u64 = 48;
const LEASE_BYTES: u64 = 75;
const HISTORY_DISK_BYTES: u64 = 1 << 30;
const LOG_DISK_BYTES: u64 = 1434 << 20;

/// An upper bound on what a request adds to the key and the value that it puts.
const REQUEST_OVERHEAD_BYTES: u64 = 128;

#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub revision: u64,
    pub keys: u64,
    /// The size of the current keys and values.
    pub data_bytes: u64,
    pub leases: u64,
    pub shortest_lease_seconds: Option<u64>,
    pub users: usize,
    pub is_auth_enabled: bool,
    /// The number of things that fit with no setting, and descriptions of the first ones.
    pub misfits: u64,
    pub examples: Vec<String>,
    largest_pair_bytes: u64,
    index_bytes: u64,
}

impl Survey {
    /// Reads every pair, lease and user once.
    pub fn of(source: &mut dyn Source) -> Result<Self> {
        let mut survey = Self::default();

        let auth = source.auth()?;
        survey.users = auth.users.len();
        survey.is_auth_enabled = auth.is_enabled;
        if let Err(error) = Users::commands(&auth) {
            survey.add_misfit(error.to_string());
        }

        let leases = source.leases()?;
        survey.leases = leases.len() as u64;
        survey.shortest_lease_seconds = leases.iter().map(|lease| lease.ttl_seconds).min();

        // Each page is read at the current revision, so that no compaction interrupts the survey.
        survey.revision = source.revision()?;
        let scan = source.pairs(Selection { at: 0, since: 0, keys_only: false }, &mut |pair| {
            survey.add(&pair);
            Ok(())
        })?;
        match scan {
            Scan::Complete => Ok(survey),
            Scan::Compacted => Err(Error::other("etcd was compacted: run the command again")),
        }
    }

    fn add(&mut self, pair: &Pair) {
        let key_bytes = pair.key.len() as u64;
        let pair_bytes = key_bytes + pair.value.len() as u64;
        self.keys += 1;
        self.data_bytes += pair_bytes;

        let heap_bytes =
            if key_bytes > INLINE_KEY_BYTES { key_bytes + ALLOCATION_BYTES } else { 0 };
        self.index_bytes += KEY_BYTES + heap_bytes;
        if pair.lease != 0 {
            self.index_bytes += LEASED_KEY_BYTES + heap_bytes;
        }

        match misfit(pair) {
            Some(why) => self.add_misfit(format!("{}: {why}", key_text(&pair.key))),
            None => self.largest_pair_bytes = self.largest_pair_bytes.max(pair_bytes),
        }
    }

    fn add_misfit(&mut self, description: String) {
        self.misfits += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(description);
        }
    }

    /// Returns the memory to give a node. Half is for history, caches, requests and responses,
    /// whose default limits grow with the memory.
    pub fn memory_bytes(&self) -> u64 {
        let fixed_bytes = PROCESS_BYTES + self.index_bytes + self.leases * LEASE_BYTES;
        (2 * fixed_bytes).next_multiple_of(512 << 20)
    }

    /// Returns the disk space to give a node, which includes garbage and a received snapshot.
    pub fn disk_bytes(&self) -> u64 {
        (3 * (self.data_bytes + HISTORY_DISK_BYTES) + LOG_DISK_BYTES).next_multiple_of(1 << 30)
    }

    /// Returns the settings whose defaults are too low, each with a sufficient value.
    pub fn settings(&self) -> Vec<(Setting, u64)> {
        let request_bytes = (self.largest_pair_bytes + REQUEST_OVERHEAD_BYTES)
            .next_multiple_of(512 << 10)
            .min(Limits::highest().max_value_bytes.into());

        let mut needed =
            vec![(Setting::MaxRequestBytes, request_bytes), (Setting::MaxLeases, self.leases)];
        needed.retain(|&(setting, value)| value > ClusterSettings::default().limit(setting));
        needed
    }
}

/// Returns why no cluster can store this pair, whatever its settings.
pub(crate) fn misfit(pair: &Pair) -> Option<String> {
    let limits = Limits::highest();
    let sizes = [
        ("key", pair.key.len(), limits.max_key_bytes),
        ("value", pair.value.len(), limits.max_value_bytes),
    ];

    let (part, bytes, limit) =
        sizes.into_iter().find(|&(_, bytes, limit)| bytes > limit as usize)?;
    Some(format!("the {part} has {bytes} bytes, and the limit is {limit}"))
}

/// Quotes the beginning of a key for a message.
pub(crate) fn key_text(key: &[u8]) -> String {
    match key.split_at_checked(100) {
        Some((start, [_, ..])) => format!("\"{}\"...", start.escape_ascii()),
        _ => format!("\"{}\"", key.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_fits_needs_a_setting_or_is_named() {
        let pair =
            |key, value| Pair { key: vec![b'k'; key], value: vec![0; value], ..Pair::default() };
        let mut survey = Survey::default();

        survey.add(&pair(4096, 1 << 20));
        assert_eq!(survey.settings(), []);

        survey.add(&pair(1, 1900 << 10));
        survey.add(&pair(4097, 0));
        survey.add(&pair(1, 11 << 20));
        assert_eq!(survey.settings(), [(Setting::MaxRequestBytes, 2 << 20)]);
        assert_eq!(survey.misfits, 2);
        assert!(survey.examples[0].ends_with("the key has 4097 bytes, and the limit is 4096"));
    }
}
