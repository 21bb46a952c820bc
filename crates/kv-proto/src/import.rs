//! Imports: the content of another store is taken over with its revisions.
//!
//! An import consists of any number of [`Import`] commands. The first ones have the pairs of the
//! other store, and later ones may follow its changes until the clients switch. The last one ends
//! the import. Leases are created before the keys that are attached to them.

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::error::{Error, RpcError};
use crate::ids::{LeaseId, Revision};
use crate::limits::Limits;

/// The first byte of every import.
pub(crate) const FORMAT: u8 = 5;

/// The highest revision of an import. No store can write on from it to the end of an `i64`, which
/// is the type of revisions in etcd's API.
const MAX_REVISION: u64 = 1 << 62;

/// Changes of another store, with their revisions, versions and leases.
///
/// Only a store without any write accepts the first one. Until the import ends, the store refuses
/// all writes except further imports and new or renewed leases, and only its current revision can
/// be read. Watches end when it begins, and are refused. No lease ends meanwhile, and each lives
/// for its whole time afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Import<'a> {
    /// The changes in the order of their revisions, all above those of earlier imports. Changes of
    /// one revision may be split between two imports.
    pub changes: Vec<ImportedChange<'a>>,
    /// The current revision afterwards: that of the last change, or a later one.
    pub revision: Revision,
    /// Whether the import ends with this command.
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
}

/// The value and the metadata of a pair.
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

impl<'a> Import<'a> {
    /// Creates an import that is not the last one. The store is at `revision` afterwards.
    pub fn new(changes: impl Into<Vec<ImportedChange<'a>>>, revision: Revision) -> Self {
        Self { changes: changes.into(), revision, is_last: false }
    }

    /// Returns the import as the last one.
    #[must_use]
    pub fn last(self) -> Self {
        Self { is_last: true, ..self }
    }

    /// Appends the bytes of this import to `out`.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] if it has more than 1 MiB of metadata, which is more than ten thousand
    /// changes. `out` is unchanged then.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        let head = |change: &ImportedChange<'_>| ChangeHead {
            revision: change.revision,
            sub: change.sub,
            key_bytes: length(change.key),
            put: change.put.map(|put| PutHead {
                create_revision: put.create_revision,
                version: put.version,
                lease: put.lease,
                value_bytes: length(put.value),
            }),
        };
        let changes = self.changes.iter().map(head).collect();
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

    /// Decodes an import from exactly its bytes. It borrows the keys and values from them.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Error> {
        let Some((&FORMAT, bytes)) = bytes.split_first() else {
            return Err(Error::malformed("an import in an unknown format"));
        };
        let (Head { revision, is_last, changes }, mut raw) = codec::decode(bytes)?;
        let mut take = |bytes: u32| {
            let taken = raw.split_at_checked(bytes as usize);
            let (taken, rest) = taken.ok_or_else(|| Error::malformed("a truncated import"))?;
            raw = rest;
            Ok::<_, Error>(taken)
        };
        let change = |head: ChangeHead| {
            let key = take(head.key_bytes)?;
            let put = head.put.map(|put| {
                Ok::<_, Error>(ImportedPut {
                    create_revision: put.create_revision,
                    version: put.version,
                    lease: put.lease,
                    value: take(put.value_bytes)?,
                })
            });
            let (revision, sub) = (head.revision, head.sub);
            Ok(ImportedChange { revision, sub, key, put: put.transpose()? })
        };
        let changes = changes.into_iter().map(change).collect::<Result<_, Error>>()?;
        if !raw.is_empty() {
            return Err(Error::malformed("bytes behind an import"));
        }
        Ok(Self { changes, revision, is_last })
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`Error::EmptyKey`], [`Error::TooLarge`] with the exceeded limit, or
    /// [`Error::InvalidOptions`] for changes out of order, impossible metadata, and revisions above
    /// 2^62.
    pub fn validate(&self, limits: &Limits) -> Result<(), Error> {
        if self.revision.get() > MAX_REVISION {
            return Err(invalid(format!(
                "revision {} is above the limit of {MAX_REVISION}, and would leave too few for \
                 later writes",
                self.revision
            )));
        }
        let place = |change: &ImportedChange<'_>| (change.revision, change.sub);
        if !self.changes.is_sorted_by(|one, other| place(one) < place(other)) {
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
            limits.with_long_values().check_value(put.value)?;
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

fn invalid(reason: impl Into<String>) -> Error {
    RpcError::invalid(reason).into()
}

fn length(bytes: &[u8]) -> u32 {
    // A frame has at most 16 MiB, so a longer slice fails there.
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}
