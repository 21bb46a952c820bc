//! [`Backoff`] returns the delays between attempts, [`LogThrottle`] limits how often the same
//! message is logged, and [`FairQueue`] lets senders take turns by bytes.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod backoff;
mod fair_queue;
mod log_throttle;

pub use backoff::Backoff;
pub use fair_queue::FairQueue;
pub use log_throttle::LogThrottle;
