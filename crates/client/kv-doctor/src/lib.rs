//! Diagnoses a Quorate cluster from what its nodes report. An internal crate.
//!
//! `kv-cli` and the web console collect an [`Observation`], each in its own way. [`Verdict`] says
//! whether the cluster serves requests now, and [`diagnose`] adds the risks that `doctor` reports.
//! Nothing here opens a connection.
//!
//! The checks read the fields of each node's [`Report`](kv_report::Report). A node without one is
//! [not examined](Unexamined), which is a finding too.

mod backup;
mod checks;
mod details;
mod finding;
mod limits;
mod observation;
mod quotas;
mod safety;
mod standby;
mod survey;
mod verdict;

pub use checks::{diagnose, warnings};
pub use details::{Details, Unexamined};
pub use finding::{Availability, Finding};
pub use limits::{LimitRow, limit_rows};
pub use observation::{Leader, Observation};
pub use quotas::overcommitted_quotas;
pub use standby::StandbyReport;
pub use survey::{Endpoint, Survey};
pub use verdict::Verdict;
