//! Leases: keys that are deleted unless their owner keeps renewing them. A put
//! [attaches](crate::LeaseChange) a key, and all keys of a lease are deleted in one revision.

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::error::{LimitKind, RpcError};
use crate::ids::LeaseId;
use crate::reply::Bytes;

/// The first byte of every command of this layout.
pub(crate) const FORMAT: u8 = 4;

/// The maximum number of leases that one command can renew.
pub const MAX_RENEWALS: usize = 10_000;

/// The maximum TTL, in milliseconds: 9 billion seconds, as in etcd.
pub const MAX_TTL_MILLIS: u64 = 9_000_000_000_000;

/// A write that changes leases. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCommand {
    /// Grants a lease.
    Grant {
        /// The ID of the lease. `None` lets the server choose a free one.
        id: Option<LeaseId>,
        /// The TTL in milliseconds. The server raises it if it is too short to survive an election.
        ttl_millis: u64,
    },
    /// Resets the TTL of leases. A batch costs little more than a single renewal.
    Renew {
        /// The leases, at most [`MAX_RENEWALS`].
        ids: Vec<LeaseId>,
    },
    /// Revokes a lease and deletes its keys, or fails with [`RpcError::LeaseNotFound`].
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
    /// [`RpcError::Malformed`] above 1 MiB, far beyond [`MAX_RENEWALS`]. `out` is unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        let start = out.len();
        codec::encode(out, &(FORMAT, self)).map_err(|error| {
            out.truncate(start);
            error.into()
        })
    }

    /// Decodes a command that spans all of `bytes`.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`].
    pub fn decode(bytes: &[u8]) -> Result<Self, RpcError> {
        match bytes.split_first() {
            Some((&FORMAT, bytes)) => Ok(codec::decode_all(bytes)?),
            _ => Err(RpcError::malformed("a change of leases in an unknown format")),
        }
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`RpcError::ZeroLeaseId`], or an exceeded [`MAX_RENEWALS`] or [`MAX_TTL_MILLIS`].
    pub fn validate(&self) -> Result<(), RpcError> {
        match self {
            Self::Grant { id: Some(id), .. } if id.get() == 0 => Err(RpcError::ZeroLeaseId),
            Self::Grant { ttl_millis, .. } if *ttl_millis > MAX_TTL_MILLIS => {
                Err(LimitKind::LeaseTtl.exceeded(ttl_millis / 1000, MAX_TTL_MILLIS / 1000))
            }
            Self::Renew { ids } if ids.len() > MAX_RENEWALS => {
                Err(LimitKind::Renewals.exceeded(ids.len() as u64, MAX_RENEWALS as u64))
            }
            _ => Ok(()),
        }
    }
}

/// A lease query. The order of the variants and fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LeaseQuery {
    /// Requests the remaining TTL of a lease.
    TimeToLive {
        /// The lease.
        id: LeaseId,
        /// Whether to return its keys.
        keys: bool,
    },
    /// Lists leases in ID order.
    List {
        /// The last lease of the previous reply. `None` starts from the beginning.
        after: Option<LeaseId>,
    },
    /// Lists leases in ID order, with their expiry times.
    Expiries {
        /// The last lease of the previous reply. `None` starts from the beginning.
        after: Option<LeaseId>,
    },
}

/// The reply to a [`LeaseCommand`] or a [`LeaseQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseReply {
    /// The lease was granted.
    Granted {
        /// Its ID.
        id: LeaseId,
        /// Its TTL in milliseconds, which may be longer than requested.
        ttl_millis: u64,
    },
    /// No lease was granted, because the ID is in use.
    Exists {
        /// The ID.
        id: LeaseId,
    },
    /// The leases were renewed, except those that do not exist.
    Renewed {
        /// The TTL of each lease in milliseconds, in request order; 0 if the lease does not exist.
        ttl_millis: Vec<u64>,
    },
    /// The lease was revoked.
    Revoked {
        /// Number of keys that were deleted with it.
        deleted: u64,
    },
    /// The lease exists.
    Remaining {
        /// Its granted TTL in milliseconds.
        granted_millis: u64,
        /// Its remaining TTL in milliseconds.
        remaining_millis: u64,
        /// Its keys in ascending order, if they were requested.
        keys: Vec<Bytes>,
        /// Whether the keys were truncated to fit in one reply.
        more: bool,
    },
    /// There is no such lease.
    Unknown,
    /// The leases that exist.
    Leases {
        /// Their IDs in ascending order.
        ids: Vec<LeaseId>,
        /// Whether there are more.
        more: bool,
    },
    /// The leases that exist, with their expiry times.
    Expiries {
        /// Their IDs in ascending order, each with its expiry in milliseconds of the store's clock.
        leases: Vec<(LeaseId, u64)>,
        /// Whether there are more.
        more: bool,
    },
}

/// The metadata of a [`LeaseReply`]. The order of the variants and fields is the wire format.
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
    Expiries {
        leases: Vec<(LeaseId, u64)>,
        more: bool,
    },
}
