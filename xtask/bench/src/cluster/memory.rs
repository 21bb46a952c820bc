//! `cargo xtask bench memory`: the memory of one member that stores many keys.
//!
//! Each key is written once. Its value has only 16 bytes, so that caches and the recent log entries
//! hardly count.
//!
//! The table separates anonymous memory from all resident memory, which includes mapped files such
//! as etcd's database. The kernel can evict the pages of those files, so anonymous memory is the
//! fair comparison.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use units::whole;
use xtask::failure::Failure;
use xtask::workspace::{self, succeed};

use super::etcd_load::{EtcdClient, EtcdLoad};
use super::server::{Server, ServerOptions};
use super::usage::Usage;
use super::{nodes, run_dir};

/// The options of `cargo xtask bench memory`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000, value_parser = whole(1_u64..=10_000_000))]
    keys: u64,
    /// Size of each key in bytes
    #[arg(long, default_value_t = 60, value_parser = whole(8_u32..=4096))]
    key_size: u32,
    #[command(flatten)]
    servers: ServerOptions,
    /// Run this Go load generator instead of building one
    #[arg(long, value_name = "BINARY")]
    etcd_load: Option<PathBuf>,
}

/// Prints one line for each system.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let servers = options.servers.find_or_build()?;
    let load = EtcdLoad::new(EtcdClient::Go, options.etcd_load.as_deref())?;

    println!("one member with {} keys of {} bytes", options.keys, options.key_size);
    println!("      anonymous MB  resident MB");
    for server in &servers {
        let name = server.name();
        let directory = run_dir::create(&workspace::target_directory()?)?;
        let usage = measure(server, &load, options, directory.path());
        let usage = run_dir::keep_on_failure(usage, directory, |kept| {
            format!("{name}; see {}", kept.display())
        })?;

        println!("{name:<4}  {:>12}  {:>11}", usage.anonymous_megabytes(), usage.megabytes());
    }
    Ok(())
}

fn measure(
    server: &Server,
    load: &EtcdLoad,
    options: &Options,
    directory: &Path,
) -> Result<Usage, Failure> {
    let cluster = server.start(1, directory, None)?;

    let mut fill = load.command();
    fill.args(["--endpoints", &cluster.client_address(1), "--workload=fill", "--value-size=16"]);
    fill.arg(format!("--keys={}", options.keys));
    fill.arg(format!("--key-size={}", options.key_size));
    succeed(fill.stdout(Stdio::null()))?;

    nodes::largest_usage(&cluster)
}
