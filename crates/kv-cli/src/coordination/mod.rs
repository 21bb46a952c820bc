//! Leases, locks and elections.

pub(crate) mod child;
pub(crate) mod lease;
pub(crate) mod lock;
