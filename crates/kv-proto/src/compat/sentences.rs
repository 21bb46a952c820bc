//! The sentences that released nodes use in place of typed errors. **They are a format.**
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

pub(super) const LEVEL_MISSING: &str =
    " yet: a node that is down, or of an earlier release, is a member";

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
    use {Feature as F, LimitKind as L, RpcError as E};
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse().ok());
    let (actual, maximum) = match (numbers.next(), numbers.next()) {
        (actual, Some(maximum)) => (actual, maximum),
        // The only sentence without a number is about this limit, which is fixed.
        (only, None) => (None, only.unwrap_or(Limits::default().max_reply_bytes.into())),
    };
    let limits =
        [L::LeaseTtl, L::Leases, L::Renewals, L::DeletedPairs, L::SortedBytes, L::TxnSteps]
            .into_iter()
            .chain([
                L::TxnDepth,
                L::TxnComparisons,
                L::TxnOperations,
                L::TxnVisitedKeys,
                L::Watches,
            ])
            .chain([L::TxnLoadedBytes, L::TxnReplyBytes, L::Streams, L::RequestMemory])
            .chain([L::ResponseMemory])
            .map(|limit| E::LimitExceeded { limit, actual, maximum });
    let features = [F::MemberChanges, F::Transactions, F::Leases, F::Watches, F::WriteIds];
    let features =
        features.into_iter().chain([F::Settings, F::Imports, F::Users]).map(E::LevelMissing);
    let key = text.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"'));
    let others = [E::Importing, E::NotPermitted, E::ZeroLimit, E::ZeroLeaseId, E::MissingLeaseId];
    let others = others.into_iter().chain(key.map(|(key, _)| E::DuplicateKey { key: key.into() }));
    let others = others.chain(AuthError::ALL.iter().copied().map(E::Auth));
    let others = others.chain([Alarm::NoSpace, Alarm::Corrupt].map(E::Alarm));
    let exact = limits.chain(features).chain(others).find(|error| sentence(error) == text);
    exact.or_else(|| text.ends_with(LEVEL_MISSING).then_some(E::LevelMissing(F::Other)))
}
