//! The server as a process: configuration, signals, logs, limits and health.

mod backlog;
mod configuration;
mod connections;
mod console;
mod demo;
mod failed_starts;
mod health;
mod hosts;
mod limits;
mod logging;
mod own_name;
pub(crate) mod quotas;
mod resources;
mod service;
mod stopping;
mod unread_log;

use std::fs::{self, File};

use kv_testkit::{Cluster, wait_for};

/// Starts a single node at the default log level, for tests that tell its two streams apart.
///
/// Returns what the node has printed to standard output. Its log has only standard error.
fn start_with_separate_stdout(flags: &[&str]) -> (Cluster, String) {
    let mut cluster = Cluster::unstarted(1);
    cluster.set_member_flags(1, flags);

    let stdout = cluster.directory().join("stdout");
    let mut command = cluster.command(1);
    command.env_remove("RUST_LOG");
    command.stdout(File::create(&stdout).unwrap());
    command.stderr(File::create(cluster.log_file(1)).unwrap());
    cluster.adopt(1, command.spawn().unwrap());

    let banner = wait_for("the start-up banner", || {
        Some(fs::read_to_string(&stdout).unwrap()).filter(|text| text.contains("data: "))
    });
    (cluster, banner)
}
