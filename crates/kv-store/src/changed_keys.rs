//! [`ChangedKeys`]: the keys that the last entry has changed, for the audit log.

use kv_proto::Revision;

use crate::value_log::Record;

/// Deletions beyond this many changes in one revision are summarised. A transaction cannot have
/// that many puts, but one delete may remove millions of keys.
const LISTED_PER_REVISION: u32 = 1000;

/// How many changes keep their memory for the next entry.
const KEPT: usize = 16;

/// A change of a key, or the deletion of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedKey {
    /// The revision of the change.
    pub revision: Revision,
    /// False for a deletion.
    pub is_put: bool,
    /// The key, or the lowest of the deleted keys.
    pub key: Vec<u8>,
    /// If it stands for many deletions: the highest key, and their number.
    pub last_and_count: Option<(Vec<u8>, u64)>,
}

/// The changes of one entry, in their order.
#[derive(Debug, Default)]
pub(crate) struct ChangedKeys {
    /// Those from `len` on are unused.
    changes: Vec<ChangedKey>,
    len: usize,
}

impl ChangedKeys {
    pub(crate) fn as_slice(&self) -> &[ChangedKey] {
        &self.changes[..self.len]
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        if std::mem::take(&mut self.len) > KEPT {
            self.changes.truncate(KEPT);
        }
    }

    #[inline(never)]
    pub(crate) fn add(&mut self, record: &Record<'_>) {
        let is_summarised = record.put.is_none() && record.sub >= LISTED_PER_REVISION;
        if is_summarised
            && let Some(ChangedKey { revision, key, last_and_count: Some((last, count)), .. }) =
                self.changes[..self.len].last_mut()
            && *revision == record.modified
        {
            if *record.key > **last {
                record.key.clone_into(last);
            } else if *record.key < **key {
                record.key.clone_into(key);
            }
            *count += 1;
            return;
        }
        if self.len == self.changes.len() {
            self.changes.push(ChangedKey::default());
        }
        let change = &mut self.changes[self.len];
        self.len += 1;
        (change.revision, change.is_put) = (record.modified, record.put.is_some());
        record.key.clone_into(&mut change.key);
        change.last_and_count = is_summarised.then(|| (record.key.to_vec(), 1));
    }
}
