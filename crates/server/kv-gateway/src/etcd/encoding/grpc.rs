//! gRPC over HTTP/2: each message has its length before it, and the status comes last, as trailers.
//!
//! This is all that etcd's clients use of gRPC. Requests may be compressed with gzip. Responses are
//! never compressed, which every client accepts.

use std::fmt::Write;
use std::io::{self, Read};
use std::time::Duration;

use flate2::bufread::GzDecoder;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{Method, Response, StatusCode};
use kv_http2::{Body, Exceeded, Fields, Head, StreamHandle, WaitLimit};
use kv_proto::LimitKind;
use prost::Message;
use prost::bytes::{Buf, BytesMut};

use crate::calls::Calls;
use crate::etcd::basics::status::{Code, Result, Status};
use crate::message_limit::MessageLimit;
use crate::node::Node;
use crate::upload::UploadError;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const HINT: HeaderName = HeaderName::from_static("hint");
const GRPC_ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");

/// The bytes before each message: whether it is compressed, and its length.
pub(crate) const PREFIX_BYTES: usize = 5;

const SPLIT: &str = "split the request, or raise max-request-bytes";

const CANCELLED: Status = Status::new(Code::Cancelled, "context canceled");

/// With this code, etcd's Go client resumes a watch, at another member if it knows one.
const NO_MEMORY_FOR_STREAM: Status = Status::new(
    Code::Unavailable,
    "etcdserver: the node has no memory for another stream or lock wait of this connection: use \
     another node, add memory, or raise max-answer-memory",
);

/// The conditions under which a client wants its call to fail rather than wait.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallLimits {
    pub(crate) timeout: Option<Duration>,
    /// The client wants an error immediately if there is no leader. Others wait for one.
    pub(crate) needs_leader: bool,
}

/// The parts of a request that are kept while it is executed.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) path: PathAndQuery,
    /// An error if the headers are malformed.
    pub(crate) limits: Result<CallLimits>,
    pub(crate) messages: Messages,
}

impl Call {
    pub(crate) fn new<N: Node>(
        Head { path, fields, .. }: Head,
        body: StreamHandle,
        calls: &Calls<N>,
    ) -> Self {
        let needs_leader = fields.get("hasleader").is_some_and(|value| value == "true");
        let timeout = timeout(fields.get("grpc-timeout").map(|it| &**it), Code::Internal);
        let wait_limit = calls.wait_limit(timeout.as_ref().ok().copied().flatten());

        Self {
            path,
            limits: timeout.map(|timeout| CallLimits { timeout, needs_leader }),
            messages: Messages::new(body, &fields, calls.message_limit(), wait_limit),
        }
    }

    pub(crate) fn stream(&self) -> &StreamHandle {
        &self.messages.body
    }

    /// Restores a call whose message was only [peeked at](Messages::peek_only).
    pub(crate) fn again(path: &'static str, limits: CallLimits, body: StreamHandle) -> Self {
        // The message was admitted, and may have been applied, so a lower limit must not reject it.
        // It has its memory already.
        let messages =
            Messages::new(body, &Fields::default(), MessageLimit::HIGHEST, WaitLimit::default());
        Self { path: PathAndQuery::from_static(path), limits: Ok(limits), messages }
    }
}

/// Returns whether a request is a gRPC call. Proxies and caches may repeat other methods than POST.
pub(crate) fn is_grpc(head: &Head) -> bool {
    head.method == Method::POST && has_grpc_type(&head.fields)
}

/// Checks the content type. `application/grpc-web` is another protocol, and does not match.
fn has_grpc_type(fields: &Fields) -> bool {
    let suffix = fields.get("content-type").and_then(|kind| kind.strip_prefix(GRPC.as_bytes()));
    matches!(suffix, Some([] | [b'+' | b';', ..]))
}

/// Returns how long the client waits, if it has sent a `grpc-timeout`. Fails with `code` if that is
/// malformed.
pub(crate) fn timeout(value: Option<&[u8]>, code: Code) -> Result<Option<Duration>> {
    let Some(value) = value else { return Ok(None) };
    str::from_utf8(value).ok().and_then(parse_timeout).map(Some).ok_or_else(|| {
        let value = String::from_utf8_lossy(value);
        let text = format!(
            "malformed grpc-timeout {value:?}: expected up to 8 digits and a unit (H, M, S, m, u \
             or n)"
        );
        Status::with_text(code, text)
    })
}

