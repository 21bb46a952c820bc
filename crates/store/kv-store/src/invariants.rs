//! Checks the bookkeeping of a store, for tests and simulations.
//!
//! A cached sum that drifts changes no response until it reaches a limit, which few tests do. So
//! the outcomes and the value log recount their sums, and check the invariants in their headers.

use crate::store::Store;
use crate::value_log::ValueLog;

impl Store {
    /// Checks the invariants of the outcomes and the value log, and returns the first violated one.
    /// They also hold while the writer runs, and after it has failed.
    ///
    /// Only for tests and simulations: it visits every outcome and the location of every record.
    /// It does no I/O.
    pub fn check_invariants(&self) -> Result<(), &'static str> {
        self.replicated.timed.outcomes.check_invariants()?;
        self.disk().map_or(Ok(()), ValueLog::check_invariants)
    }
}

pub(crate) fn rule(holds: bool, rule: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(rule) }
}
