//! The writes that a client can request.

use crate::command::Command;
use crate::error::RpcError;
use crate::import::{self, Import};
use crate::lease::{self, LeaseCommand};
use crate::levels::{IMPORT_LEVEL, LEASE_LEVEL};
use crate::limits::Limits;
use crate::transaction::{self, Transaction};

/// A write: the content of a [`Rpc::Write`](crate::Rpc::Write).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    /// A put, a delete or a compaction.
    Command(Command<'a>),
    /// A transaction.
    Transaction(Transaction<'a>),
    /// A lease grant, renewal or revocation.
    Lease(LeaseCommand),
    /// Data imported from another store.
    Import(Import<'a>),
}

impl<'a> Write<'a> {
    /// Decodes a write that spans all of `bytes`, borrowing its keys and values.
    ///
    /// # Errors
    ///
    /// Same as `decode` of [`Command`], [`Transaction`], [`LeaseCommand`] or [`Import`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, RpcError> {
        match bytes.first() {
            Some(&(transaction::FORMAT | lease::FORMAT | import::FORMAT)) => {
                Self::decode_other(bytes)
            }
            _ => Command::decode(bytes).map(Self::Command),
        }
    }

    /// Not inlined, to keep its code off the hot path of puts.
    #[inline(never)]
    fn decode_other(bytes: &'a [u8]) -> Result<Self, RpcError> {
        match bytes.first() {
            Some(&lease::FORMAT) => LeaseCommand::decode(bytes).map(Self::Lease),
            Some(&import::FORMAT) => Import::decode(bytes).map(Self::Import),
            _ => Transaction::decode(bytes).map(Self::Transaction),
        }
    }

    /// Appends the bytes of this write to `out`.
    ///
    /// # Errors
    ///
    /// Same as `encode` of [`Command`], [`Transaction`], [`LeaseCommand`] or [`Import`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        match self {
            Self::Command(command) => command.encode(out),
            Self::Transaction(transaction) => transaction.encode(out),
            Self::Lease(command) => command.encode(out),
            Self::Import(import) => import.encode(out),
        }
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// Same as `validate` of [`Command`], [`Transaction`], [`LeaseCommand`] or [`Import`].
    pub fn validate(&self, limits: &Limits) -> Result<(), RpcError> {
        match self {
            Self::Command(command) => command.validate(limits),
            Self::Transaction(transaction) => transaction.validate(limits),
            Self::Lease(command) => command.validate(),
            Self::Import(import) => import.validate(limits),
        }
    }

    /// Returns whether the write can carry a [`WriteId`](crate::WriteId). Compactions, renewals,
    /// imports and read-only transactions cannot: they are idempotent, or results may vary by node.
    pub fn can_have_id(&self) -> bool {
        match self {
            Self::Command(command) => !matches!(command, Command::Compact(_)),
            Self::Transaction(transaction) => !transaction.is_read_only(),
            Self::Lease(command) => !matches!(command, LeaseCommand::Renew { .. }),
            Self::Import(_) => false,
        }
    }

    /// Returns whether the write may add a value or a lease, which alarms forbid.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Command(command) => matches!(command, Command::Put(_)),
            Self::Transaction(transaction) => transaction.may_put(),
            Self::Lease(command) => matches!(command, LeaseCommand::Grant { .. }),
            Self::Import(import) => import.changes.iter().any(|change| change.put.is_some()),
        }
    }

    /// Returns the feature level that the cluster must have before the write may enter the log.
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::Command(Command::Put(_) | Command::Delete(_) | Command::Compact(_)) => 0,
            Self::Transaction(transaction) => transaction.feature_level(),
            Self::Lease(
                LeaseCommand::Grant { .. }
                | LeaseCommand::Renew { .. }
                | LeaseCommand::Revoke { .. },
            ) => LEASE_LEVEL,
            Self::Import(_) => IMPORT_LEVEL,
        }
    }
}
