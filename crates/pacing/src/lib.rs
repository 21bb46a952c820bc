//! Retry backoff and log rate limiting: [`Backoff`] returns the delays between attempts, and
//! [`LogThrottle`] limits how often the same message is logged.

mod backoff;
mod log_throttle;

pub use backoff::Backoff;
pub use log_throttle::LogThrottle;
