//! Data and flags that come from etcd, or from a released version.

mod etcd_behaviour;
mod etcd_members;
mod etcd_mode;
mod etcd_restore;
mod fixtures;
mod known_entries;
mod last_check;
mod mirror;
mod native_restore;
mod released;
pub(crate) mod scripted_mirror;
mod site;
mod source_proxy;
mod sources;
mod standby_reports;
mod switch;
mod switch_checks;
mod takeover;
mod takeover_check;
