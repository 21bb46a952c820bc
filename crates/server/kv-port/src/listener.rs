//! [`Listener`]: a TCP port or a Unix socket on which clients connect.
//!
//! Connections of both kinds are held as [`TcpStream`]s. Reading, writing, polling and shutting
//! down are the same system calls, and only the options of TCP must be left out.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use kv_gateway::NO_ADDRESS;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use socket2::Socket;

/// The number of connections that can wait to be accepted. Beyond it the system drops packets,
/// which clients repeat after a second. Linux limits this to `net.core.somaxconn`, usually the same
/// number.
const BACKLOG: i32 = 4096;

/// A TCP port, or a Unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress<A> {
    /// The address of the port.
    Tcp(A),
    Unix(PathBuf),
}

/// A listening socket. Dropping it removes the file of a Unix socket.
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
    file: Option<PathBuf>,
    /// Clients need no TLS here, even if the node has a certificate.
    pub accepts_plaintext: bool,
}

impl Listener {
    pub fn bind(address: &ListenAddress<SocketAddr>, accepts_plaintext: bool) -> io::Result<Self> {
        let (socket, file) = match address {
            ListenAddress::Tcp(address) => (TcpListener::bind(address)?.into(), None),
            ListenAddress::Unix(path) => {
                remove_stale(path)?;
                (OwnedFd::from(UnixListener::bind(path)?).into(), Some(path.clone()))
            }
        };
        Ok(Self { socket, file, accepts_plaintext })
    }

    /// Returns the address, unless this is a Unix socket.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.socket.local_addr().ok()?.as_socket()
    }

    pub fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        self.socket.set_nonblocking(true)?;
        // The standard library sets a queue of 128 connections. A second `listen` changes that.
        self.socket.listen(BACKLOG)?;
        registry.register(&mut SourceFd(&self.socket.as_raw_fd()), token, Interest::READABLE)
    }

    /// Returns a non-blocking connection, and the address of its client or [`NO_ADDRESS`].
    pub fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (socket, peer) = self.socket.accept()?;
        socket.set_nonblocking(true)?;
        Ok((socket.into(), peer.as_socket().unwrap_or(NO_ADDRESS)))
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self { socket: listener.into(), file: None, accepts_plaintext: false }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(file);
        }
    }
}

/// Removes a socket that a killed process has left. Any other file stays, and binding then fails.
fn remove_stale(path: &Path) -> io::Result<()> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
    let is_dead =
        || UnixStream::connect(path).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused);
    if is_socket && is_dead() { fs::remove_file(path) } else { Ok(()) }
}
