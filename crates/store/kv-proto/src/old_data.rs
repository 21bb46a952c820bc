//! The *untyped* form of an error, which has only the codes 0 to 19. Every later error appears in
//! it as an invalid argument with a fixed sentence. **These sentences are a format.**
//!
//! - Below feature level 5, the outcome of a write is stored in this form, and enters the state
//!   digest. A node that words a sentence differently is taken for corrupt.
//! - Protocol version 10 has this form in two places: a rejected handshake, and the end of a watch.
//!
//! So the text must not change, also where it is an error's message. People never read it: an error
//! is converted back as soon as it is decoded.

use crate::admin::Alarm;
use crate::auth::AuthError;
use crate::error::{Feature, LimitKind, RpcError};
use crate::limits::Limits;
use crate::reply::{CompactReply, RpcReply};
use crate::response::RpcResult;

/// The code that nearly all later errors share.
const INVALID_ARGUMENT: u32 = 10;

const LEVEL_MISSING: &str = " yet: a node that is down, or of an earlier release, is a member";

/// The limits that [`recognize`] tries.
const LIMITS: [LimitKind; 16] = [
    LimitKind::LeaseTtl,
    LimitKind::Leases,
    LimitKind::Renewals,
    LimitKind::DeletedPairs,
    LimitKind::SortedBytes,
    LimitKind::TxnSteps,
    LimitKind::TxnDepth,
    LimitKind::TxnComparisons,
    LimitKind::TxnOperations,
    LimitKind::TxnVisitedKeys,
    LimitKind::Watches,
    LimitKind::TxnLoadedBytes,
    LimitKind::TxnReplyBytes,
    LimitKind::Streams,
    LimitKind::RequestMemory,
    LimitKind::ResponseMemory,
];

/// The features that [`recognize`] tries.
const FEATURES: [Feature; 9] = [
    Feature::Other,
    Feature::MemberChanges,
    Feature::Transactions,
    Feature::Leases,
    Feature::Watches,
    Feature::WriteIds,
    Feature::Settings,
    Feature::Imports,
    Feature::Users,
];

/// The errors without fields that [`recognize`] tries.
const PLAIN_ERRORS: [RpcError; 7] = [
    RpcError::Standby,
    RpcError::StandbyMoved,
    RpcError::Importing,
    RpcError::NotPermitted,
    RpcError::ZeroLimit,
    RpcError::ZeroLeaseId,
    RpcError::MissingLeaseId,
];

impl RpcError {
    /// Returns the code of the error's [untyped form](crate::old_data). It enters the state digest
    /// at every feature level, and the metrics count errors by it.
    pub fn code(&self) -> u32 {
        match self {
            Self::Internal { .. } => 0,
            Self::NotLeader { .. } => 1,
            Self::NoLeader => 2,
            Self::Busy => 3,
            Self::TooLarge { .. } => 4,
            Self::EmptyKey => 5,
            Self::FutureRevision { .. } => 6,
            Self::Compacted { .. } => 7,
            Self::KeyNotFound => 8,
            Self::LeaseNotFound { .. } => 9,
            Self::Malformed { .. } | Self::MissingLeaseId => 11,
            Self::UnsupportedVersion { .. } => 12,
            Self::TooManyInFlight { .. } => 13,
            Self::ShuttingDown => 14,
            Self::Overwritten => 15,
            Self::LeadershipLost => 16,
            Self::Timeout { .. } => 17,
            Self::Diverged { .. } => 18,
            Self::NoSpace { .. } => 19,
            _ => INVALID_ARGUMENT,
        }
    }
}

/// Converts the result of a write to the form that is stored below feature level 5.
///
/// # Errors
///
/// The untyped form of the write's error.
pub fn untyped_outcome(result: RpcResult) -> RpcResult {
    match result {
        Ok((header, RpcReply::Applied)) => Ok((header, RpcReply::Compact(CompactReply::default()))),
        result => result.map_err(untyped),
    }
}

/// Converts an error to its untyped form.
#[cold]
pub fn untyped(error: RpcError) -> RpcError {
    match error {
        RpcError::MissingLeaseId => RpcError::malformed(sentence(&error)),
        _ if error.code() == INVALID_ARGUMENT => RpcError::invalid(sentence(&error)),
        _ => error,
    }
}

/// The reverse of [`untyped`]. An error that is typed already stays as it is.
#[cold]
pub fn typed(error: RpcError) -> RpcError {
    match &error {
        RpcError::InvalidArgument { reason } | RpcError::Malformed { reason } => {
            recognize(reason).unwrap_or(error)
        }
        _ => error,
    }
}

/// Encodes a field in the untyped form, for `#[serde(with)]`.
pub(crate) mod untyped_field {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{RpcError, typed, untyped};

