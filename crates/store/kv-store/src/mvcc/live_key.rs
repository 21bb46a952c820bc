//! A key as a lookup in the index returns it.

use kv_proto::{Bytes, KeyValue, Revision};

use super::version::LiveVersion;
use crate::error::StoreError;
use crate::value_log::values::Reader;

/// A key that exists at the revision of the lookup, with the version that was current then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LiveKey<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) modified: Revision,
    /// The sequence number of the record in the value log.
    pub(crate) seq: u64,
    pub(crate) live: &'a LiveVersion,
}

impl LiveKey<'_> {
    /// The bytes that count towards the size limit of a reply.
    pub(crate) fn size_bytes(&self, keys_only: bool) -> usize {
        if keys_only { self.key.len() } else { self.pair_bytes() }
    }

    /// The size of the key and the value.
    pub(crate) fn pair_bytes(&self) -> usize {
        self.key.len() + self.live.value_bytes as usize
    }

    pub(crate) fn value_in_memory(&self, values: &Reader<'_>) -> Option<Bytes> {
        match self.live.value_bytes {
            0 => Some(Bytes::default()),
            _ => values.in_memory(self.seq),
        }
    }

    /// Returns the value, from memory or from the disk.
    pub(crate) fn value(&self, values: &Reader<'_>) -> Result<Bytes, StoreError> {
        match self.live.value_bytes {
            0 => Ok(Bytes::default()),
            _ => values.load(self.seq),
        }
    }

    /// Returns the pair as clients get it, with this value.
    pub(crate) fn to_key_value(self, value: Bytes) -> KeyValue {
        key_value(self.key, self.modified, self.live, value)
    }
}

/// A key as it was at an old revision.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyAt<'a> {
    /// The key did not change since.
    Latest(LiveKey<'a>),
    /// Another version has superseded it, and only its record has the metadata.
    Superseded {
        key: &'a [u8],
        seq: u64,
        /// The size of the key and the value.
        size_bytes: u32,
    },
}

impl<'a> KeyAt<'a> {
    pub(crate) fn key(&self) -> &'a [u8] {
        match self {
            Self::Latest(LiveKey { key, .. }) | Self::Superseded { key, .. } => key,
        }
    }

    /// The bytes that count towards the size limit of a reply.
    pub(crate) fn size_bytes(&self, keys_only: bool) -> usize {
        if keys_only { self.key().len() } else { self.pair_bytes() }
    }

    /// The size of the key and the value.
    pub(crate) fn pair_bytes(&self) -> usize {
        match self {
            Self::Latest(live) => live.pair_bytes(),
            Self::Superseded { size_bytes, .. } => *size_bytes as usize,
        }
    }
}

/// Returns a pair as clients get it.
pub(crate) fn key_value(
    key: &[u8],
    modified: Revision,
    live: &LiveVersion,
    value: Bytes,
) -> KeyValue {
    KeyValue {
        key: Bytes::from(key),
        value,
        create_revision: live.created,
        mod_revision: modified,
        version: live.version,
        lease: live.lease,
    }
}
