//! gRPC over HTTP/2: each message has its length before it, and the status comes last, as trailers.
//!
//! This is all that etcd's clients use of gRPC. Messages are not compressed, as with etcd itself.

use std::fmt::Write;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, Response, StatusCode};
use kv_proto::LimitKind;
use prost::Message;
use prost::bytes::{Buf, BufMut, BytesMut};

use super::status::{Code, Result, Status};
use crate::body::Body;
use crate::http2::Exceeded;
use crate::incoming::Incoming;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The largest message of a client: etcd allows requests of 1.5 MiB and half a MiB around them.
const MAX_MESSAGE_BYTES: usize = 2 << 20;

/// The bytes before each message: whether it is compressed, and its length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The parts of a request that are kept while it is carried out.
#[derive(Debug)]
pub(crate) struct Call {
    pub(super) path: PathAndQuery,
    pub(super) timeout: Option<Duration>,
    /// The client wants an error at once if there is no leader. Others wait for one.
    pub(super) needs_leader: bool,
    pub(super) messages: Messages,
}

impl Call {
    pub(crate) fn new(request: Request<Incoming>) -> Self {
        let (head, body) = request.into_parts();
        let path = head.uri.into_parts().path_and_query;
        Self {
            path: path.unwrap_or_else(|| PathAndQuery::from_static("/")),
            timeout: timeout(&head.headers),
            needs_leader: head.headers.get("hasleader").is_some_and(|value| value == "true"),
            messages: Messages::new(body),
        }
    }
}

/// Returns true if a request with these headers is one of gRPC.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    kind.is_some_and(|kind| kind.starts_with(GRPC.as_bytes()))
}

/// Returns how long the client waits, if it says so: a number of up to 8 digits, and its unit.
fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u32 = number.parse().ok()?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number)
}

/// Encodes a message with its prefix.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + length);
    out.put_u8(0);
    // Answers are limited to much less than 4 GiB.
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // The buffer grows, so that it is never too small.
    let _ = message.encode(&mut out);
    out.freeze()
}

/// Decodes a message without its prefix.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M> {
    M::decode(message).map_err(|why| {
        let text = format!("grpc: failed to unmarshal the received message: {why}");
        Status::with_text(Code::Internal, text)
    })
}

/// Builds the answer to a request with one answer.
pub(crate) fn answer(result: Result<Bytes>) -> Response<Body> {
    match result {
        Ok(message) => respond(Body::Message(message, trailers(Ok(())))),
        Err(status) => {
            // Without a message, the status is a part of the head.
            let mut response = respond(Body::EMPTY);
            response.headers_mut().extend(trailers(Err(status)));
            response
        }
    }
}

/// Returns the whole answer to a request that HTTP/2 has no room for, if it is one of gRPC.
pub(crate) fn explain_refusal(exceeded: Exceeded, request: &HeaderMap) -> Option<HeaderMap> {
    if !is_grpc(request) {
        return None;
    }
    let error = match exceeded {
        Exceeded::Streams(limit) => LimitKind::Streams.reached(limit as u64),
        Exceeded::MemoryBytes(limit) => LimitKind::ResponseMemory.reached(limit as u64),
    };
    let status = Status { code: Code::ResourceExhausted, ..error.into() };
    Some(answer(Err(status)).into_parts().0.headers)
}

/// Builds the head of any answer.
pub(crate) fn respond(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

/// Returns the end of an answer.
pub(crate) fn trailers(result: Result<()>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    match result {
        Ok(()) => _ = trailers.insert(GRPC_STATUS, HeaderValue::from_static("0")),
        Err(Status { code, message }) => {
            trailers.insert(GRPC_STATUS, HeaderValue::from(code as u16));
            if let Ok(message) = HeaderValue::from_str(&escaped(&message)) {
                trailers.insert(GRPC_MESSAGE, message);
            }
        }
    }
    trailers
}

/// Writes everything but printable ASCII as `%` and its bytes in hexadecimal, as gRPC asks for.
fn escaped(message: &str) -> String {
    let mut out = String::with_capacity(message.len());
    for byte in message.bytes() {
        if matches!(byte, b' '..=b'~') && byte != b'%' {
            out.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

/// The messages of a request, as they arrive.
#[derive(Debug)]
pub(crate) struct Messages {
    body: Incoming,
    /// What has arrived of the next message, and perhaps more.
    arrived: Arrived,
    /// The size of the latest message. Its caller is done with it when it asks for the next one.
    held_bytes: usize,
}

impl Messages {
    pub(crate) fn new(body: Incoming) -> Self {
        Self { body, arrived: Arrived::default(), held_bytes: 0 }
    }

    /// Returns the next message, or `None` after the last one. Loses nothing if it is cancelled.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.held_bytes > 0 {
            self.body.release(std::mem::take(&mut self.held_bytes));
        }
        loop {
            if let Some(message) = self.arrived.take(MAX_MESSAGE_BYTES)? {
                self.held_bytes = PREFIX_BYTES + message.len();
                return Ok(Some(message));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.arrived.push(data);
                    }
                }
                // The client has closed the connection, so this answer is never read.
                Some(Err(_)) => return Err(Status::new(Code::Cancelled, "context canceled")),
                None if self.arrived.is_empty() => return Ok(None),
                None => return Err(Status::new(Code::Internal, "unexpected EOF")),
            }
        }
    }

    /// Returns the only message.
    pub(crate) async fn only(&mut self) -> Result<Bytes> {
        let message = self.next().await?;
        message.ok_or(Status::new(Code::Internal, "the request has no message"))
    }
}

