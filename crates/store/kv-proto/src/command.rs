//! Write commands, as they are stored in the log.
//!
//! A command is encoded as a format byte, its metadata, and the raw key, followed by the raw value
//! (of a put) or range end (of a delete). The bytes stay in the log for years, so a released layout
//! never changes: a new command becomes a new variant at the end of `Meta`, and a new layout gets a
//! new format byte.

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::error::{Part, RpcError};
use crate::ids::{LeaseId, Revision};
use crate::limits::Limits;
use crate::span::Span;

/// The first byte of every command of this layout.
const FORMAT: u8 = 1;

const VALUE_KEPT_AND_GIVEN: &str = "a put cannot both keep the value and set a new one";

/// A write. It borrows its keys and values from the caller or from the log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// Stores a value at a key.
    Put(Put<'a>),
    /// Deletes keys.
    Delete(Delete<'a>),
    /// Discards old revisions.
    Compact(Compact),
}

/// Stores a value at a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Put<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The new value. `None` keeps the current value, and is an error if the key does not exist.
    pub value: Option<&'a [u8]>,
    /// Effect on the lease of the key.
    pub lease: LeaseChange,
    /// Whether to return the previous key-value pair.
    pub prev: bool,
}

impl<'a> Put<'a> {
    /// Stores `value` at `key`, without a lease and without returning the previous pair.
    pub const fn new(key: &'a [u8], value: &'a [u8]) -> Self {
        Self { key, value: Some(value), lease: LeaseChange::Detach, prev: false }
    }
}

/// Effect of a put on the lease of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChange {
    /// Removes the lease from the key.
    #[default]
    Detach,
    /// Attaches the key to this lease, which must exist. The key is deleted along with the lease.
    Attach(LeaseId),
    /// Keeps the current lease, if any. An error if the key does not exist.
    Keep,
}

/// Deletes keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delete<'a> {
    /// The first key. [`Span::parse`] explains how it combines with `range_end`.
    pub key: &'a [u8],
    /// The end of the range, exclusive. Empty for a single key.
    pub range_end: &'a [u8],
    /// Whether to return the deleted key-value pairs. If they do not fit in one reply, nothing is
    /// deleted and the error is [`RpcError::TooLarge`].
    pub prev: bool,
}

impl<'a> Delete<'a> {
    /// Deletes one key, without returning the previous pair.
    pub const fn key(key: &'a [u8]) -> Self {
        Self { key, range_end: &[], prev: false }
    }
}

/// Discards old revisions, making them unreadable. Changes no key and creates no revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compact {
    /// Keeps this revision and all later ones. [`RpcError::Compacted`] if an earlier compaction
    /// already reached it, [`RpcError::FutureRevision`] if it does not exist yet.
    Revision(Revision),
    /// Keeps the current revision and up to this many before it. Never fails.
    Keep(u64),
}

/// Metadata before the raw bytes. The order of the variants and fields is the wire format.
#[derive(Serialize, Deserialize)]
enum Meta {
    Put { key_bytes: u32, keep_value: bool, lease: LeaseChange, prev: bool },
    Delete { key_bytes: u32, prev: bool },
    Compact(Compact),
}

impl<'a> Command<'a> {
    /// Returns whether these bytes can be a command.
    pub(crate) fn has_format_of(bytes: &[u8]) -> bool {
        bytes.first() == Some(&FORMAT)
    }

    /// Appends the bytes of this command to `out`.
    ///
    /// # Errors
    ///
    /// [`RpcError::TooLarge`] for a key of 4 GiB or more, leaving `out` unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        let (meta, key, rest) = match self {
            Self::Put(put) => {
                let meta = Meta::Put {
                    key_bytes: key_bytes(put.key)?,
                    keep_value: put.value.is_none(),
                    lease: put.lease,
                    prev: put.prev,
                };
                (meta, put.key, put.value.unwrap_or_default())
            }
            Self::Delete(delete) => {
                let meta = Meta::Delete { key_bytes: key_bytes(delete.key)?, prev: delete.prev };
                (meta, delete.key, delete.range_end)
            }
            Self::Compact(compact) => (Meta::Compact(*compact), [].as_slice(), [].as_slice()),
        };

        let start = out.len();
        if let Err(error) = codec::encode(out, &(FORMAT, meta)) {
            out.truncate(start);
            return Err(error.into());
        }

        out.extend_from_slice(key);
        out.extend_from_slice(rest);
        Ok(())
    }

    /// Decodes a command that spans all of `bytes`, borrowing its key and value.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`] if this release does not know the command, and
    /// [`RpcError::InvalidArgument`] for a put that both keeps the value and sets a new one.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, RpcError> {
        let Some((&FORMAT, bytes)) = bytes.split_first() else {
            return Err(RpcError::malformed("a command in an unknown format"));
        };

        let (meta, raw) = codec::decode(bytes)?;
        match meta {
            Meta::Put { key_bytes, keep_value, lease, prev } => {
                let (key, rest) = split_key(raw, key_bytes)?;
                let value = match (keep_value, rest) {
                    (false, value) => Some(value),
                    (true, []) => None,
                    (true, _) => return Err(RpcError::invalid(VALUE_KEPT_AND_GIVEN)),
                };
                Ok(Self::Put(Put { key, value, lease, prev }))
            }
            Meta::Delete { key_bytes, prev } => {
                let (key, range_end) = split_key(raw, key_bytes)?;
                Ok(Self::Delete(Delete { key, range_end, prev }))
            }
            Meta::Compact(compact) if raw.is_empty() => Ok(Self::Compact(compact)),
            Meta::Compact(_) => Err(RpcError::malformed("bytes behind a compaction")),
        }
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`RpcError::EmptyKey`], or [`RpcError::TooLarge`] with the exceeded limit.
    pub fn validate(&self, limits: &Limits) -> Result<(), RpcError> {
        match self {
            Self::Put(put) => {
                limits.check_key(put.key)?;
                limits.check_value(put.value.unwrap_or_default())
            }
            Self::Delete(delete) => {
                Span::parse(delete.key, delete.range_end)?;
                limits.check_key(delete.key)?;
                limits.check_range_end(delete.range_end)
            }
            Self::Compact(_) => Ok(()),
        }
    }
}

fn key_bytes(key: &[u8]) -> Result<u32, RpcError> {
    u32::try_from(key.len()).map_err(|_| RpcError::TooLarge {
        part: Part::Key,
        size_bytes: key.len() as u64,
        limit_bytes: u64::from(u32::MAX),
    })
}

fn split_key(raw: &[u8], key_bytes: u32) -> Result<(&[u8], &[u8]), RpcError> {
    raw.split_at_checked(key_bytes as usize)
        .ok_or_else(|| RpcError::malformed("a command shorter than its key"))
}
