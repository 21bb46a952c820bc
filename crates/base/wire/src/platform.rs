//! A send that never blocks, on a socket in blocking mode.
//!
//! The mode cannot be switched for one call, because another thread may be reading from the socket.
//! So the call needs flags, and those differ between operating systems.

use std::io;
use std::net::TcpStream;

#[cfg(unix)]
use rustix::net::SendFlags;

#[cfg(all(unix, not(target_vendor = "apple")))]
const FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// In Apple's kernel, `MSG_DONTWAIT` only avoids waiting for another sender. The call still waits
/// for buffer space unless it has `MSG_NBIO`: see `sosendcheck` in XNU's `bsd/kern/uipc_socket.c`.
///
/// SIGPIPE needs no flag. The standard library and `socket2` set `SO_NOSIGPIPE` on their sockets,
/// and an accepted socket inherits that option.
#[cfg(target_vendor = "apple")]
const FLAGS: SendFlags = {
    // From XNU's `bsd/sys/socket_private.h`. The SDK omits the flag, but `sendto` passes it on.
    const MSG_NBIO: u32 = 0x2_0000;
    SendFlags::DONTWAIT.union(SendFlags::from_bits_retain(MSG_NBIO))
};

#[cfg(unix)]
pub(crate) fn send_now(socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    Ok(rustix::net::send(socket, bytes, FLAGS)?)
}

#[cfg(not(unix))]
pub(crate) fn send_now(_socket: &TcpStream, _bytes: &[u8]) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}
