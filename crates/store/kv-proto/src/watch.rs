//! Watches: streams of changes to keys.
//!
//! A watch is a request with many responses: first [`WatchReply::Created`], then every change
//! exactly once in revision order, and finally [`WatchReply::Ended`].

use serde::{Deserialize, Serialize};

use crate::error::RpcError;
use crate::ids::Revision;
use crate::limits::Limits;
use crate::range::Range;
use crate::reply::KeyValue;
use crate::span::Span;

/// A request to watch keys for changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Watch {
    /// The first key. [`Span::parse`] explains how it combines with `range_end`.
    pub key: Vec<u8>,
    /// The end of the range, exclusive. Empty for a single key.
    pub range_end: Vec<u8>,
    /// Which changes are reported, and how.
    pub options: WatchOptions,
}

/// Options of a [`Watch`]. The default is all changes after its creation, without previous values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WatchOptions {
    /// The first revision whose changes are reported. `None` is the one after the current revision.
    pub from: Option<Revision>,
    /// Whether events include the previous key-value pair, unless it is compacted.
    pub prev: bool,
    /// Reports only changes of this kind.
    pub only: Option<EventKind>,
    /// Reports progress periodically while idle, so the client can resume at a recent revision.
    pub progress: bool,
}

impl Watch {
    /// Watches one key.
    pub fn key(key: impl Into<Vec<u8>>) -> Self {
        Self::new(key, Vec::new())
    }

    /// Watches every key that begins with `prefix`. An empty prefix watches all keys.
    pub fn prefix(prefix: &[u8]) -> Self {
        let Range { key, range_end, .. } = Range::prefix(prefix);
        Self::new(key, range_end)
    }

    /// Watches the keys that `key` and `range_end` select together. See [`Span::parse`].
    pub fn new(key: impl Into<Vec<u8>>, range_end: impl Into<Vec<u8>>) -> Self {
        Self { key: key.into(), range_end: range_end.into(), options: WatchOptions::default() }
    }

    /// Starts the watch at this revision.
    #[must_use]
    pub fn from_revision(mut self, revision: Revision) -> Self {
        self.options.from = Some(revision);
        self
    }

    /// Includes the previous key-value pair in each event.
    #[must_use]
    pub fn with_previous(mut self) -> Self {
        self.options.prev = true;
        self
    }

    /// Returns the selected keys.
    ///
    /// # Errors
    ///
    /// [`RpcError::EmptyKey`].
    pub fn span(&self) -> Result<Span<'_>, RpcError> {
        Span::parse(&self.key, &self.range_end)
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`RpcError::EmptyKey`] or [`RpcError::TooLarge`].
    pub fn validate(&self, limits: &Limits) -> Result<(), RpcError> {
        limits.check_key(&self.key)?;
        limits.check_range_end(&self.range_end)
    }
}

/// A response to a [`Watch`]. Except in the first, all changes up to the header's revision have
/// been reported. After a disconnect, resume after it, but not before [`WatchOptions::from`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchReply {
    /// The watch was created. By default, it starts after the revision in the header.
    Created,
    /// Some keys have changed.
    Events {
        /// The changes in revision order, and in operation order within a revision.
        events: Vec<Event>,
        /// Whether the last revision may continue in the next response, which may be empty.
        continues: bool,
    },
    /// All changes up to the revision of the header were reported.
    Progress,
    /// The watch has ended.
    Ended(WatchEnd),
}

/// Reason why a watch has ended. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WatchEnd {
    /// The client cancelled it.
    Cancelled,
    /// Undelivered changes were compacted.
    Compacted {
        /// The oldest revision at which a new watch can start.
        compacted: Revision,
    },
    /// Another error, such as a shutdown. A new watch may succeed, possibly on another node.
    Failed(#[serde(with = "crate::old_data::untyped_field")] RpcError),
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What happened to the key.
    pub kind: EventKind,
    /// The new key-value pair. For a deletion, only the key and `mod_revision` are set.
    pub kv: KeyValue,
    /// The previous key-value pair, if it was requested, existed and is not compacted.
    pub prev: Option<KeyValue>,
}

/// The kind of a change. No variants will be added, and their order is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// The key was put.
    Put,
    /// The key was deleted, directly or along with its lease.
    Delete,
}

impl Event {
    /// Creates an event.
    pub const fn new(kind: EventKind, kv: KeyValue, prev: Option<KeyValue>) -> Self {
        Self { kind, kv, prev }
    }
}
