//! Diagnoses a Quorate cluster from what its nodes report. An internal crate.
//!
//! `kv-cli` and the web console collect the reports, each in its own way, and show the same
//! [`Finding`]s. Nothing here opens a connection.

mod checks;
mod finding;
mod metrics;
mod survey;
mod units;

pub use checks::{Details, awaited_members, diagnose, unprotected_ports};
pub use finding::Finding;
pub use flags::setting_text;
pub use metrics::{Metrics, Offset};
pub use survey::{Endpoint, Survey};
pub use units::size_text;
