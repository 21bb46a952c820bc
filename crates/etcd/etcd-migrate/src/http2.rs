//! [`Connection`]: an HTTP/2 client connection, with the same TLS as the native client.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use h2::client::{ReadySendRequest, SendRequest};
use kv_client::tls::ClientTls;
use prost::bytes::Bytes;
use wire::transport::Transport;

/// How much may arrive on a stream before it is read.
const WINDOW_BYTES: u32 = 8 << 20;

/// Clones share the connection, which closes with the last of them.
#[derive(Clone, Debug)]
pub struct Connection {
    requests: SendRequest<Bytes>,
    /// Why the transport has closed. For a rejected certificate, only this names the cause.
    failure: Arc<OnceLock<String>>,
}

impl Connection {
    /// Starts HTTP/2, with a task on the current runtime.
    pub async fn start(transport: Arc<dyn Transport>) -> io::Result<Self> {
        let failure = Arc::<OnceLock<String>>::default();
        let pipe = tokio::net::UnixStream::from_std(relay(transport, Arc::clone(&failure))?)?;

        let mut client = h2::client::Builder::new();
        client.initial_window_size(WINDOW_BYTES);
        // A watch that is not being read must neither block the other streams, nor count as a flood
        // of small frames.
        client.initial_connection_window_size(4 * WINDOW_BYTES);
        client.data_frame_budget(16 * WINDOW_BYTES as usize);

        // A rejection may arrive before the first byte has been sent.
        let (requests, connection) =
            client.handshake(pipe).await.map_err(|why| cause(&failure, &why))?;

        tokio::spawn(connection);
        Ok(Self { requests, failure })
    }

    /// Waits until a request can be sent. Fails if the connection has closed.
    pub fn ready(&self) -> ReadySendRequest<Bytes> {
        self.requests.clone().ready()
    }

    /// Returns whether the server has sent `GOAWAY`, which a killed process cannot do.
    pub(crate) fn is_going_away(&self) -> bool {
        let readiness = self.requests.clone().poll_ready(&mut Context::from_waker(Waker::noop()));
        matches!(readiness, Poll::Ready(Err(error)) if error.is_go_away() && error.is_remote())
    }

    /// Returns the most specific cause for the failure of a request.
    pub fn cause(&self, error: &h2::Error) -> io::Error {
        cause(&self.failure, error)
    }
}

fn cause(failure: &OnceLock<String>, error: &h2::Error) -> io::Error {
    io::Error::other(failure.get().cloned().unwrap_or_else(|| error.to_string()))
}

/// Connects to `HOST:PORT`, and blocks until the TLS handshake is complete.
pub fn dial(
    address: &str,
    tls: Option<&ClientTls>,
    timeout: Duration,
) -> io::Result<Arc<dyn Transport>> {
    let socket = connect(address, timeout)?;
    let transport: Arc<dyn Transport> = match tls {
        Some(tls) => tls.connect(socket, address, timeout)?,
        None => socket,
    };
    transport.socket().set_read_timeout(None)?;
    Ok(transport)
}

/// Opens a socket to `HOST:PORT`.
pub(crate) fn connect(address: &str, timeout: Duration) -> io::Result<Arc<TcpStream>> {
    let mut socket = Err(io::ErrorKind::NotFound.into());
    for address in address.to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
    }

    let socket = socket?;
    socket.set_nodelay(true)?;
    Ok(Arc::new(socket))
}

/// Returns a non-blocking socket with the bytes of a blocking transport. Two threads copy them
/// until either side closes.
fn relay(transport: Arc<dyn Transport>, failure: Arc<OnceLock<String>>) -> io::Result<UnixStream> {
    let (near, mut far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;

    let outgoing = Arc::clone(&transport);
    let mut requests = far.try_clone()?;
    thread::Builder::new().name("to server".into()).spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = requests.read(&mut buffer) {
            let mut rest = &buffer[..count];
            // The other thread reports a failure, and may know more about it.
            while let (false, Ok(sent @ 1..)) = (rest.is_empty(), outgoing.send(rest)) {
                rest = &rest[sent..];
            }
        }
        let _ = outgoing.socket().shutdown(Shutdown::Both);
    })?;
    thread::Builder::new().name("from server".into()).spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        let why = loop {
            match transport.receive(&mut buffer) {
                Ok(0) => break "the server closed the connection".to_owned(),
                Ok(count) if far.write_all(&buffer[..count]).is_ok() => {}
                Ok(_) => return,
                Err(why) if why.kind() == io::ErrorKind::Interrupted => {}
                Err(why) => break why.to_string(),
            }
        };
        let _ = failure.set(why);
        let _ = far.shutdown(Shutdown::Both);
    })?;
    Ok(near)
}
