//! [`History`]: what the planner reads.

use kv_proto::{Event, EventKind, KeyValue, LeaseId, Range, Revision};

use crate::{Difference, Spans};

/// The events that a scan needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Events {
    Puts,
    Deletions,
    All,
    /// All events, each with the pair that it has replaced. The scan fails if a compaction has
    /// discarded such a pair, because the key would look new.
    WithPrevious,
}

impl Events {
    /// Returns the one kind of event that the scan needs, or `None` if it needs both kinds.
    pub fn only_kind(self) -> Option<EventKind> {
        match self {
            Self::Puts => Some(EventKind::Put),
            Self::Deletions => Some(EventKind::Delete),
            Self::All | Self::WithPrevious => None,
        }
    }
}

/// The store and its retained changes, as far as the user may read them.
///
/// The planner only compares values, and tests whether they are empty. An implementation may
/// therefore abbreviate them.
pub trait History {
    type Error;

    /// Returns ranges that cover all keys which the user may read. The ranges may overlap.
    fn readable(&self) -> Result<Vec<Range>, Self::Error>;

    /// Returns the oldest revision at which `keys` can be read.
    fn oldest(&self, keys: &Range) -> Result<Revision, Self::Error>;

    /// Shows `visit` what the revisions have done to `keys`, oldest first. Revisions that do not
    /// exist yet are ignored.
    fn scan(
        &self,
        keys: &Range,
        revisions: &Spans,
        events: Events,
        visit: impl FnMut(Event),
    ) -> Result<(), Self::Error>;

    /// Returns the keys with a prefix whose value or lease differs between two revisions.
    fn differences(
        &self,
        prefix: &[u8],
        before: Revision,
        after: Revision,
    ) -> Result<Vec<Difference>, Self::Error>;

    /// Returns the current state of a key.
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, Self::Error>;

    /// An implementation that abbreviates values must judge the whole ones.
    fn is_kubernetes_object(&self, step: &Difference) -> bool {
        step.is_kubernetes_object()
    }

    fn has_lease(&self, id: LeaseId) -> Result<bool, Self::Error>;

    /// Returns whether the user may write `key`, but not attach it to this lease.
    fn is_foreign_lease(&self, id: LeaseId, key: &[u8]) -> Result<bool, Self::Error>;
}
