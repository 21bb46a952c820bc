//! [`Shell`]: a root shell on a test machine, with the assertions that scenarios are written in.

use xtask::failure::Failure;

/// How long [`Shell::wait_until`] retries, on the machine's own clock.
const WAIT_SECONDS: u32 = 300;

/// Makes a script exit at the first command that fails, and name that command.
const STRICT_MODE: &str = r#"set -e -o pipefail; trap 'echo "failed: $BASH_COMMAND" >&2' ERR"#;

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) is_success: bool,
    /// Standard output and standard error.
    pub(crate) output: String,
}

pub(crate) trait Shell {
    /// Executes a Bash script. An error means that the machine did not respond.
    fn execute(&self, script: &str) -> Result<Outcome, Failure>;

    /// Returns the latest log messages of the machine's services.
    fn logs(&self) -> Result<Outcome, Failure>;

    /// Runs a script in which every command must succeed, and returns its trimmed output.
    fn run(&self, script: &str) -> Result<String, Failure> {
        let Outcome { is_success, output } = self.execute(&format!("{STRICT_MODE}\n{script}"))?;
        if !is_success {
            return Err(self.failure(&format!("`{script}` failed:\n{output}")));
        }
        Ok(output.trim().to_owned())
    }

    /// Runs a command, and returns its trimmed standard output without any warnings.
    fn stdout_of(&self, command: &str) -> Result<String, Failure> {
        self.run(&format!("{command} >/run/stdout"))?;
        self.run("cat /run/stdout")
    }

    /// Runs a script that must print exactly `expected`.
    fn expect(&self, script: &str, expected: &str) -> Result<(), Failure> {
        let output = self.run(script)?;
        if output != expected {
            return Err(self.failure(&format!("`{script}` printed {output:?}, not {expected:?}")));
        }
        Ok(())
    }

    /// Runs a command that must fail, and returns its trimmed output.
    fn expect_failure(&self, command: &str) -> Result<String, Failure> {
        let Outcome { is_success, output } = self.execute(command)?;
        if is_success {
            return Err(self.failure(&format!("`{command}` should have failed:\n{output}")));
        }
        Ok(output.trim().to_owned())
    }

    /// Retries a command until it succeeds.
    fn wait_until(&self, command: &str) -> Result<(), Failure> {
        let Outcome { is_success, output } = self.execute(&format!(
            r#"until output=$(exec 2>&1; {command}); do
                if ((SECONDS > {WAIT_SECONDS})); then echo "$output"; exit 1; fi
                sleep 1
            done"#
        ))?;
        if !is_success {
            return Err(self.failure(&format!("timed out waiting for `{command}`:\n{output}")));
        }
        Ok(())
    }

    /// Writes a text file, and creates its parents. An existing file keeps its owner and mode.
    fn write(&self, path: &str, text: &str) -> Result<(), Failure> {
        self.run(&format!("mkdir -p $(dirname {path})\ncat >{path} <<'EOF'\n{text}\nEOF")).map(drop)
    }

    /// Returns a failure that includes the machine's logs.
    fn failure(&self, message: &str) -> Failure {
        let logs = self.logs().map_or_else(|error| error.to_string(), |logs| logs.output);
        Failure::new(format!("{message}\n\n{logs}"))
    }
}
