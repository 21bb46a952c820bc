//! etcd's API, where a test needs the processes of the nodes. Most of its tests are in
//! `kv-server/tests/in_process/etcd`.

mod deadlines;
mod failover;
mod many_keys;
mod members;
mod memory;
mod renewals;
mod require_leader;
mod starting;
mod stopping;
mod threads;
mod watch_window;
