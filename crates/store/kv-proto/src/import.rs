//! Imports: copying the data of another store, with its revisions.
//!
//! An import is a sequence of [`Import`] commands. The first ones carry the source's key-value
//! pairs, later ones may replay its changes until the clients switch over, and the last one
//! completes the import. Leases must be granted before the keys that are attached to them.

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::error::RpcError;
use crate::ids::{LeaseId, Revision};
use crate::limits::Limits;

/// The first byte of every import.
pub(crate) const FORMAT: u8 = 5;

/// The highest revision of an import. Revisions are `i64` in etcd's API, and a store that continues
/// from this one cannot exhaust that type.
const MAX_REVISION: u64 = 1 << 62;

/// A batch of changes from another store, with their revisions, versions and leases.
///
/// Only a store that has never been written to accepts the first batch. During the import, it
/// rejects all writes except imports and lease grants or renewals, serves only its current
/// revision, and cancels and rejects watches. Leases do not expire, and get a full TTL afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Import<'a> {
    /// The changes in revision order, after all earlier ones. A revision may span two batches.
    pub changes: Vec<ImportedChange<'a>>,
    /// The store's revision afterwards: at least that of the last change.
    pub revision: Revision,
    /// Whether this command completes the import.
    pub is_last: bool,
}

/// A change of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportedChange<'a> {
    /// The revision that made the change.
    pub revision: Revision,
    /// The index of the change within that revision.
    pub sub: u32,
    /// The key.
    pub key: &'a [u8],
    /// The new value and its metadata. `None` deletes the key.
    pub put: Option<ImportedPut<'a>>,
}

impl<'a> ImportedChange<'a> {
    /// Creates a change.
    pub const fn new(
        revision: Revision,
        sub: u32,
        key: &'a [u8],
        put: Option<ImportedPut<'a>>,
    ) -> Self {
        Self { revision, sub, key, put }
    }

    /// Appends the change to `out`, for a [standby](crate::standby): its metadata, its key and its
    /// value.
    pub fn encode(&self, out: &mut Vec<u8>) {
        // The codec rejects only metadata above 1 MiB, and a head has a few numbers.
        let _ = codec::encode(out, &ChangeHead::of(self));
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.put.map_or(&[], |put| put.value));
    }

    /// Decodes the [encoded](Self::encode) changes that span all of `bytes`.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`].
    pub fn decode_all(mut bytes: &'a [u8]) -> Result<Vec<Self>, RpcError> {
        let mut changes = Vec::new();
        while !bytes.is_empty() {
            let (head, rest): (ChangeHead, _) = codec::decode(bytes)?;
            bytes = rest;
            changes.push(head.into_change(&mut bytes)?);
        }
        Ok(changes)
    }
}

/// The value and metadata of an imported key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportedPut<'a> {
    /// The revision that created the key.
    pub create_revision: Revision,
    /// Number of puts since the key was created, including this one.
    pub version: u64,
    /// The lease of the key. It must exist.
    pub lease: Option<LeaseId>,
    /// The value.
    pub value: &'a [u8],
}

impl<'a> ImportedPut<'a> {
    /// Creates a value with its metadata.
    pub const fn new(
        create_revision: Revision,
        version: u64,
        lease: Option<LeaseId>,
        value: &'a [u8],
    ) -> Self {
        Self { create_revision, version, lease, value }
    }
}

/// The metadata of an import. The order of the fields is the format. The raw bytes are the key and
/// the value of each change in turn.
#[derive(Serialize, Deserialize)]
struct Head {
    revision: Revision,
    is_last: bool,
    changes: Vec<ChangeHead>,
}

#[derive(Serialize, Deserialize)]
struct ChangeHead {
    revision: Revision,
    sub: u32,
    key_bytes: u32,
    put: Option<PutHead>,
}

#[derive(Serialize, Deserialize)]
struct PutHead {
    create_revision: Revision,
    version: u64,
    lease: Option<LeaseId>,
    value_bytes: u32,
}

impl ChangeHead {
    fn of(change: &ImportedChange<'_>) -> Self {
        let put = change.put.map(|put| PutHead {
            create_revision: put.create_revision,
            version: put.version,
            lease: put.lease,
            value_bytes: length(put.value),
        });
        Self { revision: change.revision, sub: change.sub, key_bytes: length(change.key), put }
    }

