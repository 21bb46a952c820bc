//! One socket to one node, with any number of requests in flight.
//!
//! 1. A request counts as *sent* once [`flush`](Connection::flush) returns `Ok`. If `flush` fails,
//!    the server has not received the last queued request in full, and never will.
//! 2. Any error from [`Connection::next_response`] except a timeout closes the connection.
//! 3. A [non-blocking](Connection::set_nonblocking) connection, which lets one thread poll many,
//!    supports only [`Connection::try_flush`] and [`Connection::try_next_response`] for I/O.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::fmt::Display;
use std::io::{self, Read};
use std::mem;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use kv_proto::auth::AuthError;
use kv_proto::limits::{Limits, MAX_RESPONSE_FRAME_BYTES};
use kv_proto::{
    AdminCall, ClientHello, ExitCode, FrameReader, HEADER_BYTES, MAX_HELLO_BYTES, Part, Rpc,
    RpcError, RpcReply, RpcRequest, RpcResponse, ServerHello, Welcome,
};
use log::debug;
use rustix::io::Errno;
use socket2::{SockRef, TcpKeepalive};
use wire::timed::TimedReader;
use wire::transport::Transport;

use crate::answer::Answer;
use crate::config::Config;
use crate::deadline::Deadline;
pub use crate::error::ConnectionError;
use crate::error::plain;
use crate::pin::{AwaitedTimeline, ClusterPin, Mismatch, OpenError, TIMELINE_REQUEST};

/// Opens every connection of one client, with its configuration. Clones share the pin.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    pub(crate) config: Config,
    pub(crate) pin: ClusterPin,
}

impl Connector {
    pub(crate) fn new(config: Config) -> Self {
        let pin = config.pin.clone().unwrap_or_default();
        Self { config, pin }
    }

    /// Connects to a node of any cluster, without logging in.
    pub(crate) fn greet(
        &self,
        address: &str,
        deadline: &Deadline,
    ) -> Result<Connection, ConnectionError> {
        Connection::connect(address, ClientHello::default(), &self.config, deadline)
    }

    /// Runs `call` on a connection from [`greet`](Self::greet). Logs in only if the node matches
    /// the pin.
    pub(crate) fn visit<T>(
        &self,
        mut connection: Connection,
        deadline: &Deadline,
        call: impl FnOnce(&mut Connection, &Deadline) -> Result<T, ConnectionError>,
    ) -> Result<T, ConnectionError> {
        let Err(mismatch) = self.pin.check(connection.welcome.cluster_id, connection.timeline)
        else {
            // The node has just responded, and the check of a password is slow on purpose.
            connection.log_in(&self.config, &deadline.with_max_silence(deadline.allowed()))?;
            return call(&mut connection, deadline);
        };

        call(&mut connection, deadline).map_err(|error| match error {
            // Advice to log in would mislead.
            ConnectionError::Refused(why) if ExitCode::of(&why) == ExitCode::NotPermitted => {
                mismatch.into()
            }
            error => error,
        })
    }

    /// Connects to a node whose handshake matches the pinned cluster.
    pub(crate) fn open_admitted(
        &self,
        address: &str,
        deadline: &Deadline,
    ) -> Result<Connection, OpenError> {
        let mut connection = self.greet(address, deadline)?;
        let cluster_id = connection.welcome.cluster_id;
        self.pin.admit(cluster_id, connection.timeline).map_err(OpenError::Mismatch)?;

        // The login follows that check, so that no password goes to another cluster.
        connection.log_in(&self.config, deadline)?;
        Ok(connection)
    }

    /// Like [`open_admitted`](Self::open_admitted), and also checks a timeline that the node learns
    /// after the handshake.
    pub(crate) fn open_pinned(
        &self,
        address: &str,
        deadline: &Deadline,
    ) -> Result<Connection, OpenError> {
        let mut connection = self.open_admitted(address, deadline)?;

        if connection.timeline.is_none() {
            connection.awaited = Some(AwaitedTimeline::new(&self.pin));
            connection.queue_as(TIMELINE_REQUEST, Rpc::Admin(AdminCall::Timeline), deadline)?;
            connection.flush(deadline)?;
        }

        Ok(connection)
    }
}

