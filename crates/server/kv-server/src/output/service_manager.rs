//! Messages to a service manager, with the protocol of `sd_notify(3)`.
//!
//! etcd's units limit the time of a start. A takeover may need longer, and would begin again after
//! each timeout. So it [extends](extend_start) that limit until the node is [`ready`].

use std::ffi::OsString;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{env, io, thread};

use log::warn;

const EXTENSION_INTERVAL: Duration = Duration::from_millis(500);

/// The time that each message asks for. It outlasts a stall of the machine.
const EXTENSION: Duration = Duration::from_secs(90);

/// systemd discards a message of more than 4 KiB, and with it the extension.
const MAX_STATUS_CHARS: usize = 1000;

/// What an extended start is waiting for. It is global, because a manager supervises the process.
static AWAITED: Mutex<Option<String>> = Mutex::new(None);

/// What a message does if the manager's queue is full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfFull {
    Wait,
    Fail,
}

pub(crate) fn is_present() -> bool {
    socket_name().is_some()
}

/// Starts a thread that asks for more time until the node is ready.
pub(crate) fn extend_start(status: &str) -> io::Result<()> {
    if !is_present() {
        return Ok(());
    }
    *awaited() = Some(status.to_owned());

    let run = || {
        while extend_once() {
            thread::sleep(EXTENSION_INTERVAL);
        }
    };
    thread::Builder::new().name("extend-start".into()).spawn(run).map(drop)
}

/// Returns false once the node is ready.
fn extend_once() -> bool {
    // The lock is held while sending, so that no outdated status follows that of `ready`.
    let awaited = awaited();
    let Some(status) = &*awaited else { return false };

    let micros = EXTENSION.as_micros();
    // The next message makes up for one that fails.
    let _ = send(&format!("EXTEND_TIMEOUT_USEC={micros}\n{}", status_line(status)), IfFull::Fail);
    true
}

/// Changes the status that accompanies the extensions. Has no effect on an ordinary start.
pub(crate) fn report(status: &str) {
    if let Some(awaited) = &mut *awaited() {
        status.clone_into(awaited);
    }
}

/// Sends a status once.
pub(crate) fn send_status(status: &str) {
    // If this fails, so does `ready`, which reports it.
    let _ = send(&status_line(status), IfFull::Wait);
}

pub(crate) fn ready() {
    *awaited() = None;

    if let Err(error) = send("READY=1\nSTATUS=serving\n", IfFull::Wait) {
        let name = socket_name().unwrap_or_default();
        warn!("cannot notify the service manager at {}: {error}", name.display());
    }
}

fn awaited() -> MutexGuard<'static, Option<String>> {
    AWAITED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A status may quote a peer or a file, and a line break would begin another command.
fn status_line(status: &str) -> String {
    format!("STATUS={:.MAX_STATUS_CHARS$}\n", status.replace(char::is_control, " "))
}

fn socket_name() -> Option<OsString> {
    env::var_os("NOTIFY_SOCKET")
}

fn send(message: &str, if_full: IfFull) -> io::Result<()> {
    let Some(name) = socket_name() else { return Ok(()) };
    let address = match name.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&name)?,
    };

    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(if_full == IfFull::Fail)?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}
