//! The services, which add their handlers to `Etcd`.
//!
//! They are `kv` with `transaction` and `writes`; `watch`; `lease`; `cluster` with
//! `reconfiguration`; `maintenance` with `snapshot` and `alarms`; `auth`; `locks`; and gRPC's own
//! `health` and `reflection`. `cluster_id` has the cluster id, and `unary` the result of a handler.

pub(super) mod alarms;
pub(super) mod auth;
pub(super) mod cluster;
pub(super) mod cluster_id;
pub(super) mod health;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod locks;
pub(super) mod maintenance;
pub(super) mod reconfiguration;
pub(super) mod reflection;
pub(super) mod snapshot;
pub(super) mod transaction;
pub(super) mod unary;
pub(super) mod watch;
pub(super) mod writes;
