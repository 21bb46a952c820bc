//! Leases, locks and elections.

mod child;
mod descendants;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod supervisor;
