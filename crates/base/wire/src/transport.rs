//! [`Transport`]: the connection that carries the frames.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};

use crate::platform;

/// A connection to another process, which may transform the bytes, for example by encrypting them.
///
/// Protocol code sees only this trait, and uses the socket only for timeouts and shutdown. So
/// adding a transport only changes the code that opens and accepts connections. `&dyn Transport`
/// implements [`Read`] and [`Write`].
///
/// Several threads may use a connection concurrently, like a [`TcpStream`]. A [`TcpStream`] is
/// itself a transport that sends the bytes unchanged.
pub trait Transport: fmt::Debug + Send + Sync {
    /// Returns the socket. Its timeouts and its blocking mode apply to [`receive`](Self::receive)
    /// and [`send`](Self::send).
    fn socket(&self) -> &TcpStream;

    /// Reads once, like [`Read::read`].
    ///
    /// # Errors
    ///
    /// If the socket fails, or the other side violates the transport's protocol.
    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Like [`receive`](Self::receive), but reads the socket at most once. The socket's timeout
    /// then limits the whole call, even while an encrypted record arrives slowly.
    ///
    /// # Errors
    ///
    /// See [`receive`](Self::receive). Also `Interrupted`, without an error number of the system,
    /// if bytes have arrived that cannot be decoded yet.
    fn receive_step(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.receive(buffer)
    }

    /// Writes once, like [`Write::write`].
    ///
    /// # Errors
    ///
    /// See [`receive`](Self::receive).
    fn send(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Writes as many bytes as possible without blocking, regardless of the socket's blocking mode.
    /// Returns the number written.
    ///
    /// # Errors
    ///
    /// See [`receive`](Self::receive). Also `WouldBlock` if nothing can be written, and
    /// `Unsupported` if the system has no such call.
    fn send_now(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Tells the other side that no more bytes follow, without blocking.
    ///
    /// # Errors
    ///
    /// If the socket fails.
    fn end_sending(&self) -> io::Result<()> {
        self.socket().shutdown(Shutdown::Write)
    }

    /// Returns true if the bytes on the socket are encrypted.
    fn is_encrypted(&self) -> bool {
        false
    }
}

impl Transport for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }

    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn send_now(&self, bytes: &[u8]) -> io::Result<usize> {
        platform::send_now(self, bytes)
    }
}

impl Read for &dyn Transport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.receive(buffer)
    }
}

impl Write for &dyn Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
