//! The writes that a client can request.

use crate::command::Command;
use crate::error::Error;
use crate::import::{self, Import};
use crate::lease::{self, LeaseCommand};
use crate::limits::Limits;
use crate::transaction::{self, Transaction};

/// A write: the content of a [`Rpc::Write`](crate::Rpc::Write).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Write<'a> {
    /// A put, a delete or a compaction.
    Command(Command<'a>),
    /// A transaction.
    Transaction(Transaction<'a>),
    /// A change of leases.
    Lease(LeaseCommand),
    /// Content of another store.
    Import(Import<'a>),
}

impl<'a> Write<'a> {
    /// Decodes a write from exactly its bytes. It borrows the keys and values from them.
    ///
    /// # Errors
    ///
    /// As [`Command::decode`], [`Transaction::decode`], [`LeaseCommand::decode`] and
    /// [`Import::decode`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Error> {
        match bytes.first() {
            Some(&(transaction::FORMAT | lease::FORMAT | import::FORMAT)) => {
                Self::decode_other(bytes)
            }
            _ => Command::decode(bytes).map(Self::Command),
        }
    }

    /// Kept apart, so that puts do not carry its code.
    #[inline(never)]
    fn decode_other(bytes: &'a [u8]) -> Result<Self, Error> {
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
    /// As [`Command::encode`], [`Transaction::encode`], [`LeaseCommand::encode`] and
    /// [`Import::encode`]. `out` is unchanged then.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), Error> {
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
    /// As [`Command::validate`], [`Transaction::validate`], [`LeaseCommand::validate`] and
    /// [`Import::validate`].
    pub fn validate(&self, limits: &Limits) -> Result<(), Error> {
        match self {
            Self::Command(command) => command.validate(limits),
            Self::Transaction(transaction) => transaction.validate(limits),
            Self::Lease(command) => command.validate(),
            Self::Import(import) => import.validate(limits),
        }
    }

    /// Returns whether an [`WriteId`](crate::WriteId) can make sure that the write is applied at
    /// most once. It cannot if another copy does no harm, or if the answer may differ between
    /// nodes: for compactions, renewals, imports, and transactions that change nothing.
    pub fn can_have_id(&self) -> bool {
        match self {
            Self::Command(command) => !matches!(command, Command::Compact(_)),
            Self::Transaction(transaction) => !transaction.is_read_only(),
            Self::Lease(command) => !matches!(command, LeaseCommand::Renew { .. }),
            Self::Import(_) => false,
        }
    }

    /// Returns the lowest feature level that can apply the write. Before the cluster has it, the
    /// write must not enter the log.
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::Command(_) => 0,
            Self::Transaction(transaction) => transaction.feature_level(),
            Self::Lease(_) | Self::Import(_) => 3,
        }
    }
}
