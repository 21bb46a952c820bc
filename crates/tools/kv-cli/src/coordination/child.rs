//! Runs a command for as long as a lock is held.
//!
//! The command is started by a [supervisor], a second process that enforces the lock's deadline
//! even if this one is suspended or killed. This side extends the deadline after each renewal,
//! forwards signals, and asks the command to terminate when the lease is about to expire.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::time::{Duration, Instant};

use kv_client::Kv;
use kv_client::recipes::Held;
use kv_connect::Environment;
use rustix::process::Signal;
use signal_hook::consts::SIGINT;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::coordination::descendants::{self, Descendants};
use crate::coordination::supervisor::{self, Supervisor};
use crate::failure::Failure;
use crate::interrupt;

/// How long the exit of the command, or a signal, can go unnoticed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `command` while `held` is held. Fails with the command's exit code, unless that is 0.
pub(crate) fn run(
    held: &Held,
    command: &[impl AsRef<OsStr>],
    kv: &Kv,
    environment: &Environment,
) -> Result<(), Failure> {
    let cannot_run = |error: io::Error| Failure::Usage(format!("cannot run the command: {error}"));
    let mut signals = SignalsInfo::new(interrupt::termination_signals()).map_err(cannot_run)?;
    interrupt::check()?;

    // This process may have been suspended since it acquired the lock.
    if !held.is_held() {
        return Err(Failure::LockLost);
    }

    let mut launcher = Command::new(platform::own_program());
    environment.apply(&mut launcher, kv);
    launcher.env("KV_LOCK_KEY", OsStr::from_bytes(held.key()));
    launcher.env("KV_LOCK_TOKEN", held.token().to_string());

    // What the supervisor leaves behind is reparented to this process.
    let orphans = Descendants::adopt_new();
    let mut deadline = Deadline::of(held);
    let mut supervisor = Supervisor::start(launcher, command, held.lease()).map_err(cannot_run)?;

    let followed = follow(held, &mut supervisor, &mut signals, &mut deadline);
    let status = supervisor.finish().map_err(cannot_run)?;

    // The signal was meant for the command, whose exit code tells what came of it.
    let was_interrupted = interrupt::take().is_some();
    // The supervisor has not cleaned up if it was killed, or if the command trapped Ctrl-C and
    // exited with an ordinary code.
    if was_interrupted || status.code().is_none() {
        orphans.kill();
    }

    match (followed.map_err(cannot_run)?, descendants::exit_code(status)) {
        (Ending::CutShort, _) => Err(Failure::LockLost),
        (Ending::Exited, supervisor::KILLED) if deadline.has_passed || !held.is_held() => {
            Err(Failure::LockLost)
        }
        (Ending::Exited, 0) => Ok(()),
        (Ending::Exited, code) => Err(Failure::Program(code)),
    }
}

/// Why [`follow`] has returned.
enum Ending {
    /// The command exited, or the supervisor killed it at the deadline.
    Exited,
    /// The command was stopped because of the lock, so its exit code means nothing.
    CutShort,
}

/// The deadline that the supervisor knows. A holder that was suspended beyond it may still renew
/// its lease, although its command was killed.
struct Deadline {
    at: Instant,
    has_passed: bool,
}

impl Deadline {
    fn of(held: &Held) -> Self {
        Self { at: Instant::now() + held.lease().remaining(), has_passed: false }
    }

    /// Moves the deadline to the current end of the lease, and remembers if it had passed before.
    fn extend(&mut self, held: &Held) {
        let has_passed = self.has_passed || Instant::now() >= self.at;
        *self = Self { has_passed, ..Self::of(held) };
    }
}

/// Keeps the supervisor informed until the command exits or the lock is lost.
fn follow(
    held: &Held,
    supervisor: &mut Supervisor,
    signals: &mut SignalsInfo<WithRawSiginfo>,
    deadline: &mut Deadline,
) -> io::Result<Ending> {
    let lease = held.lease();
    let mut ending = Ending::Exited;

    loop {
        let is_lost = held.wait_for_loss(POLL_INTERVAL);
        deadline.extend(held);
        if supervisor.has_exited()? {
            return Ok(ending);
        }
        if is_lost {
            return Ok(Ending::CutShort);
        }

        supervisor.send(lease, None);
        for info in signals.pending() {
            // A positive code means that the kernel sent the signal. Ctrl-C goes to the whole
            // process group, so the command has already received it.
            if info.si_signo != SIGINT || info.si_code <= 0 {
                supervisor.send(lease, Signal::from_named_raw(info.si_signo));
            }
        }

        // Leaves the command time to clean up while the lock is still held.
        if matches!(ending, Ending::Exited) && lease.remaining() < lease.ttl() / 4 {
            ending = Ending::CutShort;
            supervisor.send(lease, Some(Signal::TERM));
        }
    }
}
