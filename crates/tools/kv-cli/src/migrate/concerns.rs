//! Prints what the checks of a migration have found.

use etcd_migrate::checks::{Concern, Severity};
use serde::Serialize;

use crate::failure::Failure;
use crate::output;

/// A [`Concern`] in JSON.
#[derive(Serialize)]
pub(super) struct Row<'a> {
    check: &'static str,
    /// Whether a switch fails unless the check is skipped.
    stops_switch: bool,
    text: &'a str,
}

pub(super) fn rows(concerns: &[Concern]) -> Vec<Row<'_>> {
    concerns.iter().map(Row::of).collect()
}

impl<'a> Row<'a> {
    fn of(concern: &'a Concern) -> Self {
        let stops_switch = concern.severity == Severity::Failure;
        Self { check: concern.check.name(), stops_switch, text: &concern.text }
    }

    /// Returns a line for a report whose labels have this width.
    pub(super) fn line(&self, width: usize) -> String {
        let label = if self.stops_switch { "Not ready:" } else { "Warning:" };
        format!("{label:width$}{}", self.text)
    }
}

/// Fails with all concerns if one of them stops a switch. Otherwise prints them as warnings.
pub(super) fn enforce(concerns: &[Concern]) -> Result<(), Failure> {
    let (failures, warnings): (Vec<_>, Vec<_>) =
        concerns.iter().partition(|concern| concern.severity == Severity::Failure);
    if failures.is_empty() {
        for warning in warnings {
            output::warn(&warning.text);
        }
        return Ok(());
    }

    let mut text = "the standby cannot replace its source:".to_owned();
    for failure in &failures {
        text.extend(["\n  ", failure.check.name(), ": ", &failure.text]);
    }
    for warning in warnings {
        text.extend(["\n  warning: ", &warning.text]);
    }

    let mut checks: Vec<_> = failures.iter().map(|failure| failure.check.name()).collect();
    checks.dedup();
    let checks = checks.join(",");
    Err(Failure::Usage(format!(
        "{text}\nOnly if no application is affected, add --skip-check {checks}"
    )))
}
