//! [`Channel`]: a blocking gRPC connection.
//!
//! etcd's JSON interface would be simpler, but it can be turned off, and with authentication it
//! rejects every client certificate that has a Common Name.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use kv_client::tls::ClientTls;
use percent_encoding::percent_decode;
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::runtime::Runtime;

use crate::http2::{self, Connection};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The size of what precedes each message: a compression flag, and the length as a big-endian u32.
const PREFIX_BYTES: usize = 5;

/// The gRPC status of a failed call.
#[derive(Debug)]
pub struct Status {
    pub code: u32,
    pub message: String,
}

impl Status {
    pub const RESOURCE_EXHAUSTED: u32 = 8;
    pub const OUT_OF_RANGE: u32 = 11;
    pub const UNIMPLEMENTED: u32 = 12;
    pub const UNAVAILABLE: u32 = 14;
    pub const UNAUTHENTICATED: u32 = 16;

    /// Returns the status of a call whose connection has failed.
    pub fn broken(why: impl Display) -> Self {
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

/// One connection, which never retries. Clones share it. It sends and receives only while a
/// thread waits for one of its streams.
#[derive(Clone, Debug)]
pub struct Channel {
    runtime: Arc<Runtime>,
    connection: Connection,
    url: String,
    /// The longest silence within a call.
    timeout: Duration,
}

impl Channel {
    /// Connects to `HOST:PORT`.
    pub fn open(address: &str, tls: Option<&ClientTls>, timeout: Duration) -> io::Result<Self> {
        let transport = http2::dial(address, tls, timeout.min(CONNECT_TIMEOUT))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let connection = runtime.block_on(Connection::start(transport))?;

        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{address}");
        Ok(Self { runtime: Arc::new(runtime), connection, url, timeout })
    }

    /// Calls a `method` of etcd's API that has one response, such as `KV/Range`.
    pub fn call<T: Message + Default>(
        &self,
        method: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> Result<T, Status> {
        self.open_stream(method, token, request)?.half_close().only_response(self.timeout)
    }

    /// Begins a call, and leaves the stream of requests open.
    pub fn open_stream(
        &self,
        method: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> Result<Stream, Status> {
        let mut head = Request::post(format!("{}/etcdserverpb.{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = token {
            head = head.header("token", token);
        }
        let head = head.body(()).map_err(Status::broken)?;

        let ready = self.wait(self.timeout, self.connection.ready())?;
        let sent = ready.ok_or_else(|| silence(self.timeout))?.send_request(head, false);
        let (response, sender) = sent.map_err(|why| self.broken(&why))?;

        let buffer = MessageBuffer::default();
        let mut stream = Stream { sender, response, body: None, buffer, channel: self.clone() };
        stream.send(request)?;
        Ok(stream)
    }

    /// Awaits one step of a call. Returns `None` after the timeout.
    fn wait<T>(
        &self,
        timeout: Duration,
        step: impl Future<Output = Result<T, h2::Error>>,
    ) -> Result<Option<T>, Status> {
        let result = self.runtime.block_on(async { tokio::time::timeout(timeout, step).await });
        result.ok().transpose().map_err(|why| self.broken(&why))
    }

    fn broken(&self, why: &h2::Error) -> Status {
        Status::broken(self.connection.cause(why))
    }
}

pub(crate) fn silence(timeout: Duration) -> Status {
    Status::broken(format!("no response for {timeout:?}"))
}

/// A call in progress. It keeps its connection open, and is cancelled when it is dropped.
///
/// Responses are read in *parts*: messages with only those fields that have arrived. So a response
/// with a gigabyte of pairs or events needs only the memory of the largest one.
#[derive(Debug)]
pub struct Stream {
    sender: SendStream<Bytes>,
    response: ResponseFuture,
    body: Option<RecvStream>,
    buffer: MessageBuffer,
    channel: Channel,
}

enum Arrival {
    Part(Bytes),
    Silence,
    /// The call has succeeded.
    End,
}

impl Stream {
    pub(crate) fn send(&mut self, request: &impl Message) -> Result<(), Status> {
        let length = u32::try_from(request.encoded_len()).map_err(Status::broken)?.to_be_bytes();
        let message = [&[0], &length[..], &request.encode_to_vec()].concat();

        // If the server has ended the stream already, its status says why.
        let _ = self.sender.send_data(message.into(), false);
        Ok(())
    }

    /// Tells the server that no further request follows.
    #[must_use]
    pub fn half_close(mut self) -> Self {
        let _ = self.sender.send_data(Bytes::new(), true);
        self
    }

    /// Returns the next part of an endless stream, or `None` if no byte arrives for `wait`.
    pub fn poll<T: Message + Default>(&mut self, wait: Duration) -> Result<Option<T>, Status> {
        match self.receive(wait)? {
            Arrival::Part(part) => T::decode(part).map(Some).map_err(Status::broken),
            Arrival::Silence => Ok(None),
            Arrival::End => Err(Status::broken("the server closed the stream")),
        }
    }

    /// Returns whether the server has announced the end of the connection.
    pub(crate) fn is_going_away(&self) -> bool {
        self.channel.connection.is_going_away()
    }

    /// Returns whether a response has begun whose last part is still to come.
    pub(crate) fn is_within_response(&self) -> bool {
        self.buffer.remaining_bytes.is_some()
    }

    /// Returns the next encoded part, or `None` once the call has succeeded.
    pub(crate) fn next_part(&mut self, timeout: Duration) -> Result<Option<Bytes>, Status> {
        match self.receive(timeout)? {
            Arrival::Part(part) => Ok(Some(part)),
            Arrival::Silence => Err(silence(timeout)),
            Arrival::End => Ok(None),
        }
    }

    pub(crate) fn only_response<T: Message + Default>(
        mut self,
        timeout: Duration,
    ) -> Result<T, Status> {
        let mut response = None;
        while let Some(part) = self.next_part(timeout)? {
            response.get_or_insert_with(T::default).merge(part).map_err(Status::broken)?;
        }
        response.ok_or_else(|| Status::broken("the response is empty"))
    }

    fn receive(&mut self, wait: Duration) -> Result<Arrival, Status> {
        loop {
            if let Some(part) = self.buffer.split_part() {
                return Ok(Arrival::Part(part));
            }

            let Some(body) = &mut self.body else {
                let Some(response) = self.channel.wait(wait, &mut self.response)? else {
                    return Ok(Arrival::Silence);
                };
                let (head, body) = response.into_parts();
                self.body = Some(body);

                // A call that fails before its first message has its status in the headers.
                if head.headers.contains_key("grpc-status") || !head.status.is_success() {
                    return Status::of(&head.headers).map(|()| Arrival::End);
                }
                continue;
            };

            match self.channel.wait(wait, async { body.data().await.transpose() })? {
                None => return Ok(Arrival::Silence),
                Some(Some(data)) => {
                    body.flow_control().release_capacity(data.len()).map_err(Status::broken)?;
                    self.buffer.arrived.extend_from_slice(&data);
                }
                Some(None) => {
                    let trailers = self.channel.wait(wait, body.trailers())?;
                    Status::of(&trailers.flatten().unwrap_or_default())?;
                    if self.is_within_response() {
                        return Err(Status::broken("the response is truncated"));
                    }
                    return Ok(Arrival::End);
                }
            }
        }
    }
}

/// Cuts the bytes of a stream into parts.
#[derive(Debug, Default)]
struct MessageBuffer {
    arrived: BytesMut,
    /// How much of the current message has not been returned. `None` between two messages.
    remaining_bytes: Option<usize>,
}

impl MessageBuffer {
    /// Removes the complete fields of the current message.
    fn split_part(&mut self) -> Option<Bytes> {
        if self.remaining_bytes.is_none() {
            self.remaining_bytes = Some(self.arrived.get(1..PREFIX_BYTES)?.get_u32() as usize);
            self.arrived.advance(PREFIX_BYTES);
        }

        let remaining_bytes = self.remaining_bytes?;
        if remaining_bytes <= self.arrived.len() {
            self.remaining_bytes = None;
            return Some(self.arrived.split_to(remaining_bytes).freeze());
        }

        let mut rest = &self.arrived[..];
        let mut complete_bytes = 0;
        while let Ok((tag, wire_type)) = decode_key(&mut rest)
            && skip_field(wire_type, tag, &mut rest, DecodeContext::default()).is_ok()
        {
            complete_bytes = self.arrived.len() - rest.len();
        }

        self.remaining_bytes = Some(remaining_bytes - complete_bytes);
        (complete_bytes > 0).then(|| self.arrived.split_to(complete_bytes).freeze())
    }
}

#[cfg(test)]
mod tests {
    use etcd_messages::{KeyValue, RangeResponse};

    use super::*;

    #[test]
    fn a_response_is_read_pair_by_pair_wherever_the_network_cuts_it() {
        let pair = KeyValue { value: vec![7; 200].into(), ..KeyValue::default() };
        let sent = RangeResponse { kvs: vec![pair; 9], more: true, count: 300, header: None };
        let length = u32::try_from(sent.encoded_len()).unwrap().to_be_bytes();
        let bytes = [&[0], &length[..], &sent.encode_to_vec()].concat().repeat(2);

        for chunk_bytes in [1, 3, 206, 1000, bytes.len()] {
            let mut buffer = MessageBuffer::default();
            let mut current = RangeResponse::default();
            let mut received = Vec::new();
            for chunk in bytes.chunks(chunk_bytes) {
                buffer.arrived.extend_from_slice(chunk);
                while let Some(part) = buffer.split_part() {
                    current.merge(part).unwrap();
                    if buffer.remaining_bytes.is_none() {
                        received.push(std::mem::take(&mut current));
                    }
                }
                assert!(buffer.arrived.len() < 210);
            }
            assert_eq!(received, [sent.clone(), sent.clone()]);
        }
    }
}
