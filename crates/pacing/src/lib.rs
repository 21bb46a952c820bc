//! Retry backoff and log rate limiting: [`Backoff`] returns the delays between attempts, and
//! [`LogThrottle`] limits how often the same message is logged.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod backoff;
mod log_throttle;

pub use backoff::Backoff;
pub use log_throttle::LogThrottle;
