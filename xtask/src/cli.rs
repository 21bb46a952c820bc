//! [`Cli`]: runs `kv-cli`. Tasks reach secure clusters this way, so that `cargo xtask` itself
//! starts without compiling TLS.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::kv_proto::ExitCode;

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
        result_of(words, &self.output(words)?)
    }

    /// Runs an administrative command, and repeats it if an election has left its outcome unknown.
    /// Unlike a put, it has no ID, so `kv-cli` cannot do that itself.
    pub(crate) fn change(&self, words: &str) -> Result<(), Failure> {
        let deadline = Instant::now() + TIMEOUT;
        let mut may_be_applied = false;
        loop {
            let output = self.output(words)?;
            let is_unknown = output.status.code() == Some(ExitCode::Unknown.code().into());
            match result_of(words, &output) {
                Err(_) if is_unknown && Instant::now() < deadline => may_be_applied = true,
                Err(why) if may_be_applied && why.to_string().contains("already exists") => {
                    return Ok(());
                }
                result => return result.map(drop),
            }
        }
    }

    fn output(&self, words: &str) -> Result<Output, Failure> {
        self.command().args(words.split(' ')).output().context(|| "cannot run kv-cli".into())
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

fn result_of(words: &str, output: &Output) -> Result<String, Failure> {
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(Failure::new(format!("'{words}' has failed: {}", text(&output.stderr))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a change with a program that says `words`, and exits with one code for each attempt.
    fn succeeds(codes: &str, words: &str) -> bool {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let script = format!(
            "cd '{}'; echo {words} >&2; echo >> attempts
             set -- {codes}; shift $(($(wc -l < attempts) - 1)); exit $1",
            folder.path().display(),
        );
        Cli::new(Path::new("sh")).with("-c", script).change("role add app").is_ok()
    }

    #[test]
    fn only_a_change_with_an_unknown_outcome_is_repeated_and_may_find_its_own_effect() {
        assert!(succeeds("5 5 0", ""));
        assert!(succeeds("5 2", "it already exists"));
        assert!(!succeeds("2 0", "it already exists"));
        assert!(!succeeds("5 2 0", "it is invalid"));
    }
}
