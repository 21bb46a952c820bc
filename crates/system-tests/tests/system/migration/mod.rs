//! Data and flags that come from etcd, or from a released version.

mod etcd_members;
mod etcd_mode;
mod etcd_restore;
mod fixtures;
mod native_restore;
mod known_entries;
mod released;
mod takeover;
