//! Watches: the changes of some keys, as they happen.
//!
//! A watch is a request that gets many answers. [`WatchReply::Created`] is the first, and
//! [`WatchReply::Ended`] the last. In between, every change comes exactly once, in the order of the
//! revisions.

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::ids::Revision;
use crate::limits::Limits;
use crate::range::Range;
use crate::reply::KeyValue;
use crate::span::Span;

/// Reports the changes of some keys.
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

/// Which changes a [`Watch`] reports, and how. By default it reports all changes after its
/// creation, without the previous pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WatchOptions {
    /// The first revision whose changes are reported. `None` is the one after the current revision.
    pub from: Option<Revision>,
    /// Whether events contain the pair before the change, if it is not compacted.
    pub prev: bool,
    /// Reports only changes of this kind.
    pub only: Option<EventKind>,
    /// Reports progress from time to time while no key changes, so that the client can resume from
    /// a recent revision.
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
        let (key, range_end) = (key.into(), range_end.into());
        Self { key, range_end, options: WatchOptions::default() }
    }

    /// Returns the watch with changes from this revision on.
    #[must_use]
    pub fn from_revision(mut self, revision: Revision) -> Self {
        self.options.from = Some(revision);
        self
    }

    /// Returns the watch with the pairs before each change.
    #[must_use]
    pub fn with_previous(mut self) -> Self {
        self.options.prev = true;
        self
    }

    /// Returns the selected keys.
    ///
    /// # Errors
    ///
    /// [`Error::EmptyKey`].
    pub fn span(&self) -> Result<Span<'_>, Error> {
        Span::parse(&self.key, &self.range_end)
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`Error::EmptyKey`] or [`Error::TooLarge`].
    pub fn validate(&self, limits: &Limits) -> Result<(), Error> {
        limits.check_key(&self.key)?;
        limits.check_range_end(&self.range_end)
    }
}

/// Answer to a [`Watch`]. The header of each answer but the first has the revision up to which the
/// watch has reported all changes. After a broken connection, a new watch begins at the revision
/// after it, but not before [`WatchOptions::from`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchReply {
    /// The watch exists from now on. The header has the current revision: a watch without
    /// [`WatchOptions::from`] reports the changes after it.
    Created,
    /// Some keys have changed.
    Events {
        /// The changes in the order of their revisions, and of the operations within a revision.
        events: Vec<Event>,
        /// Whether the last revision may have more events. They come with the next answer, which
        /// may also have none.
        continues: bool,
    },
    /// All changes up to the revision of the header were reported.
    Progress,
    /// The watch has ended.
    Ended(WatchEnd),
}

/// Reason why a watch has ended. The order of the variants and fields is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WatchEnd {
    /// The client has cancelled it.
    Cancelled,
    /// Changes that it should report were discarded by a compaction.
    Compacted {
        /// The oldest revision that a new watch can begin with.
        compacted: Revision,
    },
    /// Another reason, for example that the server is stopping. A new watch may succeed, perhaps at
    /// another node.
    Failed(Error),
}

/// Change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What happened to the key.
    pub kind: EventKind,
    /// The new pair. After a deletion it has only the key, and as `mod_revision` the revision of
    /// the deletion.
    pub kv: KeyValue,
    /// The pair before the change, if it was requested, existed and is not compacted.
    pub prev: Option<KeyValue>,
}

/// What happened to a key. The order of the variants is the format.
///
/// A key exists after a change or does not, so there will be no further variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// It was put.
    Put,
    /// It was deleted, or its lease has ended.
    Delete,
}

impl Event {
    /// Creates an event.
    pub const fn new(kind: EventKind, kv: KeyValue, prev: Option<KeyValue>) -> Self {
        Self { kind, kv, prev }
    }
}
