//! [`Client`]: a blocking client of etcd's gRPC API. It has one connection, and never retries.

use std::future::poll_fn;
use std::time::{Duration, Instant};
use std::{fmt, io};

use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::header::HeaderMap;
use hyper::{Request, Response};
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

/// The flow control window: how many unread bytes the server may have sent.
const WINDOW_BYTES: u32 = 16 << 20;

/// Each message is preceded by a compression flag, and by its length in four bytes.
const PREFIX_BYTES: usize = 5;

// gRPC status codes.
const DEADLINE_EXCEEDED: u16 = 4;
const UNAVAILABLE: u16 = 14;

#[derive(Debug)]
pub struct Client {
    runtime: Runtime,
    requests: SendRequest<Bytes>,
    address: String,
}

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} (code {code})")]
pub struct Failure {
    /// The gRPC status code.
    pub code: u16,
    /// The text, as it is on the wire.
    pub message: String,
}

impl Client {
    pub fn connect(address: &str) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let connected = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let (requests, connection) = h2::client::Builder::new()
                .initial_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES)
                .handshake(stream)
                .await
                .map_err(io::Error::other)?;
            tokio::spawn(connection);
            Ok::<_, io::Error>(requests)
        };

        let requests = runtime.block_on(connected)?;
        Ok(Self { runtime, requests, address: address.to_owned() })
    }

    /// Calls a method with one request and one response: `/etcdserverpb.KV/Put`.
    pub fn call<A: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Failure> {
        let mut stream = self.open(method, &[])?;
        stream.send(request);
        stream.finish();

        let response = stream.receive()?;
        // The status is in the trailers, which follow the response.
        let end = stream.receive::<A>()?;
        match (response, end) {
            (Some(response), None) => Ok(response),
            _ => Err(broken("another number of responses than one")),
        }
    }

    /// As [`call`](Self::call), but with a deadline, which is also sent to the server.
    pub fn call_within<A: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
        time: Duration,
    ) -> Result<A, Failure> {
        let started = Instant::now();
        let mut stream =
            self.open(method, &[("grpc-timeout", &format!("{}m", time.as_millis()))])?;
        stream.send(request);
        stream.finish();

        let mut receive = || {
            let received = stream.receive_within(time.saturating_sub(started.elapsed()));
            received.ok_or_else(|| Failure {
                code: DEADLINE_EXCEEDED,
                message: "deadline exceeded".into(),
            })?
        };
        match (receive()?, receive()?) {
            (Some(response), None) => Ok(response),
            _ => Err(broken("another number of responses than one")),
        }
    }

    /// Opens a stream of requests and responses, with additional headers.
    pub fn open(
        &mut self,
        method: &str,
        headers: &[(&'static str, &str)],
    ) -> Result<Stream<'_>, Failure> {
        self.begin(method, headers)
    }

    /// Opens several streams. The connection is read only while one of them waits for a response.
    pub fn open_many(&mut self, method: &str, count: usize) -> Result<Vec<Stream<'_>>, Failure> {
        self.open_many_with(method, &[], count)
    }

    pub fn open_many_with(
        &mut self,
        method: &str,
        headers: &[(&'static str, &str)],
        count: usize,
    ) -> Result<Vec<Stream<'_>>, Failure> {
        (0..count).map(|_| self.begin(method, headers)).collect()
    }

    fn begin(&self, method: &str, headers: &[(&'static str, &str)]) -> Result<Stream<'_>, Failure> {
        let mut request = Request::post(format!("http://{}{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .map_err(broken)?;
        for (name, value) in headers {
            if *name == ":method" {
                *request.method_mut() = value.parse().map_err(broken)?;
            } else {
                request.headers_mut().insert(*name, value.parse().map_err(broken)?);
            }
        }

        let mut requests = self.runtime.block_on(self.requests.clone().ready()).map_err(broken)?;
        let (response, sender) = requests.send_request(request, false).map_err(broken)?;
        Ok(Stream {
            runtime: &self.runtime,
            sender,
            responses: Responses::Awaited(response),
            buffer: BytesMut::new(),
        })
    }
}

/// A stream of requests and responses. It is reset when this is dropped.
#[derive(Debug)]
pub struct Stream<'c> {
    runtime: &'c Runtime,
    sender: SendStream<Bytes>,
    responses: Responses,
    /// Received bytes that have not been returned as a message yet.
    buffer: BytesMut,
}

#[derive(Debug)]
enum Responses {
    Awaited(ResponseFuture),
    Begun(RecvStream),
    /// The call has ended with these headers, and without a message.
    Ended(HeaderMap),
}

impl Stream<'_> {
    pub fn send(&mut self, request: &impl Message) {
        self.send_bytes(encode(request));
    }

    pub fn send_bytes(&mut self, bytes: Bytes) {
        // If the server has ended the stream, its status says why.
        let _ = self.sender.send_data(bytes, false);
    }

    /// Sends bytes as a proxy without a buffer does: it returns only when the stream's window has
    /// taken them, or the server has ended the stream.
    pub fn forward(&mut self, mut bytes: Bytes) {
        while !bytes.is_empty() {
            self.sender.reserve_capacity(bytes.len());
            let capacity = poll_fn(|context| self.sender.poll_capacity(context));
            let Some(Ok(count)) = self.runtime.block_on(capacity) else { return };
            self.send_bytes(bytes.split_to(count.min(bytes.len())));
        }
    }

    /// Tells the server that there are no more requests.
    pub fn finish(&mut self) {
        let _ = self.sender.send_data(Bytes::new(), true);
    }

    /// Keeps the stream open for as long as its client lives, without borrowing that. Forgetting
    /// the stream instead would leak the descriptors of the client's runtime.
    pub fn leave_open(self) {
        let Self { runtime, sender, responses, .. } = self;
        runtime.spawn(async move {
            let _open = (sender, responses);
            std::future::pending::<()>().await;
        });
    }

    /// Waits until the server has begun its response, and reads no message.
    pub fn wait_for_head(&mut self) -> Result<(), Failure> {
        self.runtime.block_on(begin(&mut self.responses))
    }

    /// Waits for the next response. Returns `None` if the stream has closed without an error.
    pub fn receive<A: Message + Default>(&mut self) -> Result<Option<A>, Failure> {
        let message = self.runtime.block_on(next(&mut self.responses, &mut self.buffer))?;
        message.map(|message| A::decode(message).map_err(broken)).transpose()
    }

    /// Returns the hint of a unary call that has failed, or an empty text.
    pub fn hint(&self) -> &str {
        let Responses::Ended(headers) = &self.responses else { return "" };
        headers.get("hint").map_or("", |hint| hint.to_str().unwrap())
    }

    /// As [`receive`](Self::receive), but returns `None` if nothing is received within `time`.
    pub fn receive_within<A: Message + Default>(
        &mut self,
        time: Duration,
    ) -> Option<Result<Option<A>, Failure>> {
        let next =
            async { tokio::time::timeout(time, next(&mut self.responses, &mut self.buffer)).await };
        let message = self.runtime.block_on(next).ok()?;
        Some(message.and_then(|message| {
            message.map(|message| A::decode(message).map_err(broken)).transpose()
        }))
    }
}

/// Waits for the head of the response. Fails if that ends the call with an error.
async fn begin(responses: &mut Responses) -> Result<(), Failure> {
    let Responses::Awaited(response) = responses else { return Ok(()) };
    let (head, body) = response.await.map(Response::into_parts).map_err(broken)?;

    if head.headers.contains_key("grpc-status") {
        let status = status(&head.headers);
        *responses = Responses::Ended(head.headers);
        return status.map(drop);
    }
    *responses = Responses::Begun(body);
    Ok(())
}

/// Returns the next encoded message, or `None` if the stream has closed without an error.
async fn next(responses: &mut Responses, buffer: &mut BytesMut) -> Result<Option<Bytes>, Failure> {
    begin(responses).await?;
    let Responses::Begun(body) = responses else { return Ok(None) };

    loop {
        let length = buffer.get(1..PREFIX_BYTES).map(|mut length| length.get_u32() as usize);
        if let Some(length) = length
            && buffer.len() >= PREFIX_BYTES + length
        {
            buffer.advance(PREFIX_BYTES);
            return Ok(Some(buffer.split_to(length).freeze()));
        }

        let Some(data) = body.data().await else {
            let trailers = body.trailers().await.map_err(broken)?;
            return status(&trailers.unwrap_or_default());
        };
        let data = data.map_err(broken)?;
        body.flow_control().release_capacity(data.len()).map_err(broken)?;
        buffer.extend_from_slice(&data);
    }
}

/// Returns `None` if the headers have the status of success.
fn status(headers: &HeaderMap) -> Result<Option<Bytes>, Failure> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status").map(str::parse) {
        Some(Ok(0)) => Ok(None),
        Some(Ok(code)) => {
            Err(Failure { code, message: text("grpc-message").unwrap_or_default().to_owned() })
        }
        _ => Err(broken("a response without a status")),
    }
}

/// Returns the failure for a transport or protocol error.
fn broken(reason: impl fmt::Display) -> Failure {
    Failure { code: UNAVAILABLE, message: reason.to_string() }
}

/// Encodes a message with its gRPC prefix.
pub fn encode(message: &impl Message) -> Bytes {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    [&[0], &length[..], &message.encode_to_vec()].concat().into()
}
