//! Reads of one key or of a range of keys.

use serde::{Deserialize, Serialize};

use crate::error::RpcError;
use crate::ids::Revision;
use crate::limits::Limits;
use crate::span::{Span, TO_THE_END, prefix_end};

/// A read of key-value pairs at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The first key. [`Span::parse`] explains how it combines with `range_end`.
    pub key: Vec<u8>,
    /// The end of the range, exclusive. Empty for a single key.
    pub range_end: Vec<u8>,
    /// Selection, order and limits of the pairs.
    pub options: RangeOptions,
}

/// Selection, order and limits of a [`Range`]. The default is a linearizable read of keys and
/// values at the current revision, in key order, up to the limits of one reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeOptions {
    /// Revision to read at. `None` is the current revision.
    pub revision: Option<Revision>,
    /// Maximum number of pairs, within the server's limit. Zero is an error: use `count_only`.
    pub limit: Option<u32>,
    /// Maximum total size of the keys and values, in bytes. The server's own limit applies as well.
    /// At least one pair is always returned, so that continuing makes progress.
    pub max_bytes: Option<u32>,
    /// Sort key.
    pub sort_by: SortBy,
    /// Sort direction.
    pub direction: Direction,
    /// Returns keys with empty values.
    pub keys_only: bool,
    /// Returns only the number of pairs.
    pub count_only: bool,
    /// The required consistency.
    pub consistency: Consistency,
}

/// Sort key of a range. Pairs with equal sort keys are in ascending order of their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortBy {
    /// The key's bytes.
    #[default]
    Key,
    /// Number of puts since the key was created.
    Version,
    /// Revision that created the key.
    CreateRevision,
    /// Revision that last changed the key.
    ModRevision,
    /// The value's bytes.
    Value,
}

/// Sort direction of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// Smallest first.
    #[default]
    Ascending,
    /// Largest first.
    Descending,
}

/// The consistency level of a read. Every node serves every level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Sees every write that was acknowledged before the read began (ReadIndex, thesis §6.4).
    #[default]
    Linearizable,
    /// Linearizable as long as clock drift stays within the configured bound (thesis §6.4.1).
    Lease,
    /// Reads this node's applied state. Responds immediately, possibly with stale data.
    Stale,
}

impl Range {
    /// Reads one key.
    pub fn key(key: impl Into<Vec<u8>>) -> Self {
        Self::new(key.into(), Vec::new())
    }

    /// Reads every key that begins with `prefix`. An empty prefix reads all keys.
    pub fn prefix(prefix: &[u8]) -> Self {
        let key = if prefix.is_empty() { TO_THE_END } else { prefix };
        Self::new(key.to_vec(), prefix_end(prefix))
    }

    /// Reads the keys that `key` and `range_end` select together. See [`Span::parse`].
    pub fn new(key: Vec<u8>, range_end: Vec<u8>) -> Self {
        Self { key, range_end, options: RangeOptions::default() }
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
    /// [`RpcError::EmptyKey`], [`RpcError::TooLarge`] or [`RpcError::ZeroLimit`].
    pub fn validate(&self, limits: &Limits) -> Result<(), RpcError> {
        limits.check_key(&self.key)?;
        limits.check_range_end(&self.range_end)?;
        if self.options.limit == Some(0) {
            return Err(RpcError::ZeroLimit);
        }
        Ok(())
    }
}

impl RangeOptions {
    /// Returns the maximum number of pairs: the requested one, within the server's limits.
    pub fn max_pairs(&self, limits: &Limits) -> usize {
        let wanted = self.limit.unwrap_or(u32::MAX);
        wanted.min(limits.max_reply_pairs) as usize
    }

    /// Returns the requested byte limit, capped by the server's. The first pair is exempt.
    pub fn max_bytes(&self, limits: &Limits) -> usize {
        let wanted = self.max_bytes.unwrap_or(u32::MAX);
        wanted.min(limits.max_reply_bytes) as usize
    }

    /// Returns whether the order is ascending by key, the only order that supports pagination.
    pub fn is_by_key_ascending(&self) -> bool {
        self.sort_by == SortBy::Key && self.direction == Direction::Ascending
    }
}
