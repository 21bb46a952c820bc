//! The sentences with which a write can be rejected while it is applied. **They are a format.**
//!
//! The store keeps the outcome of a write with an identity, error included, and the outcome enters
//! the state digest. A node that words one of these differently than the released nodes of feature
//! level 3 has another digest, and is taken for corrupt. So this text must not change, and must not
//! be built from text elsewhere. Other wording needs a new feature level, under which the store
//! keeps something else.
//!
//! Any other error may be reworded: of errors without a sentence only the code and the numbers are
//! kept, and nothing is kept of reads or of writes without an identity.

use crate::error::Error;

/// The reason why a write was rejected, for the store. Clients get it as an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the sentence of each variant describes it")]
pub enum Rejection<'a> {
    Importing,
    LimitOfZero,
    LeaseWithoutId,
    LeaseIdZero,
    TtlTooLong { seconds: u64, limit: u64 },
    TooManyLeases { count: u64, limit: u64 },
    TooManyDeletedPairs { count: u32, limit: u32 },
    TooManySteps { count: usize, limit: usize },
    TooDeep { depth: usize, limit: usize },
    TooManyComparisons { count: usize, limit: u64 },
    TooManyOperations { count: usize, limit: u64 },
    ChangedTwice { key: &'a [u8] },
    TooManyVisitedKeys { limit: u64 },
    TooManyLoadedBytes { limit: u64 },
    TooManySortedBytes { limit: u64 },
    ReplyTooLong,
}

impl From<Rejection<'_>> for Error {
    #[cold]
    fn from(rejection: Rejection<'_>) -> Self {
        let reason = match rejection {
            Rejection::Importing => "the store takes over the content of another one, and refuses \
                                     other writes until that ends"
                .to_owned(),
            Rejection::LimitOfZero => {
                "a limit of 0 returns nothing: leave it out, or ask for the count only".to_owned()
            }
            Rejection::LeaseWithoutId => {
                return Self::malformed("a lease whose proposer has chosen no id");
            }
            Rejection::LeaseIdZero => {
                "a lease cannot have the id 0, which stands for none: leave it out, or use another"
                    .to_owned()
            }
            Rejection::TtlTooLong { seconds, limit } => format!(
                "a time to live of {seconds} s is above the limit of {limit} s: use a shorter one"
            ),
            Rejection::TooManyLeases { count, limit } => format!(
                "the cluster would have {count} leases, above the limit of {limit}: let keys share \
                 a lease, or raise the limit with 'kv-cli config set max-leases'"
            ),
            Rejection::TooManyDeletedPairs { count, limit } => format!(
                "the delete would return {count} pairs, above the limit of {limit} in one answer: \
                 delete a smaller range, or do not ask for what was there"
            ),
            Rejection::TooManySteps { count, limit } => format!(
                "the transaction has {count} comparisons and operations in all, above the limit of \
                 {limit}: split it"
            ),
            Rejection::TooDeep { depth, limit } => format!(
                "the transaction has {depth} transactions inside each other, above the limit of \
                 {limit}: split it"
            ),
            Rejection::TooManyComparisons { count, limit } => format!(
                "the transaction has {count} comparisons, above the limit of {limit}: split it, or \
                 raise the limit with 'kv-cli config set max-txn-ops'"
            ),
            Rejection::TooManyOperations { count, limit } => format!(
                "the transaction has {count} operations, above the limit of {limit}: split it, or \
                 raise the limit with 'kv-cli config set max-txn-ops'"
            ),
            Rejection::ChangedTwice { key } => {
                const SHOWN_BYTES: usize = 64;
                let shown = key[..key.len().min(SHOWN_BYTES)].escape_ascii();
                let more = if key.len() > SHOWN_BYTES { "..." } else { "" };
                format!(
                    "one branch of the transaction changes the key \"{shown}{more}\" twice: keep \
                     one of the changes"
                )
            }
            Rejection::TooManyVisitedKeys { limit } => {
                format!("the transaction would look at more than {limit} keys: name smaller ranges")
            }
            Rejection::TooManyLoadedBytes { limit } => {
                format!("the transaction would load more than {limit} bytes of values: split it")
            }
            Rejection::TooManySortedBytes { limit } => format!(
                "more than {limit} bytes of values would have to be sorted: sort a smaller range, \
                 or by something else"
            ),
            Rejection::ReplyTooLong => "the transaction would return more than fits into one \
                                        answer: give its ranges limits, or split it"
                .to_owned(),
        };
        Self::InvalidOptions { reason }
    }
}
