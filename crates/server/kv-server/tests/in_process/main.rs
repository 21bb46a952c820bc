//! Clusters whose nodes are threads of the test, called through their real ports.

mod audit;
mod backups;
mod compaction;
mod console;
mod data_files;
mod early_ports;
mod embedded;
mod etcd;
mod forwarding;
mod health;
mod hostile;
mod http;
#[cfg(target_os = "linux")]
mod keepalive;
mod large_requests;
mod limits;
mod membership;
mod quota_alarm;
mod recipes;
mod rights;
mod semantics;
mod settings;
mod sharing;
mod tls;
mod traces;
mod users;
mod watch_thread;
