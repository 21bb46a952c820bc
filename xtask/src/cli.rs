//! [`Cli`]: runs `kv-cli`. Tasks reach secure clusters this way, so that `cargo xtask` itself
//! starts without compiling TLS.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::failure::{Context, Failure};

/// Time limit for something that normally takes a second.
const TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
        let mut command = Command::new(&self.0[0]);
        // Variables that are meant for another cluster must not redirect it.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("KV_")) {
            command.env_remove(name);
        }
        command.args(&self.0[1..]).stdin(Stdio::null());
        command
    }

    /// Runs a command of words that are separated by spaces, and returns its output.
    pub(crate) fn run(&self, words: &str) -> Result<String, Failure> {
        let output = self.command().args(words.split(' ')).output();
        let output = output.context(|| "cannot run kv-cli".into())?;
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            return Ok(text(&output.stdout));
        }
        Err(Failure::new(format!("'{words}' has failed: {}", text(&output.stderr))))
    }

    /// Repeats a command until it succeeds with an output that is accepted, and returns that.
    pub(crate) fn wait_for(
        &self,
        words: &str,
        accepts: impl Fn(&str) -> bool,
    ) -> Result<String, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.run(words) {
                Ok(output) if accepts(&output) => return Ok(output),
                _ if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                last => {
                    let last = last.unwrap_or_else(|failure| failure.to_string());
                    return Err(Failure::new(format!("waited {TIMEOUT:?} for '{words}': {last}")));
                }
            }
        }
    }
}
