//! Leases: keys that are deleted unless their owner goes on renewing them.
//!
//! A put attaches a key to a lease ([`LeaseChange::Attach`](crate::LeaseChange)). When the lease
//! ends, all its keys are deleted with one revision.

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::error::{Error, LimitKind, RpcError};
use crate::ids::LeaseId;
use crate::reply::Bytes;

/// The first byte of every command of this layout.
pub(crate) const FORMAT: u8 = 4;

/// The most leases that one command can renew.
pub const MAX_RENEWALS: usize = 10_000;

/// The longest time to live, in milliseconds: 9 billion seconds, as etcd has it.
pub const MAX_TTL_MILLIS: u64 = 9_000_000_000_000;

/// A write that changes leases. The order of the variants and fields is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LeaseCommand {
    /// Creates a lease.
    Grant {
        /// The id of the lease. `None` lets the server choose a free one.
        id: Option<LeaseId>,
        /// How long the lease lives without being renewed, in milliseconds. The server raises it to
        /// the shortest time that survives an election.
        ttl_millis: u64,
    },
    /// Lets leases live for their whole time from now on. Several cost little more than one.
    Renew {
        /// The leases, at most [`MAX_RENEWALS`].
        ids: Vec<LeaseId>,
    },
    /// Ends a lease and deletes its keys. [`Error::LeaseNotFound`] if there is none.
    Revoke {
        /// The lease.
        id: LeaseId,
    },
}

impl LeaseCommand {
    /// Appends the bytes of this command to `out`.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] if it has more than 1 MiB, far above [`MAX_RENEWALS`]. `out` is
    /// unchanged then.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        let start = out.len();
        codec::encode(out, &(FORMAT, self)).map_err(|error| {
            out.truncate(start);
            error.into()
        })
    }

    /// Decodes a command from exactly its bytes.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        match bytes.split_first() {
            Some((&FORMAT, bytes)) => Ok(codec::decode_all(bytes)?),
            _ => Err(Error::malformed("a change of leases in an unknown format")),
        }
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOptions`] for too many renewals, for a time to live above
    /// [`MAX_TTL_MILLIS`], and for the id 0, which stands for no lease.
    pub fn validate(&self) -> Result<(), Error> {
        match self {
            Self::Grant { id: Some(id), .. } if id.get() == 0 => Err(RpcError::ZeroLeaseId.into()),
            Self::Grant { ttl_millis, .. } if *ttl_millis > MAX_TTL_MILLIS => {
                Err(LimitKind::LeaseTtl.exceeded(ttl_millis / 1000, MAX_TTL_MILLIS / 1000).into())
            }
            Self::Renew { ids } if ids.len() > MAX_RENEWALS => {
                Err(LimitKind::Renewals.exceeded(ids.len() as u64, MAX_RENEWALS as u64).into())
            }
            _ => Ok(()),
        }
    }
}

/// A question about leases. The order of the variants and fields is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LeaseQuery {
    /// Asks how long a lease still lives.
    TimeToLive {
        /// The lease.
        id: LeaseId,
        /// Whether the answer contains its keys.
        keys: bool,
    },
    /// Asks for the leases that exist, in the order of their ids.
    List {
        /// The last lease of the previous answer. `None` begins with the first one.
        after: Option<LeaseId>,
    },
}

/// Answers a [`LeaseCommand`] or a [`LeaseQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseReply {
    /// The lease was created.
    Granted {
        /// Its id.
        id: LeaseId,
        /// Its time to live in milliseconds, which may be longer than requested.
        ttl_millis: u64,
    },
    /// No lease was created, because there is one with this id.
    Exists {
        /// The id.
        id: LeaseId,
    },
    /// The leases were renewed, except those that do not exist.
    Renewed {
        /// The time to live of each lease in milliseconds, in the order of the command. 0 for a
        /// lease that does not exist.
        ttl_millis: Vec<u64>,
    },
    /// The lease has ended.
    Revoked {
        /// Number of keys that were deleted with it.
        deleted: u64,
    },
    /// The lease exists.
    Remaining {
        /// Its time to live in milliseconds.
        granted_millis: u64,
        /// How much of it is left.
        remaining_millis: u64,
        /// Its keys in ascending order, if they were requested.
        keys: Vec<Bytes>,
        /// Whether keys were left out, because they do not fit one answer.
        more: bool,
    },
    /// There is no such lease.
    Unknown,
    /// The leases that exist.
    Leases {
        /// Their ids in ascending order.
        ids: Vec<LeaseId>,
        /// Whether there are more.
        more: bool,
    },
}

/// The metadata of a [`LeaseReply`]. The order of the variants and fields is the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    Granted {
        id: LeaseId,
        ttl_millis: u64,
    },
    Exists {
        id: LeaseId,
    },
    Renewed {
        ttl_millis: Vec<u64>,
    },
    Revoked {
        deleted: u64,
    },
    /// The raw bytes are the keys.
    Remaining {
        granted_millis: u64,
        remaining_millis: u64,
        key_bytes: Vec<u32>,
        more: bool,
    },
    Unknown,
    Leases {
        ids: Vec<LeaseId>,
        more: bool,
    },
}
