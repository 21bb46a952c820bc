//! The process of the Go generator, which responds to each line of JSON with one line.

use std::io::{self, BufRead, BufReader, PipeWriter, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use kv_testkit::Process;
use serde_json::Value;
use xtask::failure::{Context, Failure};

const EXITED: &str = "the load generator has exited";

pub(super) struct Generator {
    process: Process,
    commands: PipeWriter,
    responses: Receiver<String>,
}

impl Generator {
    pub(super) fn start(command: &mut Command) -> Result<Self, Failure> {
        let failed = || "cannot start the load generator".to_owned();
        let (stdin, commands) = io::pipe().context(failed)?;
        let (output, stdout) = io::pipe().context(failed)?;
        let child = command.stdin(stdin).stdout(stdout).spawn().context(failed)?;
        // The command's ends of the pipes would hide that the process has exited.
        command.stdin(Stdio::null()).stdout(Stdio::null());

        let (sender, responses) = mpsc::channel();
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        Ok(Self { process: Process::adopt(child), commands, responses })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(super) fn send(&mut self, command: &Value) -> Result<(), Failure> {
        writeln!(self.commands, "{command}").context(|| EXITED.into())
    }

    /// Returns `None` if the command is still running after `timeout`.
    pub(super) fn receive(&self, timeout: Duration) -> Result<Option<String>, Failure> {
        match self.responses.recv_timeout(timeout) {
            Ok(line) => Ok(Some(line)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err(Failure::new(EXITED)),
        }
    }
}