/// A connection that has completed its handshake.
#[derive(Debug)]
pub struct Connection {
    address: String,
    /// A transport is shared between threads like a socket, and is as safe after a panic.
    stream: AssertUnwindSafe<Arc<dyn Transport>>,
    frames: FrameReader,
    /// Requests that are queued and not yet written.
    out: Vec<u8>,
    welcome: Welcome,
    timeline: Option<u64>,
    /// Set on a pinned connection whose node had no timeline at the handshake.
    awaited: Option<AwaitedTimeline>,
    next_id: u64,
}

impl Connection {
    /// Connects to `address` (`HOST:PORT`) and performs the handshake. If the host resolves to
    /// several addresses, they are tried in order and share the deadline.
    ///
    /// # Errors
    ///
    /// Fails if connecting or the handshake fails. No request has been sent.
    pub fn open(address: &str, deadline: &Deadline) -> Result<Self, ConnectionError> {
        Self::open_with(address, &Config::default(), deadline)
    }

    /// Like [`open`](Self::open), with a configuration.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn open_with(
        address: &str,
        config: &Config,
        deadline: &Deadline,
    ) -> Result<Self, ConnectionError> {
        let mut connection = Self::connect(address, ClientHello::default(), config, deadline)?;

        let pin = config.pin.clone().unwrap_or_default();
        match pin.admit(connection.welcome.cluster_id, connection.timeline) {
            Ok(()) => connection.log_in(config, deadline)?,
            // This may be a member that is catching up. It has no users yet.
            Err(Mismatch::NoTimeline) => {}
            Err(mismatch) => return Err(mismatch.into()),
        }
        Ok(connection)
    }

    fn log_in(&mut self, config: &Config, deadline: &Deadline) -> Result<(), ConnectionError> {
        let Some(login) = config.login_at(self.timeline) else { return Ok(()) };

        match self.call(login, deadline) {
            Err(ConnectionError::Refused(RpcError::Auth(AuthError::NotEnabled))) => Ok(()),
            result => result.map(|response| config.note_renewal(&response.reply)),
        }
    }

    pub(crate) fn connect(
        address: &str,
        hello: ClientHello,
        config: &Config,
        deadline: &Deadline,
    ) -> Result<Self, ConnectionError> {
        debug!("connecting to {address}");
        let deadline = deadline.at_most(config.connect_timeout.unwrap_or(Duration::MAX));
        let resolved = addresses::resolve(address, deadline.next_wait().unwrap_or_default())
            .map_err(|error| ConnectionError::Unreachable(error.to_string()))?;
        Self::open_first(address, &resolved, hello, config, &deadline)
    }

    /// Connects to the first of the `resolved` addresses whose server accepts this client.
    fn open_first(
        address: &str,
        resolved: &[SocketAddr],
        hello: ClientHello,
        config: &Config,
        deadline: &Deadline,
    ) -> Result<Self, ConnectionError> {
        let mut failure = ConnectionError::TimedOut;
        for (tried, socket_address) in resolved.iter().enumerate() {
            // An address that never responds must leave time for the remaining ones.
            let parts = u32::try_from(resolved.len() - tried).unwrap_or(u32::MAX);
            let deadline = deadline.part(parts);

            let opened = connect(*socket_address, &deadline)
                .and_then(|socket| secure(socket, address, config, &deadline))
                .and_then(|stream| {
                    Self::handshake(address.into(), stream, hello, config, &deadline)
                });
            match opened {
                Ok(connection) => return Ok(connection),
                // A server's response explains more than the silence of another address.
                Err(_)
                    if matches!(
                        failure,
                        ConnectionError::Refused(_) | ConnectionError::Waiting(_)
                    ) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Performs the handshake on a blocking stream that is already connected to a server.
    ///
    /// # Errors
    ///
    /// Same as [`open`](Self::open).
    pub fn over(stream: Arc<dyn Transport>, deadline: &Deadline) -> Result<Self, ConnectionError> {
        Self::handshake(
            stream.socket().peer_addr()?.to_string(),
            stream,
            ClientHello::default(),
            &Config::default(),
            deadline,
        )
    }

    /// Configures the socket, and exchanges the hellos of the native protocol.
    fn handshake(
        address: String,
        stream: Arc<dyn Transport>,
        hello: ClientHello,
        config: &Config,
        deadline: &Deadline,
    ) -> Result<Self, ConnectionError> {
        stream.socket().set_nodelay(true)?;
        // The kernel rejects an idle time of less than a second, or of more than nine hours.
        let idle = config.keepalive.clamp(Duration::from_secs(1), Duration::from_hours(9));
        SockRef::from(stream.socket()).set_tcp_keepalive(&KEEPALIVE.with_time(idle))?;

        let mut frames = FrameReader::new(MAX_HELLO_BYTES);
        let mut out = Vec::new();
        hello.write(&mut out).map_err(ConnectionError::Refused)?;
        write_all(&*stream, &mut out, deadline)?;

        let (hello, timeline) =
            read_frame(&*stream, &mut frames, deadline, ServerHello::decode_with_timeline)?;
        let welcome = match hello {
            ServerHello::Welcome(welcome) => welcome,
            ServerHello::Refused(error @ RpcError::NoLeader) => {
                // A node that has not started may send a second frame with what it waits for.
                let reason =
                    read_frame(&*stream, &mut frames, deadline, ServerHello::decode_waiting);
                let Ok(reason) = reason else { return Err(ConnectionError::Refused(error)) };
                return Err(ConnectionError::Waiting(reason.replace(char::is_control, " ")));
            }
            ServerHello::Refused(error) => return Err(ConnectionError::Refused(error)),
        };

        debug!("connected to node {} at {address}", welcome.node_id);
        frames.set_max_body_bytes(MAX_RESPONSE_FRAME_BYTES);
        let stream = AssertUnwindSafe(stream);
        Ok(Self { address, stream, frames, out, welcome, timeline, awaited: None, next_id: 1 })
    }

    /// Returns the server address that was passed to [`open`](Self::open).
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the server's part of the handshake.
    pub fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// Returns the timeline that the server reported in the handshake. Servers with different
    /// timelines belong to different clusters, even if their cluster IDs are equal.
    pub fn timeline(&self) -> Option<u64> {
        self.timeline
    }

    /// Sends one request and waits for its response. Responses to earlier requests are discarded.
    ///
    /// # Errors
    ///
    /// Returns [`ConnectionError::Refused`] with the server's error if the request failed. After
    /// any other error, a write may or may not have been applied.
    pub fn call(
        &mut self,
        call: Rpc<'_>,
        deadline: &Deadline,
    ) -> Result<Answer<RpcReply>, ConnectionError> {
        let id = self.queue(call, deadline)?;
        self.flush(deadline)?;

        loop {
            let response = self.next_response(deadline)?;
            // A response without an id is the reason for closing the connection.
            if response.id().is_none_or(|responded| responded == id) {
                let (header, reply) = response.into_result()?;
                return Ok(Answer { header, reply });
            }
        }
    }

    /// Queues a request and returns its ID. Requests are batched until [`flush`](Self::flush). The
    /// caller must stay within [`Limits::max_in_flight`].
    ///
    /// # Errors
    ///
    /// [`ConnectionError::Refused`] if the request is too large. The connection remains usable.
    pub fn queue(&mut self, call: Rpc<'_>, deadline: &Deadline) -> Result<u64, ConnectionError> {
        let id = self.next_id;
        self.queue_as(id, call, deadline)?;
        self.next_id += 1;
        Ok(id)
    }

    /// As [`queue`](Self::queue), with this ID.
    fn queue_as(
        &mut self,
        id: u64,
        call: Rpc<'_>,
        deadline: &Deadline,
    ) -> Result<(), ConnectionError> {
        if let Some(awaited) = &self.awaited {
            awaited.check()?;
        }

        let request = RpcRequest::new(id, deadline.remaining_millis(), call);
        queue_request(&request, &mut self.out)
    }

    /// Writes every queued request.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or a timeout. The last queued request was then not sent in full.
    pub fn flush(&mut self, deadline: &Deadline) -> Result<(), ConnectionError> {
        let written = write_all(&**self.stream, &mut self.out, deadline);
        if written.is_err() {
            // After half a frame the server must receive nothing more: it would read the next
            // request as the rest of this one.
            let _ = self.stream.socket().shutdown(Shutdown::Both);
        }
        written
    }

    /// Waits for the next response. Responses may arrive in any order.
    ///
    /// # Errors
    ///
    /// Any error except [`ConnectionError::TimedOut`] closes the connection.
    pub fn next_response(&mut self, deadline: &Deadline) -> Result<RpcResponse, ConnectionError> {
        read_response(&**self.stream, &mut self.frames, self.awaited.as_ref(), deadline)
    }

    /// Returns the next response if it is already buffered, without reading from the socket.
    ///
    /// # Errors
    ///
    /// Same as [`next_response`](Self::next_response), but never times out.
    pub fn buffered_response(&mut self) -> Result<Option<RpcResponse>, ConnectionError> {
        next_frame(&mut self.frames, RpcResponse::decode)
    }

    /// Permanently switches to non-blocking mode, for callers that poll many file descriptors.
    ///
    /// # Errors
    ///
    /// Fails if the operating system cannot change the mode.
    pub fn set_nonblocking(&mut self) -> Result<(), ConnectionError> {
        Ok(self.stream.socket().set_nonblocking(true)?)
    }

    /// Writes queued requests until the socket would block. Returns `false` if some remain: call it
    /// again when the socket is writable.
    ///
    /// # Errors
    ///
    /// Same as [`flush`](Self::flush), but never times out.
    pub fn try_flush(&mut self) -> Result<bool, ConnectionError> {
        while !self.out.is_empty() {
            match self.stream.send(&self.out) {
                Ok(0) => return Err(ConnectionError::Lost(CLOSED.into())),
                Ok(count) => drop(self.out.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Returns the next available response, or `None` if the socket would block.
    ///
    /// # Errors
    ///
    /// Same as [`next_response`](Self::next_response), but never times out.
    pub fn try_next_response(&mut self) -> Result<Option<RpcResponse>, ConnectionError> {
        loop {
            if let Some(response) = self.buffered_response()? {
                return Ok(Some(response));
            }

            match self.frames.fill(&mut &**self.stream) {
                Ok(0) => return Err(ConnectionError::Lost(CLOSED.into())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Moves the receiving half out of the connection, for a thread of its own. From then on this
    /// half can only send, and the socket has no timeouts.
    pub(crate) fn take_receiver(&mut self) -> Result<Receiver, ConnectionError> {
        self.stream.socket().set_read_timeout(None)?;
        self.stream.socket().set_write_timeout(None)?;
        let frames = mem::replace(&mut self.frames, FrameReader::new(0));
        Ok(Receiver { stream: self.stream(), frames, awaited: self.awaited.clone() })
    }

    /// Returns the underlying stream, which stays open as long as either of them exists.
    pub fn stream(&self) -> Arc<dyn Transport> {
        Arc::clone(&self.stream)
    }

    /// Returns whether the connection still looks open, without sending anything.
    pub(crate) fn is_open(&mut self) -> bool {
        let is_rejected = self.awaited.as_ref().is_some_and(|awaited| awaited.check().is_err());
        if is_rejected || self.stream.socket().set_nonblocking(true).is_err() {
            return false;
        }

        let is_open = self.drain();
        is_open && self.stream.socket().set_nonblocking(false).is_ok()
    }

    /// Buffers the bytes that have arrived, up to a bound. Returns `false` at the end of the
    /// stream.
    fn drain(&mut self) -> bool {
        for _ in 0..MAX_IDLE_READS {
            match self.frames.fill(&mut &**self.stream) {
                Ok(0) => return false,
                Ok(_) => {}
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
            }
        }
        // A server that sends this much unasked is faulty: drop the connection.
        false
    }
}

/// The receiving half of a connection.
#[derive(Debug)]
pub(crate) struct Receiver {
    stream: Arc<dyn Transport>,
    frames: FrameReader,
    pub(crate) awaited: Option<AwaitedTimeline>,
}

impl Receiver {
    /// Returns the next buffered response. If there is none, it waits for more bytes and returns
    /// `None`, so that the caller notices the progress of a large response.
    pub(crate) fn advance(&mut self) -> Result<Option<RpcResponse>, ConnectionError> {
        while let Some(response) = next_frame(&mut self.frames, RpcResponse::decode)? {
            if !consume_timeline(self.awaited.as_ref(), &response)? {
                return Ok(Some(response));
            }
        }

        match self.frames.fill(&mut Stepwise(&*self.stream)) {
            Ok(0) => Err(ConnectionError::Lost(CLOSED.into())),
            Ok(_) => Ok(None),
            // On a slow link, one TLS record can take longer than a node may be silent.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Appends a request to `out`, unless it is larger than any server accepts. The server checks its
/// current limit itself, because that can change while the connection is open.
pub(crate) fn queue_request(
    request: &RpcRequest<'_>,
    out: &mut Vec<u8>,
) -> Result<(), ConnectionError> {
    let start = out.len();
    request.write(out).map_err(|error| ConnectionError::Refused(error.into()))?;

    let size_bytes = (out.len() - start - HEADER_BYTES) as u64;
    let limit_bytes = u64::from(Limits::highest().max_request_bytes);
    if size_bytes > limit_bytes {
        // Earlier requests stay in the queue.
        out.truncate(start);
        return Err(RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes }.into());
    }
    Ok(())
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.socket().as_fd()
    }
}

/// Maximum number of reads of unexpected data on an idle connection.
const MAX_IDLE_READS: usize = 16;

/// Detects a server whose machine vanished after about a minute, also for callers without a
/// deadline.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_interval(Duration::from_secs(10)).with_retries(3);

fn connect(address: SocketAddr, deadline: &Deadline) -> Result<TcpStream, ConnectionError> {
    let left = deadline.next_wait().ok_or(ConnectionError::TimedOut)?;
    TcpStream::connect_timeout(&address, left).map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => ConnectionError::TimedOut,
        _ => ConnectionError::Unreachable(plain(&error)),
    })
}

/// Performs the TLS handshake, if the configuration asks for one.
#[cfg_attr(not(feature = "tls"), expect(unused_variables, clippy::unnecessary_wraps))]
fn secure(
    socket: TcpStream,
    address: &str,
    config: &Config,
    deadline: &Deadline,
) -> Result<Arc<dyn Transport>, ConnectionError> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &config.tls {
        if let Some(warning) = tls.expiry_warning() {
            log::warn!("{warning}");
        }
        socket.set_nodelay(true)?;
        let left = deadline.next_wait().ok_or(ConnectionError::TimedOut)?;
        return Ok(tls.connect(Arc::new(socket), address, left)?);
    }
    Ok(Arc::new(socket))
}

/// Writes all of `out`, and empties it even on an error.
fn write_all(
    stream: &dyn Transport,
    out: &mut Vec<u8>,
    deadline: &Deadline,
) -> Result<(), ConnectionError> {
    let mut written = 0;
    let result = loop {
        if written == out.len() {
            break Ok(());
        }
        let Some(left) = deadline.next_wait() else { break Err(ConnectionError::TimedOut) };

        let sent = stream
            .socket()
            .set_write_timeout(Some(left))
            .and_then(|()| stream.send(&out[written..]));
        match sent {
            Ok(0) => break Err(ConnectionError::Lost(CLOSED.into())),
            Ok(count) => written += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => break Err(error.into()),
        }
    };

    out.clear();
    // One large value must not occupy its memory for the life of the connection.
    out.shrink_to(128 << 10);
    result
}

/// Reads the next response to a request of the caller.
fn read_response(
    stream: &dyn Transport,
    frames: &mut FrameReader,
    awaited: Option<&AwaitedTimeline>,
    deadline: &Deadline,
) -> Result<RpcResponse, ConnectionError> {
    loop {
        let response = read_frame(stream, frames, deadline, RpcResponse::decode)?;
        if !consume_timeline(awaited, &response)? {
            return Ok(response);
        }
    }
}

/// Returns true if `response` is the awaited timeline, which no caller has requested.
fn consume_timeline(
    awaited: Option<&AwaitedTimeline>,
    response: &RpcResponse,
) -> Result<bool, ConnectionError> {
    match awaited {
        Some(awaited) => awaited.consume(response),
        None => Ok(false),
    }
}

/// Reads until a whole frame has arrived.
fn read_frame<T, E: Display>(
    stream: &dyn Transport,
    frames: &mut FrameReader,
    deadline: &Deadline,
    decode: fn(&[u8]) -> Result<T, E>,
) -> Result<T, ConnectionError> {
    loop {
        if let Some(decoded) = next_frame(frames, decode)? {
            return Ok(decoded);
        }

        let timeout = deadline.next_wait().ok_or(ConnectionError::TimedOut)?;
        match frames.fill(&mut TimedReader::new(stream, timeout)) {
            Ok(0) => return Err(ConnectionError::Lost(CLOSED.into())),
            Ok(_) => {}
            // A part of a TLS record has arrived, so the node is not silent.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Decodes the next frame, if it is completely buffered.
fn next_frame<T, E: Display>(
    frames: &mut FrameReader,
    decode: fn(&[u8]) -> Result<T, E>,
) -> Result<Option<T>, ConnectionError> {
    match frames.next_frame() {
        Ok(None) => Ok(None),
        Ok(Some(body)) => match decode(body) {
            Ok(decoded) => Ok(Some(decoded)),
            Err(error) => Err(ConnectionError::Foreign(error.to_string())),
        },
        Err(error) => Err(ConnectionError::Foreign(error.to_string())),
    }
}

/// A reader for a socket without a timeout. Like a [`TimedReader`], it ignores signals and reports
/// a part of a TLS record as `Interrupted`.
struct Stepwise<'a>(&'a dyn Transport);

impl Read for Stepwise<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.receive_step(buffer) {
                Err(error) if Errno::from_io_error(&error) == Some(Errno::INTR) => {}
                other => return other,
            }
        }
    }
}

const CLOSED: &str = "the server closed the connection";

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Starts a server that responds to the first handshake with `hello`.
    fn server(hello: ServerHello) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a bound socket");
        thread::spawn(move || {
            let (stream, _) = listener.accept().expect("a client");
            let mut frames = FrameReader::new(MAX_HELLO_BYTES);
            let deadline = Deadline::after(TIMEOUT);
            read_frame(&stream, &mut frames, &deadline, ClientHello::decode).expect("a greeting");
            let mut out = Vec::new();
            hello.write(&mut out).expect("a short response");
            write_all(&stream, &mut out, &deadline).expect("an open connection");
        });
        address
    }

    #[test]
    fn every_address_of_a_name_is_tried_until_a_server_lets_the_client_in() {
        // The kernel accepts the connection, and no response ever comes.
        let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let silent_at = silent.local_addr().expect("a bound socket");
        let full = server(ServerHello::Refused(RpcError::Busy));
        let free = server(ServerHello::Welcome(Welcome {
            version: kv_proto::PROTOCOL_VERSION,
            cluster_id: 7,
            node_id: 3,
            limits: Limits::default(),
            server: "0.0.0".into(),
        }));

        let deadline = Deadline::after(TIMEOUT);
        let opened = Connection::open_first(
            "kv.test:1",
            &[silent_at, full, free],
            ClientHello::default(),
            &Config::default(),
            &deadline,
        );

        assert_eq!(opened.expect("the third one has room").welcome().node_id, 3);
    }

    /// A transport on which a record is arriving, and never completes.
    #[derive(Debug)]
    struct SlowRecord(TcpStream);

    impl Transport for SlowRecord {
        fn socket(&self) -> &TcpStream {
            &self.0
        }

        fn receive(&self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("this call would wait for the whole record"))
        }

        fn receive_step(&self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::Interrupted.into())
        }

        fn send(&self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(bytes)
        }

        fn send_now(&self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send_now(bytes)
        }
    }

    #[test]
    fn a_receiver_reports_a_part_of_a_record_as_progress() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a bound socket");
        let stream = Arc::new(SlowRecord(TcpStream::connect(address).expect("a listener")));
        let frames = FrameReader::new(MAX_HELLO_BYTES);
        let mut receiver = Receiver { stream, frames, awaited: None };

        assert_eq!(receiver.advance().map(|response| response.is_none()), Ok(true));
    }

    #[test]
    fn a_refusal_is_reported_before_the_silence_of_another_address() {
        let full = server(ServerHello::Refused(RpcError::Busy));
        let closed = TcpListener::bind("127.0.0.1:0").and_then(|gone| gone.local_addr());
        let addresses = [full, closed.expect("a free port")];

        let opened = Connection::open_first(
            "kv.test:1",
            &addresses,
            ClientHello::default(),
            &Config::default(),
            &Deadline::after(TIMEOUT),
        );

        assert_eq!(opened.err(), Some(ConnectionError::Refused(RpcError::Busy)));
    }
}
