//! [`Client`]: a blocking client of this API, for tests and measurements. It has one connection,
//! and repeats nothing.

use std::fmt;
use std::io;
use std::time::Duration;

use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::header::HeaderMap;
use hyper::{Request, Response};
use prost::Message;
use prost::bytes::Bytes;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use super::grpc::{Arrived, encode};

/// How much may arrive before it is read.
const WINDOW_BYTES: u32 = 16 << 20;

/// A client with one connection.
#[derive(Debug)]
pub struct Client {
    runtime: Runtime,
    requests: SendRequest<Bytes>,
    address: String,
}

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The code of gRPC.
    pub code: u16,
    /// The text, as it is on the wire.
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (code {})", self.message, self.code)
    }
}

impl std::error::Error for Failure {}

impl Client {
    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    ///
    /// If nothing answers there with HTTP/2.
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

    /// Calls a method with one request and one answer: `/etcdserverpb.KV/Put`.
    ///
    /// # Errors
    ///
    /// The status, or code 14 if the connection breaks.
    pub fn call<A: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Failure> {
        let mut stream = self.open(method, &[])?;
        stream.send(request);
        stream.finish();
        let answer = stream.receive()?;
        // The status comes after it.
        let end = stream.receive::<A>()?;
        match (answer, end) {
            (Some(answer), None) => Ok(answer),
            _ => Err(broken("another number of answers than one")),
        }
    }

    /// Opens a stream of requests and answers, with additional headers.
    ///
    /// # Errors
    ///
    /// As [`call`](Self::call).
    pub fn open(
        &mut self,
        method: &str,
        headers: &[(&'static str, &str)],
    ) -> Result<Stream<'_>, Failure> {
        self.begin(method, headers)
    }

    /// Opens several streams. The connection is read only while one of them waits for an answer.
    ///
    /// # Errors
    ///
    /// As [`call`](Self::call).
    pub fn open_many(&mut self, method: &str, count: usize) -> Result<Vec<Stream<'_>>, Failure> {
        (0..count).map(|_| self.begin(method, &[])).collect()
    }

    fn begin(&self, method: &str, headers: &[(&'static str, &str)]) -> Result<Stream<'_>, Failure> {
        let mut request = Request::post(format!("http://{}{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(()).map_err(broken)?;
        let mut requests = self.runtime.block_on(self.requests.clone().ready()).map_err(broken)?;
        let (response, sender) = requests.send_request(request, false).map_err(broken)?;
        Ok(Stream {
            runtime: &self.runtime,
            sender,
            answers: Answers::Awaited(response),
            arrived: Arrived::default(),
        })
    }
}

/// A stream of requests and answers. It is reset when this is dropped.
#[derive(Debug)]
pub struct Stream<'c> {
    runtime: &'c Runtime,
    sender: SendStream<Bytes>,
    answers: Answers,
    arrived: Arrived,
}

#[derive(Debug)]
enum Answers {
    Awaited(ResponseFuture),
    Begun(RecvStream),
}

impl Stream<'_> {
    /// Sends a request.
    pub fn send(&mut self, request: &impl Message) {
        // If the server has ended the stream, its status says why.
        let _ = self.sender.send_data(encode(request), false);
    }

    /// Tells the server that there are no more requests.
    pub fn finish(&mut self) {
        let _ = self.sender.send_data(Bytes::new(), true);
    }

    /// Waits for the next answer. Returns `None` if the server has ended the stream in order.
    ///
    /// # Errors
    ///
    /// The status, or code 14 if the connection breaks.
    pub fn receive<A: Message + Default>(&mut self) -> Result<Option<A>, Failure> {
        let message = self.runtime.block_on(next(&mut self.answers, &mut self.arrived))?;
        message.map(|message| A::decode(message).map_err(broken)).transpose()
    }

    /// As [`receive`](Self::receive), but gives up after some time. `None` means that nothing has
    /// come.
    ///
    /// # Errors
    ///
    /// As [`receive`](Self::receive).
    pub fn receive_within<A: Message + Default>(
        &mut self,
        time: Duration,
    ) -> Option<Result<Option<A>, Failure>> {
        let next =
            async { tokio::time::timeout(time, next(&mut self.answers, &mut self.arrived)).await };
        let message = self.runtime.block_on(next).ok()?;
        Some(message.and_then(|message| {
            message.map(|message| A::decode(message).map_err(broken)).transpose()
        }))
    }
}

async fn next(answers: &mut Answers, arrived: &mut Arrived) -> Result<Option<Bytes>, Failure> {
    if let Answers::Awaited(response) = answers {
        let (head, body) = response.await.map(Response::into_parts).map_err(broken)?;
        if head.headers.contains_key("grpc-status") {
            return status(&head.headers);
        }
        *answers = Answers::Begun(body);
    }
    let Answers::Begun(body) = answers else { return Ok(None) };
    loop {
        let message = arrived.take(usize::MAX).map_err(|status| broken(status.message))?;
        if message.is_some() {
            return Ok(message);
        }
        let Some(data) = body.data().await else {
            let trailers = body.trailers().await.map_err(broken)?;
            return status(&trailers.unwrap_or_default());
        };
        let data = data.map_err(broken)?;
        body.flow_control().release_capacity(data.len()).map_err(broken)?;
        arrived.push(data);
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
        _ => Err(broken("an answer without a status")),
    }
}

fn broken(why: impl fmt::Display) -> Failure {
    Failure { code: 14, message: why.to_string() }
}
