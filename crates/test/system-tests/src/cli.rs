//! [`Cli`]: runs a released or current `kv-cli`, as an operator would.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use kv_testkit::{programs, wait_for_ok};
use xtask::failure::Failure;

/// The program, with the options that say how to connect.
#[derive(Clone, Debug)]
pub(crate) struct Cli(Vec<OsString>);

impl Cli {
    pub(crate) fn new(program: &Path) -> Self {
        Self(vec![program.into()])
    }

    pub(crate) fn with(&self, flag: &str, value: impl Into<OsString>) -> Self {
        Self([&self.0[..], &[flag.into(), value.into()]].concat())
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = programs::command(&self.0[0]);
        command.args(&self.0[1..]);
        command
    }

    /// Runs a command of words that are separated by spaces, and returns its output.
    pub(crate) fn run(&self, words: &str) -> Result<String, Failure> {
        let (code, stdout, stderr) = kv_testkit::run(self.command().args(words.split(' ')));
        if code != Some(0) {
            return Err(Failure::new(format!("'{words}' has failed: {}", stderr.trim())));
        }
        Ok(stdout.trim().to_owned())
    }

    /// Polls a command until it succeeds with an output that is accepted, and returns that.
    #[track_caller]
    pub(crate) fn wait_for(&self, words: &str, accepts: impl Fn(&str) -> bool) -> String {
        wait_for_ok(&format!("'{words}'"), || match self.run(words) {
            Ok(output) if accepts(&output) => Ok(output),
            other => Err(other),
        })
    }
}
