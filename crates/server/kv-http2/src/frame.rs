//! Frames (RFC 9113, sections 4 and 6).
//!
//! ```text
//! length: 3 bytes | kind: 1 | flags: 1 | stream: 4 | payload
//! ```

/// Names a stream. Those of clients are odd and rise; 0 is the connection.
pub(crate) type StreamId = u32;

/// The first bytes of a client.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const HEADER_BYTES: usize = 9;

/// The largest payload that both ends take without an agreement.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 16 << 10;

/// The highest bit of stream ids and of window sizes is reserved.
pub(crate) const MAX_NUMBER: u32 = (1 << 31) - 1;

// Kinds.
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

// Flags.
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const ACK: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const HAS_PRIORITY: u8 = 0x20;

// Settings.
pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
pub(crate) const ENABLE_PUSH: u16 = 2;
pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;
pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// Returns true if the beginning of an HTTP/2 connection has the beginning of a request.
pub fn has_request(input: &[u8]) -> bool {
    let mut at = PREFACE.len();
    while let Some(&[high, middle, low, kind, ..]) = input.get(at..) {
        if kind == HEADERS {
            return true;
        }
        at += HEADER_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
    }
    false
}

/// Why a stream or a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    NoError = 0,
    ProtocolError = 1,
    InternalError = 2,
    FlowControlError = 3,
    StreamClosed = 5,
    FrameSizeError = 6,
    /// The request was not executed, so the client may retry it.
    RefusedStream = 7,
    CompressionError = 9,
    /// A limit was exceeded. Clients of gRPC report "resource exhausted".
    EnhanceYourCalm = 11,
}

/// A mistake of the client that ends its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Violation(pub(crate) Code, pub(crate) &'static str);

/// A frame whose length and stream are possible for its kind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) kind: u8,
    flags: u8,
    pub(crate) stream: StreamId,
    pub(crate) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Removes the first frame from `input`, if all of it is there.
    pub(crate) fn take(input: &mut &'a [u8]) -> Result<Option<Self>, Violation> {
        let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [high, middle, low, kind, flags, stream @ ..] = *header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let stream = u32::from_be_bytes(stream) & MAX_NUMBER;

        let (has_right_stream, has_right_length) = match kind {
            DATA | HEADERS | CONTINUATION => (stream != 0, true),
            PRIORITY => (stream != 0, length == 5),
            RST_STREAM => (stream != 0, length == 4),
            SETTINGS if flags & ACK != 0 => (stream == 0, length == 0),
            SETTINGS => (stream == 0, length.is_multiple_of(6)),
            PUSH_PROMISE => (false, true),
            PING => (stream == 0, length == 8),
            GOAWAY => (stream == 0, length >= 8),
            WINDOW_UPDATE => (true, length == 4),
            _ => (true, true),
        };
        if !has_right_stream {
            return Err(Violation(Code::ProtocolError, "a frame is not allowed on its stream"));
        }
        if !has_right_length || length > MAX_PAYLOAD_BYTES {
            return Err(Violation(Code::FrameSizeError, "invalid frame length"));
        }

        let Some((payload, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        *input = rest;
        Ok(Some(Self { kind, flags, stream, payload }))
    }

    pub(crate) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload of `DATA` or `HEADERS` without padding and priority.
    pub(crate) fn content(&self) -> Result<&'a [u8], Violation> {
        let mut start = 0;
        let mut padding = 0;
        if self.has(PADDED) {
            start = 1;
            padding = self.payload.first().copied().map_or(0, usize::from);
        }
        if self.kind == HEADERS && self.has(HAS_PRIORITY) {
            // The priority is a stream dependency of four bytes, and a weight of one.
            start += 5;
        }

        let end = self.payload.len().checked_sub(padding);
        let content = end.and_then(|end| self.payload.get(start..end));
        content.ok_or(Violation(Code::ProtocolError, "a frame is shorter than its padding"))
    }

    /// Returns the number at the beginning of the payload.
    pub(crate) fn number(&self) -> u32 {
        self.payload.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes) & MAX_NUMBER)
    }
}

/// Appends a frame of at most [`MAX_PAYLOAD_BYTES`].
pub(crate) fn put(out: &mut Vec<u8>, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
    let [.., high, middle, low] = payload.len().to_be_bytes();
    let [first, second, third, fourth] = stream.to_be_bytes();
    out.reserve(HEADER_BYTES + payload.len());
    out.extend_from_slice(&[high, middle, low, kind, flags, first, second, third, fourth]);
    out.extend_from_slice(payload);
}
