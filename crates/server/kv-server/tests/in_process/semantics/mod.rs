//! What each call means, through three nodes and the native protocol.

mod keys;
mod leases;
mod standby;
mod transactions;
mod watches;