/// Bytes that have arrived. Most messages arrive whole, and are not copied then.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    /// The latest piece, as long as nothing came before it.
    first: Bytes,
    /// All pieces, otherwise.
    joined: BytesMut,
}

impl Arrived {
    fn is_empty(&self) -> bool {
        self.first.is_empty() && self.joined.is_empty()
    }

    pub(crate) fn push(&mut self, data: Bytes) {
        if self.is_empty() {
            self.first = data;
            return;
        }
        self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        self.joined.extend_from_slice(&data);
    }

    /// Takes the next message, if all of it is there.
    pub(crate) fn take(&mut self, max_bytes: usize) -> Result<Option<Bytes>> {
        let held: &[u8] = if self.joined.is_empty() { &self.first } else { &self.joined };
        let Some((&[is_compressed, a, b, c, d], rest)) = held.split_first_chunk() else {
            return Ok(None);
        };
        if is_compressed != 0 {
            let text = "grpc: compressed messages are not supported by this server";
            return Err(Status::new(Code::Unimplemented, text));
        }
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > max_bytes {
            let text = format!("grpc: received message larger than max ({length} vs. {max_bytes})");
            return Err(Status::with_text(Code::ResourceExhausted, text));
        }
        if rest.len() < length {
            return Ok(None);
        }
        let mut message = if self.joined.is_empty() {
            self.first.split_to(PREFIX_BYTES + length)
        } else {
            self.joined.split_to(PREFIX_BYTES + length).freeze()
        };
        message.advance(PREFIX_BYTES);
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_however_they_arrive() {
        let mut sent = Vec::new();
        for message in [b"first".as_slice(), b"", b"the third"] {
            sent.extend([0, 0, 0, 0, u8::try_from(message.len()).unwrap()]);
            sent.extend_from_slice(message);
        }
        for piece_bytes in 1..=sent.len() {
            let (mut arrived, mut found) = (Arrived::default(), Vec::new());
            for piece in sent.chunks(piece_bytes) {
                arrived.push(Bytes::copy_from_slice(piece));
                while let Some(message) = arrived.take(MAX_MESSAGE_BYTES).unwrap() {
                    found.push(message);
                }
            }
            assert_eq!(found, [b"first".as_slice(), b"", b"the third"], "{piece_bytes}");
            assert!(arrived.is_empty());
        }
    }

    #[test]
    fn a_long_message_is_refused_before_it_arrives() {
        let mut arrived = Arrived::default();
        arrived.push(Bytes::from_static(&[0, 0, 32, 0, 1]));
        let refused = arrived.take(MAX_MESSAGE_BYTES).unwrap_err();
        assert_eq!(refused.code, Code::ResourceExhausted);
        assert_eq!(refused.message, "grpc: received message larger than max (2097153 vs. 2097152)");
    }

    #[test]
    fn statuses_are_ascii() {
        let status = Status::with_text(Code::Unknown, "50 % für\nalle".to_owned());
        let trailers = trailers(Err(status));
        assert_eq!(trailers["grpc-status"], "2");
        assert_eq!(trailers["grpc-message"], "50 %25 f%C3%BCr%0Aalle");
    }

    #[test]
    fn timeouts_have_units() {
        let timeout = |text| {
            timeout(&HeaderMap::from_iter([(
                HeaderName::from_static("grpc-timeout"),
                HeaderValue::from_static(text),
            )]))
        };
        assert_eq!(timeout("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(timeout("99999999H"), Some(Duration::from_hours(99_999_999)));
        assert_eq!([timeout("5"), timeout("x"), timeout(""), timeout("5x")], [None; 4]);
    }
}