    pub(crate) fn serialize<S: Serializer>(error: &RpcError, to: S) -> Result<S::Ok, S::Error> {
        untyped(error.clone()).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<RpcError, D::Error> {
        RpcError::deserialize(from).map(typed)
    }
}

fn sentence(error: &RpcError) -> String {
    match error {
        RpcError::LimitExceeded { limit, actual, maximum } => {
            limit_sentence(*limit, actual.unwrap_or_default(), *maximum)
                .unwrap_or_else(|| error.to_string())
        }
        RpcError::LevelMissing(feature) => {
            let what = match feature {
                Feature::MemberChanges => "the members cannot change",
                Feature::Transactions => "transactions are not possible",
                Feature::Leases => "leases are not possible",
                Feature::Watches => "watches are not possible",
                Feature::WriteIds => "identities of writes are not possible",
                Feature::Settings => "the cluster cannot store settings",
                Feature::Imports => "imports are not possible",
                Feature::Users => "users are not possible",
                Feature::Other => "such requests are not possible",
            };
            format!("{what}{LEVEL_MISSING}")
        }
        RpcError::DuplicateKey { key } => format!(
            "one branch of the transaction changes the key \"{key}\" twice: keep one of the changes"
        ),
        RpcError::Importing => "the store takes over the content of another one, and refuses \
                                other writes until that ends"
            .into(),
        RpcError::ZeroLimit => {
            "a limit of 0 returns nothing: leave it out, or ask for the count only".into()
        }
        RpcError::ZeroLeaseId => {
            "a lease cannot have the id 0, which stands for none: leave it out, or use another"
                .into()
        }
        RpcError::MissingLeaseId => "a lease whose proposer has chosen no id".into(),
        _ => error.to_string(),
    }
}

fn limit_sentence(kind: LimitKind, count: u64, limit: u64) -> Option<String> {
    let above = |what: &str| {
        format!("the transaction has {count} {what}, above the limit of {limit}: split it")
    };
    let watches = |owner: &str, remedy: &str, setting: &str| {
        format!(
            "this {owner} would have {count} watches, above the limit of {limit}: {remedy}, or \
             raise the limit with 'kv-cli config set {setting}'"
        )
    };
    let or_raise = ", or raise the limit with 'kv-cli config set max-txn-ops'";

    Some(match kind {
        LimitKind::TxnSteps => above("comparisons and operations in all"),
        LimitKind::TxnDepth => above("transactions inside each other"),
        LimitKind::TxnComparisons => above("comparisons") + or_raise,
        LimitKind::TxnOperations => above("operations") + or_raise,
        LimitKind::LeaseTtl => {
            format!(
                "a time to live of {count} s is above the limit of {limit} s: use a shorter one"
            )
        }
        LimitKind::Leases => format!(
            "the cluster would have {count} leases, above the limit of {limit}: let keys share a \
             lease, or raise the limit with 'kv-cli config set max-leases'"
        ),
        LimitKind::DeletedPairs => format!(
            "the delete would return {count} pairs, above the limit of {limit} in one answer: \
             delete a smaller range, or do not ask for what was there"
        ),
        LimitKind::TxnVisitedKeys => {
            format!("the transaction would look at more than {limit} keys: name smaller ranges")
        }
        LimitKind::TxnLoadedBytes => {
            format!("the transaction would load more than {limit} bytes of values: split it")
        }
        LimitKind::SortedBytes => format!(
            "more than {limit} bytes of values would have to be sorted: sort a smaller range, or \
             by something else"
        ),
        LimitKind::TxnReplyBytes => "the transaction would return more than fits into one answer: \
                                     give its ranges limits, or split it"
            .into(),
        LimitKind::Renewals => {
            format!("the request renews {count} leases, above the limit of {limit}: split it")
        }
        LimitKind::Watches => watches("node", "use another node", "max-watches"),
        LimitKind::Streams if count > 0 => {
            watches("connection", "watch a range of keys", "max-streams")
        }
        _ => return None,
    })
}

/// The reverse of [`sentence`]: fills the key or the numbers in `text` into every typed error, and
/// returns the one that has exactly this sentence.
fn recognize(text: &str) -> Option<RpcError> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse().ok());
    let (actual, maximum) = match (numbers.next(), numbers.next()) {
        (actual, Some(maximum)) => (actual, maximum),
        // The only sentence without a number is about this limit, which is fixed.
        (only, None) => (None, only.unwrap_or(Limits::default().max_reply_bytes.into())),
    };
    let quoted_key = text.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"'));

    let mut candidates = LIMITS
        .into_iter()
        .map(|limit| RpcError::LimitExceeded { limit, actual, maximum })
        .chain(FEATURES.map(RpcError::LevelMissing))
        .chain(PLAIN_ERRORS)
        .chain(quoted_key.map(|(key, _)| RpcError::DuplicateKey { key: key.into() }))
        .chain(AuthError::ALL.iter().copied().map(RpcError::Auth))
        .chain([Alarm::NoSpace, Alarm::Corrupt].map(RpcError::Alarm));
    candidates.find(|error| sentence(error) == text)
}
