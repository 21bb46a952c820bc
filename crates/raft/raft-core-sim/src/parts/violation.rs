//! [`Violation`]: an invariant that did not hold.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant. The text is the same for every seed that violates it.
    pub rule: &'static str,
    /// The nodes and values involved.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}

impl std::error::Error for Violation {}

/// The result of checking invariants.
pub type Checked = Result<(), Violation>;

/// Returns a violation of this invariant unless it holds.
///
/// # Errors
///
/// The violation, if it does not hold.
pub fn check(holds: bool, rule: &'static str, detail: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { rule, detail: detail() }) }
}

/// Returns the result of `run`. A panic in the code under test becomes a violation.
///
/// # Errors
///
/// If `run` fails or panics.
pub fn catch_panics(run: impl FnOnce() -> Checked) -> Checked {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        let detail = text.unwrap_or("no panic message").to_owned();
        Err(Violation { rule: "nothing panics", detail })
    })
}
