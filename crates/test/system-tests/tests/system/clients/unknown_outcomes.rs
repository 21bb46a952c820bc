//! Calls that time out during a fault, and how to learn whether they were applied.

use std::time::Duration;

use kv_client::{Error, Kv, Resolution, Unanswered};
use kv_proto::Outcome;
use kv_testkit::wait_for_ok;

/// A timeout within which calls often fail during a fault.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_millis(600);

/// Asks for the outcome of a write until the cluster responds.
pub(super) fn outcome(kv: &Kv, write: &Unanswered) -> Resolution {
    wait_for_ok("the outcome of a write", || kv.resolve(write))
}

/// Makes a call. If it fails, returns its final outcome.
pub(super) fn call_or_settle<T>(
    kv: &Kv,
    call: impl FnOnce(&Kv) -> Result<T, Error>,
) -> Result<T, Box<Resolution>> {
    let (result, unanswered) = kv.track(call);
    let settle = |error: Error| match (error.outcome(), &*unanswered, error) {
        (Outcome::Unknown, [write], _) => outcome(kv, write),
        (Outcome::NotApplied, [], Error::Server(error)) => Resolution::Failed(error),
        (Outcome::NotApplied, [], _) => Resolution::NotApplied,
        other => panic!("{other:?}"),
    };
    result.map_err(settle).map_err(Box::new)
}
