//! [`ChangedKeys`]: the keys that the last entry has changed, for the audit log.

use kv_proto::Revision;

use crate::value_log::Record;

/// Deletions beyond this many changes in one revision are summarised. A transaction cannot have
/// that many puts, but one delete may remove millions of keys.
pub(crate) const LISTED_PER_REVISION: u32 = 1000;

/// How many changes keep their memory for the next entry.
const KEPT: usize = 16;

/// A change of a key, or the deletion of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedKey {
    pub revision: Revision,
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
        if record.put.is_none() && record.sub >= LISTED_PER_REVISION {
            return self.summarise(record.modified, record.key, record.key, 1);
        }

        let change = self.push(record.modified, record.key);
        change.is_put = record.put.is_some();
        change.last_and_count = None;
    }

    /// Adds `more` deletions beyond those that are listed, from the key `lowest` to `highest`.
    pub(crate) fn summarise(&mut self, at: Revision, lowest: &[u8], highest: &[u8], more: u64) {
        if let Some(ChangedKey { revision, key, last_and_count: Some((last, count)), .. }) =
            self.changes[..self.len].last_mut()
            && *revision == at
        {
            if *highest > **last {
                highest.clone_into(last);
            }
            if *lowest < **key {
                lowest.clone_into(key);
            }
            *count += more;
            return;
        }

        let summary = self.push(at, lowest);
        summary.is_put = false;
        summary.last_and_count = Some((highest.to_vec(), more));
    }

    /// Appends a change. Its slot may be reused, so the caller must set the other fields.
    fn push(&mut self, revision: Revision, key: &[u8]) -> &mut ChangedKey {
        if self.len == self.changes.len() {
            self.changes.push(ChangedKey::default());
        }
        let change = &mut self.changes[self.len];
        self.len += 1;

        change.revision = revision;
        key.clone_into(&mut change.key);
        change
    }
}
