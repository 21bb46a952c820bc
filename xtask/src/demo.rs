//! `cargo xtask demo`: from a fresh clone to a live console with one command.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::failure::{Context, Failure};
use crate::workspace::{self, Profile};

/// Builds the server and its prompt, and becomes `kv-server demo`. `cargo run` would build only one
/// of the two.
pub fn run(arguments: &[String]) -> Result<(), Failure> {
    let server = workspace::build_programs(Profile::Quickstart)?.server;
    let error = Command::new(&server).arg("demo").args(arguments).exec();
    Err(error).context(|| format!("cannot start {}", server.display()))
}