fn parse_timeout(text: &str) -> Option<Duration> {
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

/// Encodes a message, with its prefix.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = Vec::with_capacity(PREFIX_BYTES + length);
    // Responses are limited to much less than 4 GiB.
    out.extend_from_slice(&prefix(u32::try_from(length).unwrap_or(u32::MAX)));
    // Encoding into a vector cannot fail.
    let _ = message.encode(&mut out);
    out.into()
}

/// Returns the prefix of an uncompressed message with this length.
pub(crate) fn prefix(length: u32) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = length.to_be_bytes();
    [0, a, b, c, d]
}

pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M> {
    M::decode(message).map_err(malformed)
}

pub(crate) fn malformed(why: impl std::fmt::Display) -> Status {
    let text = format!("grpc: failed to unmarshal the received message: {why}");
    Status::with_text(Code::Internal, text)
}

/// Builds the HTTP response to a unary call.
pub(crate) fn unary_response(result: Result<Bytes>) -> Response<Body> {
    match result {
        Ok(message) => Response::new(Body::Message(message)),
        Err(status) => {
            // Without a message, the status is a part of the head.
            let mut response = respond(Body::EMPTY);
            if status.code == Code::Unimplemented {
                // This is how a client tells an unknown compression from an unknown method.
                let gzip = HeaderValue::from_static("gzip");
                response.headers_mut().insert(GRPC_ACCEPT_ENCODING, gzip);
            }
            response.headers_mut().extend(trailers(Err(status)));
            response
        }
    }
}

/// Returns the response to a call that no node can execute, for this reason.
pub(crate) fn grpc_unavailable(reason: String) -> Response<Body> {
    unary_response(Err(Status::with_text(Code::Unavailable, reason)))
}

/// Returns the headers that reject a request which exceeds a limit of HTTP/2, if it is a gRPC call.
pub(crate) fn explain_rejection(exceeded: Exceeded, request: &Fields) -> Option<HeaderMap> {
    if !has_grpc_type(request) {
        return None;
    }

    let reached = |kind: LimitKind, limit: usize| Status {
        code: Code::ResourceExhausted,
        ..kind.reached(limit as u64).into()
    };
    let status = match exceeded {
        Exceeded::Streams(limit) => reached(LimitKind::Streams, limit),
        Exceeded::MemoryBytes(limit) => reached(LimitKind::ResponseMemory, limit),
        Exceeded::LongStreams => NO_MEMORY_FOR_STREAM,
        Exceeded::HeadBytes(limit) => {
            let text = format!("grpc: the request's metadata exceeds the limit of {limit} bytes");
            Status::with_text(Code::ResourceExhausted, text)
        }
    };

    let (head, _) = unary_response(Err(status)).into_parts();
    Some(head.headers)
}

