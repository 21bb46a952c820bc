//! What the services share: `server` has `Etcd`, and `renewals` its queue of lease renewals.

pub(super) mod renewals;
pub(super) mod server;
