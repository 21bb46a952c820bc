//! What a Quorate node reports about itself. An internal crate.
//!
//! - A [`Report`] has the numbers of a node at one moment. `kv-server` fills it, `kv-gateway`
//!   prints it as `/metrics`, and `kv-doctor` judges it for `kv-cli` and the console.
//! - A [`Limit`] is something that can run out or expire.
//! - [`activity`] samples and ranks the busiest clients and keys.
//! - [`setting_text`] and [`setting_value`] write and read the value of a setting.
//! - [`setting_origin`] and [`prefix_state`] are the words that `kv-cli` and the console share.

pub mod activity;
mod limits;
mod operation_counts;
mod prefix_state;
mod report;
mod setting;
mod standby;

pub use limits::{Limit, Measure, Resource};
pub use operation_counts::OperationCounts;
pub use prefix_state::prefix_state;
pub use report::{
    Awaited, BackupHealth, ClientReport, Durations, ForeignNode, LeaseReport, LogReport,
    OldCertificates, PeerReport, PortKind, PortReport, RaftReport, RecentReport, Report,
    RequestReport, StoreReport, WatchReport,
};
pub use setting::{setting_duration, setting_origin, setting_size, setting_text, setting_value};
pub use standby::{LastComparison, StandbyProgress};
