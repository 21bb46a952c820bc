//! What the services share: `server` has `Etcd`, and the other modules the queues of a thread.

pub(super) mod json_turns;
pub(super) mod renewals;
pub(super) mod server;