    /// Completes the change with its key and value, which it removes from the front of `raw`.
    fn into_change<'a>(self, raw: &mut &'a [u8]) -> Result<ImportedChange<'a>, RpcError> {
        let key = take(raw, self.key_bytes)?;
        let put = match self.put {
            Some(PutHead { create_revision, version, lease, value_bytes }) => {
                let value = take(raw, value_bytes)?;
                Some(ImportedPut { create_revision, version, lease, value })
            }
            None => None,
        };
        Ok(ImportedChange { revision: self.revision, sub: self.sub, key, put })
    }
}

impl<'a> Import<'a> {
    /// Creates an import that is not the last one. The store is at `revision` afterwards.
    pub fn new(changes: impl Into<Vec<ImportedChange<'a>>>, revision: Revision) -> Self {
        Self { changes: changes.into(), revision, is_last: false }
    }

    /// Marks this command as the last one of the import.
    #[must_use]
    pub fn last(self) -> Self {
        Self { is_last: true, ..self }
    }

    /// Appends the bytes of this import to `out`.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`] above 1 MiB of metadata (over 10,000 changes). `out` is unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        let changes = self.changes.iter().map(ChangeHead::of).collect();
        let head = Head { revision: self.revision, is_last: self.is_last, changes };

        let start = out.len();
        if let Err(error) = codec::encode(out, &(FORMAT, head)) {
            out.truncate(start);
            return Err(error.into());
        }

        for change in &self.changes {
            out.extend_from_slice(change.key);
            out.extend_from_slice(change.put.map_or(&[], |put| put.value));
        }
        Ok(())
    }

    /// Decodes an import that spans all of `bytes`, borrowing its keys and values.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, RpcError> {
        let Some((&FORMAT, bytes)) = bytes.split_first() else {
            return Err(RpcError::malformed("an import in an unknown format"));
        };

        let (Head { revision, is_last, changes }, mut raw) = codec::decode(bytes)?;
        let changes = changes
            .into_iter()
            .map(|head| head.into_change(&mut raw))
            .collect::<Result<_, RpcError>>()?;

        if !raw.is_empty() {
            return Err(RpcError::malformed("bytes behind an import"));
        }
        Ok(Self { changes, revision, is_last })
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`RpcError::EmptyKey`], [`RpcError::TooLarge`], or [`RpcError::InvalidArgument`] for
    /// unordered changes, inconsistent metadata or a revision above 2^62.
    pub fn validate(&self, limits: &Limits) -> Result<(), RpcError> {
        if self.revision.get() > MAX_REVISION {
            return Err(invalid(format!(
                "revision {} is above the limit of {MAX_REVISION}, and would leave too few for \
                 later writes",
                self.revision
            )));
        }

        let position = |change: &ImportedChange<'_>| (change.revision, change.sub);
        if !self.changes.is_sorted_by(|one, other| position(one) < position(other)) {
            return Err(invalid("the changes are not in the order of their revisions"));
        }

        for change in &self.changes {
            limits.check_key(change.key)?;
            if change.revision <= Revision::FRESH || change.revision > self.revision {
                return Err(invalid(format!(
                    "revision {} of a change is not between 2 and {}, the revision of the import",
                    change.revision, self.revision
                )));
            }

            let Some(put) = change.put else { continue };
            limits.for_long_writes().check_value(put.value)?;

            let created = put.create_revision;
            // A key that was created at another revision was put at least twice.
            let is_first = created == change.revision;
            if created <= Revision::FRESH
                || created > change.revision
                || is_first != (put.version == 1)
                || put.version == 0
            {
                return Err(invalid(format!(
                    "a pair of revision {} cannot have version {} and have been created at \
                     revision {created}",
                    change.revision, put.version
                )));
            }
        }
        Ok(())
    }
}

/// Removes this many bytes from the front of `raw`, and returns them.
fn take<'a>(raw: &mut &'a [u8], bytes: u32) -> Result<&'a [u8], RpcError> {
    let Some((taken, rest)) = raw.split_at_checked(bytes as usize) else {
        return Err(RpcError::malformed("a truncated import"));
    };
    *raw = rest;
    Ok(taken)
}

fn invalid(reason: impl Into<String>) -> RpcError {
    RpcError::invalid(reason)
}

fn length(bytes: &[u8]) -> u32 {
    // A frame has at most 16 MiB, so a longer slice fails there.
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}
