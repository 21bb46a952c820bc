//! The sentences that replace typed errors in protocol versions 1 to 5. **They are a format.**
//!
//! Below feature level 5, the sentence of a rejected write enters the state digest, and released
//! clients match on [`LEVEL_MISSING`]. A node that words one differently is taken for corrupt, so
//! this text must not change, and must not be built from text elsewhere. People never read it:
//! errors are converted back before they are displayed. Errors without a sentence here are never
//! replicated, and are sent as they are displayed.

use crate::admin::Alarm;
use crate::auth::AuthError;
use crate::error::{Feature, LimitKind, RpcError};
use crate::limits::Limits;
use crate::quota::FullPrefix;

pub(super) const LEVEL_MISSING: &str =
    " yet: a node that is down, or of an earlier release, is a member";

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
const FEATURES: [Feature; 8] = [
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

/// Returns the text that stands for `error` where only a sentence can be sent or stored.
pub(super) fn sentence(error: &RpcError) -> String {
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
pub(super) fn recognize(text: &str) -> Option<RpcError> {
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
        .chain([Alarm::NoSpace, Alarm::Corrupt].map(RpcError::Alarm))
        .chain(FullPrefix::recognize(text).map(|full| RpcError::QuotaExceeded(full.into())));
    if let Some(error) = candidates.find(|error| sentence(error) == text) {
        return Some(error);
    }

    // `Error::level_missing` accepts any description of a feature.
    text.ends_with(LEVEL_MISSING).then_some(RpcError::LevelMissing(Feature::Other))
}
