//! Runs a process beside a measurement.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use xtask::failure::{Context, Failure};

/// A process that is killed on drop.
pub(super) struct Background(Child);

impl Background {
    /// Starts the process, with its output in `log`.
    pub(super) fn start(command: &mut Command, log: &Path) -> Result<Self, Failure> {
        let cannot_write = || format!("cannot write {}", log.display());
        let stdout = File::create(log).context(cannot_write)?;
        let stderr = stdout.try_clone().context(cannot_write)?;

        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
        let child = command
            .spawn()
            .context(|| format!("cannot run {}", command.get_program().display()))?;
        Ok(Self(child))
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Killing fails only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
