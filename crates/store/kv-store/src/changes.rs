//! The function through which every change of a key passes, except for those of a
//! [large deletion](crate::sweep).

use kv_proto::{LeaseId, Revision};

use crate::changed_keys::ChangedKey;
use crate::digest::Digest;
use crate::mvcc::version::{KeyId, Version};
use crate::observer::SizeChange;
use crate::store::Store;
use crate::value_log::Record;
use crate::value_log::values::Values;

/// After this many changes in a revision, the digest only counts deletions. All replicas must use
/// the same number, so another one would need a new feature level.
pub(crate) const DIGESTED_CHANGES: u32 = 1000;

impl Store {
    /// The keys that the last entry has changed. Empty if the cluster never had a user or a role.
    pub fn changed_keys(&self) -> &[ChangedKey] {
        self.local.changed_keys.as_slice()
    }

    /// Gives a key a new version: in the digest, the index, the keys of its lease and the value
    /// log.
    pub(crate) fn change(&mut self, id: KeyId, record: &Record<'_>) {
        self.local.deletes += u64::from(record.put.is_none());
        if record.put.is_some() || record.sub < DIGESTED_CHANGES || !self.rules().counts_deletions()
        {
            digest_record(&mut self.replicated.digest, record);
        }
        if self.replicated.auth.changes() > 0 {
            self.local.changed_keys.add(record);
        }
        self.note_superseded(id, record.modified);

        let lease = record.put.and_then(|put| put.lease);
        // Most stores have no leases.
        if lease.is_some() || !self.leased_keys.is_empty() {
            let old = self.index.history(id).live().and_then(|(_, live)| live.lease);
            self.leased_keys.reattach(record.key, old, lease);
        }

        let version = Version::of(record, self.next_seq);
        self.local.observer.notify(|| SizeChange {
            number: self.next_seq,
            key: record.key,
            old_bytes: self.index.history(id).live().map(|(_, live)| live.value_bytes),
            new_bytes: version.live().map(|(_, live)| live.value_bytes),
        });

        if self.has_quota_rules() {
            self.note_usage(id, record.key, &version);
        }

        self.index.set_latest(id, record.key, version, &mut self.links);
        self.values.add(self.next_seq, record);
        self.next_seq += 1;
    }

    #[inline(never)]
    fn note_usage(&mut self, id: KeyId, key: &[u8], version: &Version) {
        let old_bytes = self.index.history(id).live().map(|(_, live)| live.value_bytes);
        let new_bytes = version.live().map(|(_, live)| live.value_bytes);
        self.local.usage.note(&self.replicated.quotas, key, old_bytes, new_bytes);
    }

    /// Notes for watches which record the next one supersedes, if the key exists.
    fn note_superseded(&mut self, id: KeyId, revision: Revision) {
        let latest = self.index.history(id).latest.as_ref();
        let superseded = latest.filter(|version| version.is_live()).map(|version| version.seq);
        if let Values::Disk(disk) = &mut self.values {
            disk.note_superseded(revision, superseded);
        }
    }
}

#[inline]
pub(crate) fn digest_record(digest: &mut Digest, record: &Record<'_>) {
    digest.bytes(record.key);
    digest.number(record.modified.get());
    digest.number(u64::from(record.sub));

    match &record.put {
        None => digest.number(0),
        Some(put) => {
            digest.number(put.version);
            digest.number(put.created.get());
            digest.number(put.lease.map_or(0, LeaseId::get));
            digest.bytes(put.value);
        }
    }
}
