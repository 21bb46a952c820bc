//! [`Channel`]: a blocking gRPC connection.
//!
//! etcd's JSON interface would be simpler, but it can be turned off, and with authentication it
//! rejects every client certificate that has a Common Name.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use http::{HeaderMap, Request};
use kv_client::tls::ClientTls;
use percent_encoding::percent_decode;
use prost::Message;
use prost::bytes::{Buf, BytesMut};
use tokio::runtime::Runtime;

use crate::http2::{self, Connection};

/// The longest silence within a call. Filtering millions of keys takes etcd seconds.
const TIMEOUT: Duration = Duration::from_mins(1);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of what precedes each message: a compression flag, and the length as a big-endian u32.
const PREFIX_BYTES: usize = 5;

/// The gRPC status of a failed call.
#[derive(Debug)]
pub(super) struct Status {
    pub(super) code: u32,
    pub(super) message: String,
}

impl Status {
    pub(super) const OUT_OF_RANGE: u32 = 11;
    pub(super) const UNAVAILABLE: u32 = 14;
    pub(super) const UNAUTHENTICATED: u32 = 16;

    /// Returns the status of a call whose connection has failed.
    pub(super) fn broken(why: impl Display) -> Self {
        Self { code: Self::UNAVAILABLE, message: why.to_string() }
    }

    /// Reads the result of a call from its headers or trailers.
    fn of(headers: &HeaderMap) -> Result<(), Self> {
        let code = headers.get("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
        let message = headers.get("grpc-message").map_or(&b""[..], |text| text.as_bytes());

        match code {
            Some(0) => Ok(()),
            Some(code) => {
                Err(Self { code, message: percent_decode(message).decode_utf8_lossy().into() })
            }
            None => Err(Self::broken("the server does not speak gRPC")),
        }
    }
}

/// One connection, which never retries.
pub(super) struct Channel {
    runtime: Runtime,
    connection: Connection,
    url: String,
}

impl Channel {
    /// Connects to `HOST:PORT`.
    pub(super) fn open(address: &str, tls: Option<&ClientTls>) -> io::Result<Self> {
        let transport = http2::dial(address, tls, CONNECT_TIMEOUT)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let connection = runtime.block_on(Connection::start(transport))?;

        let scheme = if tls.is_some() { "https" } else { "http" };
        Ok(Self { runtime, connection, url: format!("{scheme}://{address}") })
    }

    /// Calls `method` of etcd's API, such as `KV/Range`, and passes each response to `take`.
    pub(super) fn call<T: Message + Default>(
        &self,
        method: &str,
        token: Option<&str>,
        request: &impl Message,
        take: &mut dyn FnMut(T) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let mut head = Request::post(format!("{}/etcdserverpb.{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = token {
            head = head.header("token", token);
        }
        let head = head.body(()).map_err(Status::broken)?;

        let length = u32::try_from(request.encoded_len()).map_err(Status::broken)?.to_be_bytes();
        let message = [&[0], &length[..], &request.encode_to_vec()].concat();

        self.runtime.block_on(async {
            let mut requests = self.wait(self.connection.ready()).await?;
            let sent = requests.send_request(head, false);
            let (response, mut sender) = sent.map_err(|why| self.broken(&why))?;
            // If the server has ended the stream already, its status says why.
            let _ = sender.send_data(message.into(), true);

            // A call that fails before its first message has its status in the headers.
            let (head, mut body) = self.wait(response).await?.into_parts();
            if head.headers.contains_key("grpc-status") || !head.status.is_success() {
                return Status::of(&head.headers);
            }

            let mut arrived = BytesMut::new();
            while let Some(data) = self.wait(async { body.data().await.transpose() }).await? {
                body.flow_control().release_capacity(data.len()).map_err(Status::broken)?;
                arrived.extend_from_slice(&data);
                while let Some(message) = split_message(&mut arrived) {
                    take(T::decode(message).map_err(Status::broken)?)?;
                }
            }

            let trailers = self.wait(body.trailers()).await?;
            Status::of(&trailers.unwrap_or_default())
        })
    }

    /// Awaits one step of a call, for at most [`TIMEOUT`].
    async fn wait<T>(&self, step: impl Future<Output = Result<T, h2::Error>>) -> Result<T, Status> {
        match tokio::time::timeout(TIMEOUT, step).await {
            Ok(result) => result.map_err(|why| self.broken(&why)),
            Err(_) => Err(Status::broken("no response for a minute")),
        }
    }

    fn broken(&self, why: &h2::Error) -> Status {
        Status::broken(self.connection.cause(why))
    }
}

/// Removes the first message from `buffer`, if all of it has arrived.
fn split_message(buffer: &mut BytesMut) -> Option<BytesMut> {
    let length = buffer.get(1..PREFIX_BYTES)?.get_u32() as usize;
    if buffer.len() - PREFIX_BYTES < length {
        return None;
    }

    buffer.advance(PREFIX_BYTES);
    Some(buffer.split_to(length))
}
