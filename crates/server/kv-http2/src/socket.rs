//! [`Socket`]: a connection on the gateway's runtime, encrypted or not.

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use wire::transport::Transport;

/// The maximum size of one read from a transport, whose buffer must be zeroed first.
const READ_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub enum Socket {
    /// tokio's own type reads into uninitialised memory, and saves a system call per request.
    Plain(TcpStream),
    Encrypted {
        stream: AsyncFd<Encrypted>,
        /// The transport may hold input from before it arrived here, which raises no event.
        is_new: bool,
    },
}

#[derive(Debug)]
pub struct Encrypted(Arc<dyn Transport>);

impl AsRawFd for Encrypted {
    fn as_raw_fd(&self) -> RawFd {
        self.0.socket().as_raw_fd()
    }
}

impl From<TcpStream> for Socket {
    fn from(socket: TcpStream) -> Self {
        Self::Plain(socket)
    }
}

impl Socket {
    pub fn new(stream: Arc<dyn Transport>) -> io::Result<Self> {
        stream.socket().set_nonblocking(true)?;
        if stream.is_encrypted() {
            // The replacement for `AsyncFd::new` is `unsafe`. It requires that the descriptor stays
            // open and the same, which holds because `Encrypted` owns it. A duplicate would halve
            // the client limit.
            #[allow(deprecated)]
            let stream = AsyncFd::new(Encrypted(stream))?;
            return Ok(Self::Encrypted { stream, is_new: true });
        }

        // The node refuses a client by the number of its descriptor, so a connection must leave no
        // lower one free. The second duplicate takes the place of the original.
        let duplicate = stream.socket().try_clone()?;
        drop(stream);
        TcpStream::from_std(duplicate.try_clone()?).map(Self::Plain)
    }

    /// Is ready when there may be something to read.
    pub fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => socket.poll_read_ready(context),
            Self::Encrypted { is_new: true, .. } => Poll::Ready(Ok(())),
            Self::Encrypted { stream, .. } => stream.poll_read_ready(context).map_ok(drop),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (stream, is_new) = match self.get_mut() {
            Self::Plain(socket) => return Pin::new(socket).poll_read(context, buffer),
            Self::Encrypted { stream, is_new } => (stream, is_new),
        };

        loop {
            let ready = if *is_new { None } else { Some(ready!(stream.poll_read_ready(context))?) };
            let space = buffer.initialize_unfilled_to(buffer.remaining().min(READ_BYTES));
            match stream.get_ref().0.receive(space) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => match ready {
                    Some(mut ready) => ready.clear_ready(),
                    None => *is_new = false,
                },
                read => return Poll::Ready(read.map(|count| buffer.advance(count))),
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let stream = match self.get_mut() {
            Self::Plain(socket) => return Pin::new(socket).poll_write(context, bytes),
            Self::Encrypted { stream, .. } => stream,
        };

        loop {
            let mut ready = ready!(stream.poll_write_ready(context))?;
            match stream.get_ref().0.send(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Self::Plain(socket) = &mut *self {
            return Pin::new(socket).poll_write_vectored(context, parts);
        }

        let first = parts.iter().find(|part| !part.is_empty());
        self.poll_write(context, first.map_or(&[], |part| part))
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self, Self::Plain(_))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Self::Encrypted { stream, .. } => Poll::Ready(stream.get_ref().0.end_sending()),
        }
    }
}
