//! Identities of writes: what makes it safe to send a write again.
//!
//! A client gives every write an [`Identity`], and sends the same one with every copy of it. The
//! store applies at most one of them, keeps the outcome, and answers all other copies with it. So
//! after a lost answer, a timeout or a refusal the client sends the write again, to whichever node.
//!
//! To do so, a client
//!
//! 1. chooses its number at random, and another one for every cluster;
//! 2. asks for the time of the store ([`AnyCall::Time`](crate::AnyCall::Time)) before its first
//!    write, and again when that is more than a minute ago. Without a time, the cluster does not
//!    support identities yet;
//! 3. numbers its writes from 1 up, and gives each an `until` of at most [`MAX_VALID_MILLIS`] after
//!    that time;
//! 4. sends a write under a new identity only after [`WriteOutcome::NotApplied`].

use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The feature level of clusters that support identities.
pub const IDENTITY_LEVEL: u32 = 3;

/// How far the numbers of a client may be ahead of its lowest unanswered one.
pub const MAX_UNANSWERED: u64 = 10_000;

/// How long a write may be applied after the time of the store that its client knew, in
/// milliseconds.
pub const MAX_VALID_MILLIS: u64 = 120_000;

/// Identifies a write. The order of the fields is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Identity {
    /// The random number of the client.
    pub client: u64,
    /// The client's number for the write.
    pub number: u64,
    /// The client's lowest number without an answer. The store forgets the outcomes of all lower
    /// ones, and never applies those.
    pub lowest_unanswered: u64,
    /// The last time of the store's clock at which the write may be applied, in milliseconds.
    pub until_millis: u64,
}

impl Identity {
    /// Creates an identity.
    pub const fn new(client: u64, number: u64, lowest_unanswered: u64, until_millis: u64) -> Self {
        Self { client, number, lowest_unanswered, until_millis }
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOptions`] if the number is below the lowest unanswered one, or more than
    /// [`MAX_UNANSWERED`] above it.
    pub fn validate(&self) -> Result<(), Error> {
        let Self { number, lowest_unanswered, .. } = self;
        match number.checked_sub(*lowest_unanswered) {
            Some(0..=MAX_UNANSWERED) => Ok(()),
            _ => Err(Error::InvalidOptions {
                reason: format!(
                    "write {number} of the client must be 0 to {MAX_UNANSWERED} after its lowest \
                     unanswered one, {lowest_unanswered}: wait for that answer"
                ),
            }),
        }
    }
}

/// The outcome of a write with an identity, where no ordinary answer tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WriteOutcome {
    /// The write was not applied, and never will be.
    NotApplied,
    /// It is no longer known whether the write was applied.
    Forgotten,
    /// The write was applied with the revision in the header. The pairs that it returned are no
    /// longer there, because they were too large to keep.
    WithoutPairs {
        /// As [`TransactionReply::succeeded`](crate::TransactionReply). True for other writes.
        succeeded: bool,
        /// The number of deleted keys.
        deleted: u64,
    },
}
