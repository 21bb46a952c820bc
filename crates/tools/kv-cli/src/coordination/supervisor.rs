//! The process between `kv-cli` and a command that runs under a lock.
//!
//! ```text
//! kv-cli --socket--> supervisor ----> command ----> workers
//! ```
//!
//! 1. `kv-cli` keeps sending the time until which the lock is certainly held. When that time
//!    passes, or the socket closes, the supervisor kills the command and all its descendants.
//! 2. The supervisor has a process group of its own, so Ctrl-Z and `kill %1` do not affect it.
//! 3. With a controlling terminal, the command stays in the process group of `kv-cli`, as it would
//!    under `flock`: it can read from the terminal, and Ctrl-C and Ctrl-Z reach it directly.
//!    Otherwise it gets a group of its own.
//! 4. If a signal ends the command, its workers are terminated before the lock is released. If it
//!    exits normally, what it leaves behind keeps running, since it may have started a daemon.
//!
//! It cannot stop processes of other users, or work on other machines. That takes fencing.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::Lease;
use log::debug;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, setpgid, wait};
use rustix::time::{ClockId, clock_gettime};
use signal_hook::iterator::Signals;

use crate::args::commands::{RUN_WITH_PARENT, SUPERVISE};
use crate::coordination::descendants::{Descendants, exit_code};
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;

/// The process name. It differs from `kv-cli`, so that killing that by name spares the supervisor.
const NAME: &str = "kv-supervisor";

/// How long the deadline, a message or the exit of the command can go unnoticed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long workers may clean up after a signal has ended the command.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Exit codes of shells: for a command that cannot be run, is not found, or was killed.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
pub(super) const KILLED: u8 = 128 + 9;

/// The exit codes that stand for a fatal signal: 128 plus its number.
const SIGNAL_EXIT_CODES: RangeInclusive<u8> = 129..=128 + 64;

/// A message is the deadline in milliseconds of [`now_millis`], then a signal to forward, or 0.
const MESSAGE_BYTES: usize = 8 + 4;

/// The handle with which `kv-cli` controls the supervisor process.
pub(super) struct Supervisor {
    process: Child,
    socket: UnixStream,
}

impl Supervisor {
    /// Starts the supervisor with `launcher`, which runs this binary in the command's environment.
    pub(super) fn start(
        mut launcher: Command,
        command: &[impl AsRef<OsStr>],
        lease: &Lease,
    ) -> io::Result<Self> {
        // Standard input is the only way to hand a socket to a child without unsafe code. The real
        // standard input therefore travels through the socket.
        let (socket, other_end) = UnixStream::pair()?;
        send_descriptor(&socket, &io::stdin())?;
        (&socket).write_all(&message(lease, None))?;
        socket.set_nonblocking(true)?;

        launcher.arg0(NAME).args([SUPERVISE, "--"]).args(command);
        launcher.stdin(OwnedFd::from(other_end));
        let process = platform::with_original_core_dumps(|| launcher.spawn())?;
        Ok(Self { process, socket })
    }

    /// Sends the current deadline, and a signal to forward.
    pub(super) fn send(&self, lease: &Lease, signal: Option<Signal>) {
        // Fails if the supervisor has exited, which the caller notices next.
        let _ = (&self.socket).write_all(&message(lease, signal));
    }

    pub(super) fn has_exited(&mut self) -> io::Result<bool> {
        Ok(self.process.try_wait()?.is_some())
    }

    /// Has the command killed if it is still running, and waits until it is gone.
    pub(super) fn finish(mut self) -> io::Result<ExitStatus> {
        drop(self.socket);
        self.process.wait()
    }
}

fn message(lease: &Lease, signal: Option<Signal>) -> Vec<u8> {
    // The clock is read first, so that a pause between the two can only shorten the deadline.
    let now = now_millis();
    let remaining = lease.remaining().as_millis().try_into().unwrap_or(i64::MAX);
    let deadline = now.saturating_add(remaining);

    let signal = signal.map_or(0, Signal::as_raw);
    [&deadline.to_le_bytes()[..], &signal.to_le_bytes()].concat()
}

/// Reads a clock that all processes share and that, on Linux, keeps running during system suspend.
fn now_millis() -> i64 {
    #[cfg(target_os = "linux")]
    let now = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec * 1000 + now.tv_nsec / 1_000_000
}

fn send_descriptor(socket: &UnixStream, descriptor: &impl AsFd) -> io::Result<()> {
    let descriptors = [descriptor.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));

    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

fn receive_descriptor(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;

    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    // Unlike the original, the clone is closed on exec.
    descriptor.ok_or(io::ErrorKind::UnexpectedEof)?.try_clone()
}

/// The main function of the supervisor process. Fails with the exit code of the command.
pub(crate) fn run(command: &[OsString]) -> Result<(), Failure> {
    match supervise(command) {
        Ok(0) => Ok(()),
        Ok(code) => Err(Failure::Program(code)),
        Err(error) => Err(Failure::Usage(format!("cannot run the command: {error}"))),
    }
}

fn supervise(command: &[OsString]) -> io::Result<u8> {
    let _ = fs::write("/proc/self/comm", NAME);
    // A service manager signals every process of a unit. The supervisor has to outlast the command.
    let _ignored = Signals::new(interrupt::termination_signals())?;

    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let input = receive_descriptor(&socket)?;
    socket.set_nonblocking(true)?;

    let mut holder = Holder { socket, deadline_millis: 0, signals: Vec::new() };
    if !holder.has_lock() {
        return Ok(KILLED);
    }

    let mut job = Job::start(command, input)?;
    while holder.has_lock() {
        for signal in holder.signals.drain(..) {
            job.forward(signal);
        }
        if let Some(code) = job.poll() {
            return Ok(code);
        }
        thread::sleep(POLL_INTERVAL);
    }

    // A command that finished in time keeps its exit code.
    Ok(job.poll().unwrap_or_else(|| job.kill()))
}

