//! Diagnoses a Quorate cluster from what its nodes report. An internal crate.
//!
//! `kv-cli` and the web console collect an [`Observation`], each in its own way. [`Verdict`] says
//! whether the cluster serves requests now, and [`diagnose`] adds the risks that `doctor` reports.
//! Nothing here opens a connection.

mod backup;
mod checks;
mod finding;
mod limits;
mod metrics;
mod observation;
mod quotas;
mod safety;
mod standby;
mod survey;
mod verdict;

pub use checks::{diagnose, warnings};
pub use finding::{Availability, Finding};
pub use limits::{LimitRow, limit_rows};
pub use metrics::{Metrics, Offset};
pub use observation::{Details, Leader, Observation};
pub use quotas::overcommitted_quotas;
pub use standby::StandbyReport;
pub use survey::{Endpoint, Survey};
pub use verdict::Verdict;
