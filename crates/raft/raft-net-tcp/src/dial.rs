//! Connects to a peer: looks up its host name and opens a connection. [`SocketShutdown::trigger`]
//! interrupts each step, so that a shutdown waits for no name server and no silent host.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};

use crate::sync::{BlockingCall, SocketShutdown};

/// How many addresses of a host name are tried.
pub(crate) const MAX_ADDRESSES: usize = 4;

/// The result of a look-up.
pub(crate) type Addresses = io::Result<Vec<SocketAddr>>;

/// Resolves `address` (`host:port`) to at most [`MAX_ADDRESSES`] socket addresses. If
/// `socket_shutdown` is triggered, the look-up is abandoned.
pub(crate) fn look_up(address: &str, socket_shutdown: &SocketShutdown) -> Addresses {
    look_up_within(address, Duration::MAX, socket_shutdown)
}

/// Does the same as [`look_up`], and gives up after `timeout`.
pub(crate) fn look_up_within(
    address: &str,
    timeout: Duration,
    socket_shutdown: &SocketShutdown,
) -> Addresses {
    let (sender, receiver) = mpsc::channel();
    if !socket_shutdown.watch(BlockingCall::LookUp(sender.clone())) {
        return Err(stopped());
    }

    addresses::look_up(address, sender)?;
    let mut found = receiver.recv_timeout(timeout).map_err(|_| io::ErrorKind::TimedOut)??;
    found.truncate(MAX_ADDRESSES);
    Ok(found)
}

/// Opens a connection. `socket_shutdown` can end it from the first packet on.
pub(crate) fn connect(
    address: SocketAddr,
    timeout: Duration,
    socket_shutdown: &SocketShutdown,
) -> io::Result<Arc<TcpStream>> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    let stream = Arc::new(TcpStream::from(socket));
    if !socket_shutdown.watch(BlockingCall::Stream(Arc::clone(&stream))) {
        return Err(stopped());
    }

    // Shutting down a socket while it connects wakes the thread that waits for it.
    SockRef::from(&*stream).connect_timeout(&SockAddr::from(address), timeout)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns true if packets do not reach the host of `address`. The kernel of a paused or busy peer
/// still accepts or refuses a connection.
pub(crate) fn is_unreachable(
    address: SocketAddr,
    timeout: Duration,
    socket_shutdown: &SocketShutdown,
) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};

    let outcome = connect(address, timeout, socket_shutdown);
    socket_shutdown.clear();
    outcome.is_err_and(|it| matches!(it.kind(), TimedOut | HostUnreachable | NetworkUnreachable))
}

/// The error of an attempt that this node cut short.
pub(crate) fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "this node aborted the attempt")
}
