//! Runs a program as long as a lock is held.
//!
//! 1. The program learns the key of the lock and its fencing token from its environment.
//! 2. It is asked to end while the lock is still held, if the lease cannot be renewed, and is
//!    killed before another one can get the lock. The clock of the lease is that of the client
//!    library.
//! 3. It is killed with this program: [`run_with_parent`] arranges that, and [`GroupGuard`] does
//!    the same for its children.
//! 4. Signals that ask this program to end are passed on.

use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kv_client::recipes::Held;
use log::debug;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use signal_hook::consts::SIGINT;

use crate::args::commands::RUN_WITH_PARENT;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;

/// How long a program that has ended can go unnoticed.
const LONGEST_WAIT: Duration = Duration::from_millis(20);

/// Exit codes of shells for programs that are not there, and that cannot be run.
const NO_SUCH_PROGRAM: u8 = 127;
const CANNOT_RUN: u8 = 126;

/// Runs `command` while `held` is held. Fails with the exit code of the program, unless that is 0.
pub(crate) fn run(held: &Held, command: &[OsString]) -> Result<(), Failure> {
    // This process may have been paused since it got the lock.
    if !held.is_held() {
        return Err(Failure::Lost);
    }
    // With a group of its own, the children of the program are stopped as well. On a terminal it
    // would lose the keyboard then.
    let has_group = !io::stdin().is_terminal();
    let own_path = env::current_exe().map_err(|error| cannot_run(&error))?;
    let mut child = Command::new(own_path);
    child.arg(RUN_WITH_PARENT).arg(std::process::id().to_string()).arg("--").args(command);
    child.env("KV_LOCK_KEY", OsString::from_vec(held.key().to_vec()));
    child.env("KV_LOCK_TOKEN", held.token().to_string());
    if has_group {
        child.process_group(0);
    }
    let mut program =
        Program { child: child.spawn().map_err(|error| cannot_run(&error))?, has_group };
    let _guard = has_group.then(|| GroupGuard::start(&program.child));
    let mut is_asked = false;
    loop {
        if let Some(status) = program.child.try_wait().map_err(|error| cannot_run(&error))? {
            if is_asked {
                // Its work was cut short, whatever it says, and its children must not go on.
                if has_group {
                    program.send(Signal::KILL);
                }
                return Err(Failure::Lost);
            }
            return match status.code() {
                Some(0) => Ok(()),
                Some(code) => Err(Failure::Program(u8::try_from(code).unwrap_or(u8::MAX))),
                // As shells report it.
                None => {
                    let signal = status.signal().and_then(|signal| u8::try_from(signal).ok());
                    Err(Failure::Program(128 | signal.unwrap_or_default()))
                }
            };
        }
        if let Some(signal) = interrupt::take() {
            // A terminal sends Ctrl-C to the program as well.
            if has_group || signal != SIGINT {
                program.send(if signal == SIGINT { Signal::INT } else { Signal::TERM });
            }
        }
        if held.wait_for_loss(LONGEST_WAIT) {
            program.send(Signal::KILL);
            let _ = program.child.wait();
            return Err(Failure::Lost);
        }
        if !is_asked && held.lease().remaining() < held.lease().ttl() / 4 {
            is_asked = true;
            program.send(Signal::TERM);
        }
    }
}

/// A running program, with its children if it has a group of its own.
struct Program {
    child: Child,
    has_group: bool,
}

impl Program {
    /// Sends a signal. The id belongs to the program until it has been waited for, and to its group
    /// as long as that has members.
    fn send(&self, signal: Signal) {
        let sent = match Pid::from_raw(self.child.id().cast_signed()) {
            Some(pid) if self.has_group => kill_process_group(pid, signal),
            Some(pid) => kill_process(pid, signal),
            None => Ok(()),
        };
        if let Err(error) = sent {
            debug!("{signal:?} does not reach the program: {error}");
        }
    }
}

/// A shell in the group of a program, which kills that group if this process is killed. It notices
/// that by the end of its input. Dropping the guard ends only the shell.
struct GroupGuard(Child);

impl GroupGuard {
    fn start(program: &Child) -> Option<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "trap '' HUP INT TERM; read -r line; kill -s KILL 0"]);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let started = shell.process_group(program.id().cast_signed()).spawn();
        started
            .inspect_err(|error| debug!("its children may outlive the lock: {error}"))
            .ok()
            .map(Self)
    }
}

impl Drop for GroupGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Turns this process into `command`, which is killed when the process `parent` ends.
pub(crate) fn run_with_parent(parent: u32, command: &[OsString]) -> Failure {
    // Only Linux has such a signal. Elsewhere the program goes on, and has to rely on its token.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        debug!("the program goes on after the end of this one: {error}");
    }
    // The parent may have ended before that.
    if std::os::unix::process::parent_id() != parent {
        return Failure::Program(CANNOT_RUN);
    }
    let Some((program, arguments)) = command.split_first() else {
        return Failure::Usage("no command to run".into());
    };
    let error = Command::new(program).args(arguments).exec();
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    let program = escape::visible(program.as_bytes());
    eprintln!("kv-cli: cannot run {program}: {error}");
    Failure::Program(if is_missing { NO_SUCH_PROGRAM } else { CANNOT_RUN })
}

fn cannot_run(error: &io::Error) -> Failure {
    Failure::Usage(format!("cannot run the command: {error}"))
}