/// The supervisor's view of the `kv-cli` process that holds the lock.
struct Holder {
    socket: UnixStream,
    /// The time, by [`now_millis`], until which the lock is certainly held.
    deadline_millis: i64,
    /// The signals that have yet to be forwarded to the command.
    signals: Vec<Signal>,
}

impl Holder {
    /// Reads the pending messages, and returns whether the command may keep running.
    fn has_lock(&mut self) -> bool {
        // The clock is read first, so that a pause here cannot be mistaken for an expiry.
        let now = now_millis();
        let is_connected = self.receive();
        is_connected && now < self.deadline_millis
    }

    /// Reads all pending messages. Returns whether the socket is still open.
    fn receive(&mut self) -> bool {
        let mut message = [0; MESSAGE_BYTES];
        loop {
            // Messages are so short that they are never split.
            if let Err(error) = self.socket.read_exact(&mut message) {
                return error.kind() == io::ErrorKind::WouldBlock;
            }

            let [deadline @ .., a, b, c, d] = message;
            self.deadline_millis = i64::from_le_bytes(deadline);
            if let Some(signal) = Signal::from_named_raw(i32::from_le_bytes([a, b, c, d])) {
                self.signals.push(signal);
            }
        }
    }
}

/// The command and its descendants.
struct Job {
    pid: Pid,
    descendants: Descendants,
    /// Present only if the command has a process group of its own.
    guard: Option<GroupGuard>,
    last_signal: Option<Signal>,
    /// The exit code of the command, and when it exited.
    exit: Option<(u8, Instant)>,
}

impl Job {
    fn start(command: &[OsString], input: OwnedFd) -> io::Result<Self> {
        let has_terminal = File::open("/dev/tty").is_ok();
        let mut descendants = Descendants::adopt_new();

        let mut launcher = Command::new(platform::own_program());
        launcher.args([RUN_WITH_PARENT, &process::id().to_string(), "--"]).args(command);
        if !has_terminal {
            launcher.process_group(0);
        }
        launcher.stdin(input);
        let pid = Pid::from_child(&platform::with_original_core_dumps(|| launcher.spawn())?);

        // The supervisor leaves the caller's group only now, so that the command could inherit it.
        setpgid(None, None)?;

        let guard = if has_terminal { None } else { GroupGuard::start(pid) };
        if let Some(GroupGuard(shell)) = &guard {
            descendants.exclude(Pid::from_child(shell));
        }
        Ok(Self { pid, descendants, guard, last_signal: None, exit: None })
    }

    fn forward(&mut self, signal: Signal) {
        self.last_signal = Some(signal);
        if self.descendants.signal(signal) {
            return;
        }

        // Without `/proc`, only the command and its own process group are known.
        if self.guard.is_some() {
            let _ = kill_process_group(self.pid, signal);
        } else if self.exit.is_none() {
            let _ = kill_process(self.pid, signal);
        }
    }

    fn kill(&mut self) -> u8 {
        self.forward(Signal::KILL);
        self.descendants.kill();
        KILLED
    }

    /// Returns the exit code of the command once the lock can be released.
    fn poll(&mut self) -> Option<u8> {
        // Adopted orphans have to be reaped as well.
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.pid && self.exit.is_none() {
                let code = exit_code(ExitStatus::from_raw(status.as_raw()));
                self.exit = Some((code, Instant::now()));
            }
        }

        let (code, exited_at) = self.exit?;
        // Ctrl-C does not pass through here, so only the exit code shows it.
        if self.last_signal.is_none() && !SIGNAL_EXIT_CODES.contains(&code) {
            return Some(code);
        }

        // A signal has ended the command. Its workers get SIGTERM, and SIGKILL after a while.
        if self.last_signal != Some(Signal::TERM) {
            self.forward(Signal::TERM);
        }
        if exited_at.elapsed() < GRACE_PERIOD && !self.descendants.running().is_empty() {
            return None;
        }
        self.kill();
        Some(code)
    }
}

/// A shell in the command's own process group. It kills the group when its input closes, which
/// covers the case that `kv-cli` and the supervisor are killed together. Dropping the guard
/// terminates only the shell.
struct GroupGuard(Child);

impl GroupGuard {
    fn start(group: Pid) -> Option<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "trap '' HUP INT TERM; read -r line; kill -s KILL 0"]);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

        match shell.process_group(group.as_raw_pid()).spawn() {
            Ok(shell) => Some(Self(shell)),
            Err(error) => {
                debug!("cannot guard the group: {error}");
                None
            }
        }
    }
}

impl Drop for GroupGuard {
    fn drop(&mut self) {
        // `Job::poll` may have reaped the shell, after which its ID could be reused.
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Replaces this process with `command`, which is killed when the process `parent` exits.
pub(crate) fn run_with_parent(parent: u32, command: &[OsString]) -> Failure {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        debug!("the command may outlive its supervisor: {error}");
    }

    // The parent may have exited before the death signal was set.
    if std::os::unix::process::parent_id() != parent {
        return Failure::Program(CANNOT_RUN);
    }

    let Some((program, arguments)) = command.split_first() else {
        return Failure::Usage("no command to run".into());
    };
    // `exec` returns only if it fails.
    let error = platform::with_original_core_dumps(|| Command::new(program).args(arguments).exec());
    eprintln!("kv-cli: cannot run {}: {error}", escape::visible(program.as_bytes()));
    Failure::Program(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN })
}
