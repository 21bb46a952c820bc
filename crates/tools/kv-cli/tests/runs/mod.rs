//! Runs the program against a server of the test.

use std::io::Write;
use std::process::Stdio;

use kv_testkit::{Cluster, programs};
use serde_json::Value;

use crate::fake::Fake;

/// The exit code, standard output and standard error of a finished command.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

pub(crate) fn kv_cli(arguments: &[&str], input: &[u8]) -> Run {
    let mut child = programs::command(env!("CARGO_BIN_EXE_kv-cli"))
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");

    // The write fails if the program exits before it has read everything.
    let _ = child.stdin.take().expect("it is piped").write_all(input);

    let output = child.wait_with_output().expect("the program ends");
    Run {
        code: output.status.code().expect("it was not killed"),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Runs one command against a fake server.
pub(crate) fn at(server: &Fake, arguments: &[&str]) -> Run {
    let endpoints = ["--endpoints", &server.address, "--timeout", "20s"];
    kv_cli(&[&endpoints, arguments].concat(), b"")
}

/// Runs one command against a real server, with this standard input.
pub(crate) fn fed(server: &Cluster, arguments: &[&str], input: &str) -> Run {
    let flags = ["--endpoints", &server.client_address(1), "--timeout", "20s"];
    kv_cli(&[&flags, arguments].concat(), input.as_bytes())
}

/// Runs one command against a real server.
pub(crate) fn run(server: &Cluster, arguments: &[&str]) -> Run {
    fed(server, arguments, "")
}

/// Parses the standard output as JSON.
pub(crate) fn parsed(run: &Run) -> Value {
    serde_json::from_str(&run.out).unwrap_or_else(|error| panic!("{error}: {run:?}"))
}
