//! etcd's API, from its clients to real nodes. `cargo xtask etcd` has the tests that need etcd's
//! own programs.

mod json;
mod kv;
mod leases;
mod long_reads;
mod maintenance;
mod many_keys;
mod metrics;
mod queues;
mod requests;
mod streams;
mod threads;
mod transactions;
mod watches;