pub(crate) fn respond(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

pub(crate) fn trailers(result: Result<()>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    match result {
        Ok(()) => _ = trailers.insert(GRPC_STATUS, HeaderValue::from_static("0")),
        Err(Status { code, message, hint }) => {
            trailers.insert(GRPC_STATUS, HeaderValue::from(code as u16));
            if let Ok(message) = HeaderValue::from_str(&escaped(&message)) {
                trailers.insert(GRPC_MESSAGE, message);
            }
            if let Some(Ok(hint)) = hint.map(|hint| HeaderValue::from_str(&escaped(&hint))) {
                trailers.insert(HINT, hint);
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
    body: StreamHandle,
    /// What has arrived of the next message, and perhaps more.
    buffered: Buffered,
    /// The size of the latest message. Its caller is done with it when it asks for the next one.
    held_bytes: usize,
    encoding: Encoding,
    has_content_length: bool,
    limit: MessageLimit,
    wait_limit: WaitLimit,
}

/// How the messages that are marked as compressed are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Identity,
    Gzip,
    Unknown,
}

impl Messages {
    fn new(
        body: StreamHandle,
        fields: &Fields,
        limit: MessageLimit,
        wait_limit: WaitLimit,
    ) -> Self {
        let encoding = match fields.get("grpc-encoding").map(|it| &**it) {
            None | Some(b"identity") => Encoding::Identity,
            Some(b"gzip") => Encoding::Gzip,
            Some(_) => Encoding::Unknown,
        };
        let has_content_length = fields.get("content-length").is_some();

        Self {
            body,
            buffered: Buffered::default(),
            held_bytes: 0,
            encoding,
            has_content_length,
            limit,
            wait_limit,
        }
    }

    /// Passes the message to `look`, if the request is complete and has exactly one uncompressed
    /// message. The message can still be read afterwards.
    pub(crate) fn peek_only<T>(&self, look: impl FnOnce(Bytes) -> Option<T>) -> Option<T> {
        self.body.peek_whole(|mut content| {
            let length = u32::try_from(content.len().checked_sub(PREFIX_BYTES)?).ok()?;
            if !content.starts_with(&prefix(length)) {
                return None;
            }

            content.advance(PREFIX_BYTES);
            look(content)
        })
    }

    /// Returns the next message, or `None` after the last one. Loses nothing if it is cancelled.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.held_bytes > 0 {
            self.body.release(std::mem::take(&mut self.held_bytes));
            if self.encoding == Encoding::Gzip {
                // One read can bring dozens of messages that each take milliseconds to expand.
                tokio::task::yield_now().await;
            }
        }

        let max_bytes = self.limit.protobuf_bytes();
        loop {
            let announced_bytes = self.buffered.announced_bytes(max_bytes)?.unwrap_or(0);
            if let Some(whole) = self.buffered.held().get(..announced_bytes) {
                let bytes = announced_bytes + expanded_bytes(whole).min(max_bytes);
                self.body.reserve(bytes, &mut self.wait_limit).await.map_err(UploadError::from)?;
            }

            if let Some((flag, message)) = self.buffered.take(max_bytes)? {
                self.held_bytes = announced_bytes;
                let message = if flag == 0 { message } else { self.expand(flag, &message)? };
                return Ok(Some(message));
            }

            self.buffered.free_taken();
            match self.body.data(announced_bytes, &mut self.wait_limit).await {
                Some(Ok(data)) => self.buffered.push(data),
                Some(Err(error)) => return Err(read_failure(error)),
                None if self.buffered.is_empty() => return Ok(None),
                None => return Err(Status::new(Code::Internal, "unexpected EOF")),
            }
        }
    }

    #[cold]
    fn expand(&mut self, flag: u8, compressed: &[u8]) -> Result<Bytes> {
        let message = decompress(flag, self.encoding, compressed, self.limit.protobuf_bytes())?;
        self.held_bytes += message.len();
        self.body.hold(message.len());
        Ok(message)
    }

    /// Returns the only message. Like etcd, it does not wait for the client to end its stream.
    pub(crate) async fn only(&mut self) -> Result<Bytes> {
        let message = self.next().await?;
        // The exception: only the end of the stream shows whether a content length is right.
        if self.has_content_length {
            Box::pin(self.body.discard()).await.map_err(read_failure)?;
        }
        message.ok_or(Status::new(Code::Internal, "the request has no message"))
    }
}

/// Returns the memory that decompressing a message with its prefix adds. Without this, a few bytes
/// on the wire would hold a thousand times as much unnoticed.
///
/// gzip ends with the expanded size (RFC 1952, section 2.3.1), and the decoder rejects a wrong one.
fn expanded_bytes(message: &[u8]) -> usize {
    match message {
        [1, .., a, b, c, d] => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
        _ => 0,
    }
}

fn read_failure(error: io::Error) -> Status {
    match UploadError::from(error) {
        // The client has closed the connection, so this response is never read.
        UploadError::Broken(_) => CANCELLED,
        error => error.into(),
    }
}

fn decompress(
    flag: u8,
    encoding: Encoding,
    mut compressed: &[u8],
    max_bytes: usize,
) -> Result<Bytes> {
    let failed = |why: &dyn std::fmt::Display| {
        let text = format!("grpc: failed to decompress the received message: {why}");
        Status::with_text(Code::Internal, text)
    };
    match (flag, encoding) {
        (1, Encoding::Gzip) => {}
        (1, Encoding::Identity) => return Err(failed(&"the request has no grpc-encoding")),
        (1, Encoding::Unknown) => {
            return Err(Status::new(Code::Unimplemented, "grpc: unknown grpc-encoding: use gzip"));
        }
        _ => return Err(failed(&format_args!("its compression flag is {flag}, not 0 or 1"))),
    }

    let mut message = Vec::new();
    let mut decoder = GzDecoder::new(&mut compressed).take(max_bytes as u64 + 1);
    decoder.read_to_end(&mut message).map_err(|why| failed(&why))?;
    if message.len() > max_bytes {
        let text =
            format!("grpc: received message after decompression larger than max {max_bytes}");
        return Err(Status::with_text(Code::ResourceExhausted, text).with_hint(&SPLIT));
    }
    if !compressed.is_empty() {
        return Err(failed(&"there are bytes after its end"));
    }

    message.shrink_to_fit();
    Ok(message.into())
}

/// Returns the error for a message above the limit, in the words of Go's gRPC.
pub(crate) fn too_large(length: usize, max_bytes: usize) -> Status {
    let text = format!("grpc: received message larger than max ({length} vs. {max_bytes})");
    Status::with_text(Code::ResourceExhausted, text).with_hint(&SPLIT)
}

/// Bytes that have arrived. Most messages arrive whole, and are not copied then.
#[derive(Debug, Default)]
pub(crate) struct Buffered {
    /// The latest piece, as long as nothing came before it.
    first: Bytes,
    /// All pieces, otherwise.
    joined: BytesMut,
    /// These buffers still share their memory with a message that was taken.
    has_taken: bool,
}

impl Buffered {
    fn is_empty(&self) -> bool {
        self.first.is_empty() && self.joined.is_empty()
    }

    pub(crate) fn push(&mut self, data: Bytes) {
        if self.is_empty() {
            self.first = data;
            return;
        }

        if self.joined.is_empty() {
            // Doubling from a power of two ends at the initial window, which an upload may hold for
            // as long as it waits. From another size, it could take twice as much.
            let bytes = self.first.len() + data.len();
            self.joined = BytesMut::with_capacity(bytes.next_power_of_two());
            self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        }
        self.joined.extend_from_slice(&data);
    }

    /// Frees the memory of earlier messages, which the budget no longer counts.
    pub(crate) fn free_taken(&mut self) {
        if self.has_taken {
            let rest = [&self.first[..], &self.joined[..]].concat();
            *self = Self { first: rest.into(), ..Self::default() };
        }
    }

    fn held(&self) -> &[u8] {
        if self.joined.is_empty() { &self.first } else { &self.joined }
    }

    /// Returns the size of the next message with its prefix, if that prefix is there.
    fn announced_bytes(&self, max_bytes: usize) -> Result<Option<usize>> {
        let Some(&[_, a, b, c, d]) = self.held().first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > max_bytes {
            return Err(too_large(length, max_bytes));
        }
        Ok(Some(PREFIX_BYTES + length))
    }

    /// Takes the next message with its compression flag, if all of it is there.
    pub(crate) fn take(&mut self, max_bytes: usize) -> Result<Option<(u8, Bytes)>> {
        let announced_bytes = self.announced_bytes(max_bytes)?;
        let Some(bytes) = announced_bytes.filter(|bytes| *bytes <= self.held().len()) else {
            return Ok(None);
        };

        let flag = self.held()[0];
        let mut message = if self.joined.is_empty() {
            self.first.split_to(bytes)
        } else {
            self.joined.split_to(bytes).freeze()
        };
        message.advance(PREFIX_BYTES);
        self.has_taken = true;
        Ok(Some((flag, message)))
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::bufread::GzEncoder;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;
    use crate::seeded;

    const MAX_MESSAGE_BYTES: usize = MessageLimit::DEFAULT.protobuf_bytes();

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut compressed = Vec::new();
        GzEncoder::new(plain, Compression::fast()).read_to_end(&mut compressed).unwrap();
        compressed
    }

    /// Returns the messages in `sent` up to the first error, and whether all of it was valid.
    fn receive(sent: &[u8], piece_bytes: usize) -> (Vec<Bytes>, bool) {
        let mut buffered = Buffered::default();
        let mut found = Vec::new();
        let mut take_all = |piece| {
            buffered.free_taken();
            buffered.push(Bytes::copy_from_slice(piece));
            while let Some((flag, it)) = buffered.take(MAX_MESSAGE_BYTES)? {
                found.push(if flag == 0 {
                    it
                } else {
                    decompress(flag, Encoding::Gzip, &it, MAX_MESSAGE_BYTES)?
                });
            }
            Ok::<_, Status>(())
        };
        let is_valid = sent.chunks(piece_bytes).try_for_each(&mut take_all).is_ok();
        (found, is_valid && buffered.is_empty())
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn any_framing_is_read_the_same_however_it_arrives(
            messages in vec((any::<bool>(), vec(0..4_u8, 0..60)), 1..4),
            changes in vec(any::<(Index, u8)>(), 1..4),
            piece_bytes in 1..40_usize,
        ) {
            let mut sent = Vec::new();
            for (is_compressed, plain) in &messages {
                let message = if *is_compressed { gzip(plain) } else { plain.clone() };
                sent.push(u8::from(*is_compressed));
                sent.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
                sent.extend(message);
            }

            let expected = messages.into_iter().map(|(_, plain)| plain.into()).collect();
            prop_assert_eq!(receive(&sent, piece_bytes), (expected, true));

            for (at, byte) in changes {
                *at.get_mut(&mut sent) = byte;
            }
            prop_assert_eq!(receive(&sent, piece_bytes), receive(&sent, sent.len()));
        }

        #[test]
        fn any_timeout_causes_no_panic(text in "[0-9+é-]{0,12}[HMSmuné]?") {
            parse_timeout(&text);
        }
    }

    #[test]
    fn a_compressed_message_is_limited_and_needs_its_encoding() {
        let code = |flag, encoding, sent: &[u8]| {
            decompress(flag, encoding, sent, MAX_MESSAGE_BYTES)
                .map(|it| it.len())
                .map_err(|status| status.code)
        };
        let zeros = |length| gzip(&vec![0; length]);

        assert_eq!(code(1, Encoding::Gzip, &zeros(MAX_MESSAGE_BYTES)), Ok(MAX_MESSAGE_BYTES));
        let bomb = zeros(MAX_MESSAGE_BYTES + 1);
        assert_eq!(code(1, Encoding::Gzip, &bomb), Err(Code::ResourceExhausted));

        let sent = zeros(9);
        assert_eq!(code(1, Encoding::Gzip, &sent[..sent.len() - 1]), Err(Code::Internal));
        let understated = [&sent[..sent.len() - 4], &[8, 0, 0, 0]].concat();
        assert_eq!(code(1, Encoding::Gzip, &understated), Err(Code::Internal));
        assert_eq!(code(1, Encoding::Gzip, &sent.repeat(2)), Err(Code::Internal));
        assert_eq!(code(2, Encoding::Gzip, &sent), Err(Code::Internal));
        assert_eq!(code(1, Encoding::Identity, &sent), Err(Code::Internal));
        assert_eq!(code(1, Encoding::Unknown, &sent), Err(Code::Unimplemented));
    }

    #[test]
    fn messages_are_found_however_they_arrive() {
        let mut sent = Vec::new();
        for message in [b"first".as_slice(), b"", b"the third"] {
            sent.extend([0, 0, 0, 0, u8::try_from(message.len()).unwrap()]);
            sent.extend_from_slice(message);
        }

        for piece_bytes in 1..=sent.len() {
            let mut buffered = Buffered::default();
            let mut found = Vec::new();
            for piece in sent.chunks(piece_bytes) {
                buffered.push(Bytes::copy_from_slice(piece));
                while let Some((_, message)) = buffered.take(MAX_MESSAGE_BYTES).unwrap() {
                    found.push(message);
                }
            }
            assert_eq!(found, [b"first".as_slice(), b"", b"the third"], "{piece_bytes}");
            assert!(buffered.is_empty());
        }
    }

    #[test]
    fn a_long_message_is_refused_before_it_arrives() {
        let mut buffered = Buffered::default();
        buffered.push(Bytes::from_static(&[0, 0, 32, 0, 1]));
        let refused = buffered.take(MAX_MESSAGE_BYTES).unwrap_err();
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
        let timeout = parse_timeout;
        assert_eq!(timeout("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(timeout("99999999H"), Some(Duration::from_hours(99_999_999)));
        assert_eq!([timeout("5"), timeout("x"), timeout(""), timeout("5x")], [None; 4]);
    }
}
