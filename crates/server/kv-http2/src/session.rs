//! [`Session`]: the streams of one connection, and the flow control of their responses.
//!
//! Sections refer to RFC 9113. A `Violation` is a connection error, and a `reset` is a stream error
//! (section 5.4).
//!
//! # Invariants
//!
//! 1. A stream is in `streams` from its head to the end of its response, or to its reset. If the
//!    server has reset it, later frames are dropped: they may have been in flight (section 5.1).
//! 2. `memory` has the `head_bytes` and `response_bytes` of all streams, and `inflow` counts
//!    their `upload`. Unsent content without `response_bytes` is [excess](crate::memory).
//! 3. A stream with unsent bytes and space in its own window is in `sendable`.
//!
//! # Window probes
//!
//! Go's gRPC sends a ping whenever it receives content, unless the last one is unacknowledged. It
//! enlarges its windows only if the bytes until the acknowledgement set a record for bandwidth.
//! Prompt acknowledgements cost both sides a wakeup for each response. They also let a quiet moment
//! set a record that a busy client never beats, so that its watches keep a small window.
//!
//! So this *probe* is acknowledged only when a window is used up, or another ping follows. The
//! client has no timeout for it. All other pings are acknowledged immediately (section 6.7).

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::mem::take;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hyper::body::{Buf, Bytes};
use hyper::{HeaderMap, StatusCode};
use kv_node::request_memory::{Exhausted, Login, SMALL_REQUEST_BYTES};
use tokio::task::AbortHandle;

use crate::blockage::Remedy;
use crate::frame::{self, Code, Frame, MAX_NUMBER, MAX_PAYLOAD_BYTES, StreamId, Violation};
use crate::head::{Fields, Head, MAX_HEAD_BYTES, PartialHead};
use crate::hpack::{Decoder, Encoder, GRPC_OK, GRPC_TYPE, Plain, plain};
use crate::inflow::{DEFAULT_WINDOW_BYTES, Inflow, Upload};
use crate::memory::{Exceeded, Memory, StreamKind};

/// Beyond this much output, the content of responses waits in its stream.
const FULL_OUTPUT_BYTES: usize = 128 << 10;

/// Beyond this much output, nothing is read: the client asks, or pings, and fetches no responses.
const MAX_OUTPUT_BYTES: usize = 2 * FULL_OUTPUT_BYTES;

/// The capacity that an empty output keeps.
const KEPT_OUTPUT_BYTES: usize = 4 << 10;

/// The memory of a stream with its task, roughly.
const STREAM_BYTES: usize = 4 << 10;

/// Content of this size is never dropped, so a busy client keeps renewing its leases. It adds
/// little to the memory for which its stream was admitted.
const SHORT_CONTENT_BYTES: usize = 1 << 10;

/// In each such interval, a client must read as much as one part in this many of its excess.
pub(crate) const EXCESS_INTERVAL: Duration = Duration::from_secs(4);
const EXCESS_PARTS: usize = 16;

/// How many more requests may be reset than are answered, besides all that may be open at a time.
const MAX_EARLY_RESETS: usize = 10_000;

/// How many frames of settings one read may contain. Each can change the window of every stream.
const MAX_SETTINGS: usize = 32;

/// How many frames one field block may have: up to 64 MiB, of which little is kept.
const MAX_BLOCK_FRAMES: usize = 4096;

/// The reason in the `GOAWAY` of a graceful shutdown.
pub(crate) const STOPPING: &str =
    "the node is starting or shutting down, or has too many connections";

/// The payloads of pings, which tell their acknowledgements apart.
const STOP_PING: [u8; 8] = [0; 8];
const KEEPALIVE_PING: [u8; 8] = [1; 8];
const BLOCKAGE_PING: [u8; 8] = [2; 8];

/// The payload by which Go's gRPC recognizes its window probe.
pub(crate) const WINDOW_PROBE: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];

const WINDOW_TOO_LARGE: Violation = Violation(Code::FlowControlError, "a window exceeds 2 GiB");

/// Beyond these, requests are rejected.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub streams: usize,
    /// The limit that the client learns at the start, and at which it queues its requests.
    pub advertised_streams: Option<u32>,
    pub memory_bytes: usize,
    /// Returns the fields of a response that explains why a request with these fields is rejected.
    /// Without one, the request is reset.
    pub explain: fn(Exceeded, &Fields) -> Option<HeaderMap>,
    pub kind_of: fn(&Head) -> StreamKind,
}

#[derive(Debug)]
pub(crate) struct Session {
    expected: Expected,
    streams: BTreeMap<StreamId, Stream>,
    /// The highest stream that the client has opened.
    last_stream: StreamId,
    /// The highest stream that the server has reset or ignored. The client knows that all closed
    /// streams above it are closed.
    last_abandoned: StreamId,
    /// The client was told to open no further stream.
    is_stop_announced: bool,
    /// No further stream is served.
    is_going_away: bool,
    early_resets: usize,
    memory: Memory,
    limits: Limits,

    decoder: Decoder,
    inflow: Inflow,
    sent_settings: u64,
    acknowledged_settings: u64,

    encoder: Encoder,
    block: Vec<u8>,
    /// The bytes that the client still takes on all streams together.
    window_bytes: i64,
    initial_window_bytes: i64,
    /// The window probe that is not acknowledged yet.
    probe: Option<[u8; 8]>,
    /// Streams that wait for their turn to send.
    sendable: VecDeque<StreamId>,
    /// The content that has left `sendable` since the last check. `None` while there is no excess.
    sent_since_excess_bytes: Option<usize>,
    output: Vec<u8>,
    is_socket_full: bool,
    /// The task that writes the output.
    connection: Option<Waker>,
}

/// The next input of a correct client.
#[derive(Debug, Default)]
enum Expected {
    Preface,
    Settings,
    #[default]
    AnyFrame,
    Continuation(Box<Block>),
}

/// Whether header fields are the last that the server sends on their stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndStream {
    Yes,
    No,
}

/// Header fields, which may come in several frames.
#[derive(Debug)]
struct Block {
    stream: StreamId,
    is_last: bool,
    head: PartialHead,
    frames: usize,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Stream {
    task: Option<AbortHandle>,

    /// Content of the request that was not read yet.
    unread: Vec<u8>,
    is_request_complete: bool,
    /// The rest of the content length, if the request has one.
    missing_bytes: Option<u64>,
    reader: Option<Waker>,
    head_bytes: usize,

    upload: Upload,
    /// Content was dropped for lack of memory. The task learns that only if it reads on, so a
    /// request that it is executing is not affected.
    has_lost_content: bool,

    has_response: bool,
    kind: StreamKind,
    unsent: Bytes,
    /// The same content was unsent at the last check of the excess.
    is_overdue: bool,
    /// The bytes that the client still takes. Its settings can make this negative.
    window_bytes: i64,
    is_in_sendable: bool,
    /// The stream does not wait for the turns of the others.
    is_urgent: bool,
    writer: Option<Waker>,
    response_bytes: usize,
}

type Requests = Vec<(StreamId, Head)>;

// The connection as a whole.
impl Session {
    pub(crate) fn new(memory: Memory, limits: Limits) -> Self {
        let head_bytes = (frame::MAX_HEADER_LIST_SIZE, MAX_HEAD_BYTES);
        // `limits.streams` is not advertised: clients would wait at it without a message.
        let streams = limits.advertised_streams.map(|count| (frame::MAX_CONCURRENT_STREAMS, count));
        let settings = settings_payload([head_bytes].into_iter().chain(streams));

        let mut output = Vec::new();
        frame::put(&mut output, frame::SETTINGS, 0, 0, &settings);
        let window_bytes = DEFAULT_WINDOW_BYTES.cast_signed() as i64;

        Self {
            expected: Expected::Preface,
            streams: BTreeMap::new(),
            last_stream: 0,
            last_abandoned: 0,
            is_stop_announced: false,
            is_going_away: false,
            early_resets: 0,
            inflow: Inflow::new(memory.requests().clone(), memory.buffers),
            sent_settings: 1,
            acknowledged_settings: 0,
            memory,
            limits,
            decoder: Decoder::new(),
            encoder: Encoder::default(),
            block: Vec::new(),
            window_bytes,
            initial_window_bytes: window_bytes,
            probe: None,
            sendable: VecDeque::new(),
            sent_since_excess_bytes: None,
            output,
            is_socket_full: false,
            connection: None,
        }
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    pub(crate) fn output(&self) -> &[u8] {
        &self.output
    }

    /// Wakes a task when there is more output.
    pub(crate) fn wake_for_output(&mut self, waker: &Waker) {
        self.connection.get_or_insert_with(|| waker.clone());
    }

    /// Notes that the socket has taken the first bytes of the output.
    pub(crate) fn on_written(&mut self, count: usize) {
        self.output.drain(..count);
        self.memory.written.add(count);
        if self.output.is_empty() {
            self.is_socket_full = false;
            self.send_waiting();
        }
        if self.output.is_empty() {
            self.output.shrink_to(KEPT_OUTPUT_BYTES);
        }
    }

    /// Notes that the socket takes no more. Until it does, responses stay with their senders, which
    /// then produce no further ones.
    pub(crate) fn on_socket_full(&mut self) {
        self.is_socket_full = true;
    }

    /// Returns whether the output is full, although the socket may take more.
    pub(crate) fn needs_flush(&self) -> bool {
        !self.is_socket_full && self.output.len() >= self.full_output_bytes()
    }

    fn full_output_bytes(&self) -> usize {
        self.memory.buffers.limit(FULL_OUTPUT_BYTES)
    }

    pub(crate) fn takes_input(&self) -> bool {
        self.output.len() < MAX_OUTPUT_BYTES
    }

    /// Returns the stream whose head is incomplete, or 0 during the handshake.
    pub(crate) fn awaited_head(&self) -> Option<StreamId> {
        match &self.expected {
            Expected::Preface | Expected::Settings => Some(0),
            Expected::Continuation(block) => Some(block.stream),
            Expected::AnyFrame => None,
        }
    }

    pub(crate) fn has_acknowledged_settings(&self) -> bool {
        self.acknowledged_settings > 0
    }

    pub(crate) fn ping(&mut self) {
        self.put(frame::PING, 0, 0, &KEEPALIVE_PING);
    }

    /// Tells the client to open no further stream, without rejecting those in flight (RFC 9113,
    /// section 6.8). All of them have arrived when the ping is acknowledged.
    pub(crate) fn announce_stop(&mut self) {
        if !self.is_going_away {
            self.is_stop_announced = true;
            self.put_go_away(MAX_NUMBER, Code::NoError, STOPPING);
            self.put(frame::PING, 0, 0, &STOP_PING);
        }
    }

    /// Tells the client that later streams are not served, so that it may retry them elsewhere.
    pub(crate) fn go_away(&mut self, code: Code, reason: &str) {
        // A second GOAWAY would name a later stream.
        if !std::mem::replace(&mut self.is_going_away, true) {
            self.put_go_away(self.last_stream, code, reason);
        }
    }

    fn put_go_away(&mut self, last_stream: StreamId, code: Code, reason: &str) {
        let numbers = [last_stream, code as u32].map(u32::to_be_bytes);
        self.put(frame::GOAWAY, 0, 0, &[numbers.as_flattened(), reason.as_bytes()].concat());
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.is_going_away && self.streams.is_empty()
    }

    pub(crate) fn close_streams(&mut self) {
        while let Some((&id, _)) = self.streams.first_key_value() {
            self.cancel(id);
        }
    }

    fn put(&mut self, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
        frame::put(&mut self.output, kind, flags, stream, payload);
        wake(&mut self.connection);
    }

    fn reset(&mut self, id: StreamId, code: Code) {
        self.put(frame::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
        self.last_abandoned = self.last_abandoned.max(id);
        self.cancel(id);
    }

    fn cancel(&mut self, id: StreamId) {
        let Some(stream) = self.remove(id) else { return };
        // Also counts resets that a client provokes instead of sending them.
        self.early_resets += usize::from(!stream.has_response);
        stream.task.inspect(AbortHandle::abort);
    }

    fn remove(&mut self, id: StreamId) -> Option<Stream> {
        let mut stream = self.streams.remove(&id)?;
        self.memory.remove(stream.head_bytes + stream.response_bytes);
        self.memory.remove_stream(stream.kind, stream.head_bytes);

        self.inflow.forget(&stream.upload);
        wake(&mut stream.reader);
        if self.sendable.len() > 2 * self.streams.len() {
            self.sendable.retain(|id| self.streams.contains_key(id));
        }
        Some(stream)
    }
}

// Frames of the client.
impl Session {
    /// Handles the whole frames in `input`, and returns their size. Each of the new `requests`
    /// needs a response.
    pub(crate) fn receive(
        &mut self,
        input: &[u8],
        requests: &mut Requests,
    ) -> Result<usize, Violation> {
        let mut rest = input;
        if matches!(self.expected, Expected::Preface) {
            match rest.split_off(..frame::PREFACE.len()) {
                None => return Ok(0),
                Some(frame::PREFACE) => self.expected = Expected::Settings,
                Some(_) => return Err(Violation(Code::ProtocolError, "this is not HTTP/2")),
            }
        }

        let mut settings = 0;
        while let Some(frame) = Frame::take(&mut rest)? {
            self.on_frame(frame, requests)?;
            settings += usize::from(frame.kind == frame::SETTINGS && !frame.has(frame::ACK));

            let max_early_resets = MAX_EARLY_RESETS + self.limits.streams;
            if self.early_resets > max_early_resets || settings > MAX_SETTINGS {
                return Err(Violation(Code::EnhanceYourCalm, "too many resets or settings"));
            }
        }

        self.send_waiting();
        Ok(input.len() - rest.len())
    }

    /// Starts the task of a request, unless the client has reset it already.
    pub(crate) fn start(&mut self, id: StreamId, spawn: impl FnOnce() -> AbortHandle) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.task = Some(spawn());
        }
    }

    fn on_frame(&mut self, frame: Frame<'_>, requests: &mut Requests) -> Result<(), Violation> {
        let Frame { kind, stream, .. } = frame;
        let out_of_order = Violation(Code::ProtocolError, "unexpected frame");
        match take(&mut self.expected) {
            // No other frame may interrupt a field block, not even of another stream (section 4.3).
            Expected::Continuation(block)
                if kind == frame::CONTINUATION && stream == block.stream =>
            {
                return self.on_block(frame, frame.payload, *block, requests);
            }
            // The client's preface ends with its settings (section 3.4).
            Expected::Settings if kind == frame::SETTINGS => {}
            Expected::AnyFrame if kind != frame::CONTINUATION => {}
            _ => return Err(out_of_order),
        }

        // The server opens no streams, so those with even IDs stay idle.
        let is_idle = stream > self.last_stream || stream != 0 && stream.is_multiple_of(2);
        match kind {
            // Only HEADERS and PRIORITY may refer to an idle stream (section 5.1).
            frame::DATA | frame::RST_STREAM | frame::WINDOW_UPDATE if is_idle => {
                return Err(out_of_order);
            }
            frame::HEADERS => {
                let is_last = frame.has(frame::END_STREAM);
                let block = Block { stream, is_last, head: PartialHead::default(), frames: 0 };
                self.on_block(frame, frame.content()?, block, requests)?;
            }
            frame::DATA => self.on_data(frame)?,
            frame::RST_STREAM => self.cancel(stream),
            frame::WINDOW_UPDATE => self.on_window_update(stream, frame.number().into())?,
            frame::SETTINGS if !frame.has(frame::ACK) => self.on_settings(frame.payload)?,
            frame::SETTINGS => self.acknowledged_settings += 1,
            frame::PING if !frame.has(frame::ACK) => self.on_ping(frame.payload),
            // The client has seen the first GOAWAY, so the last stream is now known (section 6.8).
            frame::PING if self.is_stop_announced && frame.payload == STOP_PING => {
                self.go_away(Code::NoError, STOPPING);
            }
            frame::PING if frame.payload == BLOCKAGE_PING => self.inflow.on_ping_acknowledged(),
            // After its GOAWAY, a client closes the connection when it has its responses. Unknown
            // frame types must be ignored (section 5.5).
            _ => {}
        }
        Ok(())
    }

    fn on_ping(&mut self, payload: &[u8]) {
        // Acknowledgements keep the order of their pings.
        self.acknowledge_probe();

        if payload == WINDOW_PROBE {
            self.probe = Some(WINDOW_PROBE);
        } else {
            self.put(frame::PING, frame::ACK, 0, payload);
        }
    }

    fn acknowledge_probe(&mut self) {
        if let Some(payload) = self.probe.take() {
            self.put(frame::PING, frame::ACK, 0, &payload);
        }
    }

    /// Takes a part of a field block.
    fn on_block(
        &mut self,
        frame: Frame<'_>,
        part: &[u8],
        mut block: Block,
        requests: &mut Requests,
    ) -> Result<(), Violation> {
        let is_complete = frame.has(frame::END_HEADERS);
        // Even a block that will be discarded changes the HPACK table (section 4.3).
        self.decoder.decode(part, is_complete, |field| block.head.add(field))?;
        if is_complete {
            return self.on_fields(block, requests);
        }

        block.frames += 1;
        // Without a limit, a flood of CONTINUATION frames would never end (section 10.5).
        if block.frames >= MAX_BLOCK_FRAMES {
            return Err(Violation(Code::EnhanceYourCalm, "too many CONTINUATION frames"));
        }
        self.expected = Expected::Continuation(Box::new(block));
        Ok(())
    }

    /// Handles a complete field block: opens a stream for its request, or rejects the request.
    fn on_fields(&mut self, block: Block, requests: &mut Requests) -> Result<(), Violation> {
        let Block { stream: id, is_last, head, .. } = block;
        if id.is_multiple_of(2) {
            return Err(Violation(Code::ProtocolError, "even stream ID from a client"));
        }
        // Stream IDs only grow (section 5.1.1), so this cannot be a new request.
        if id <= self.last_stream {
            return self.on_trailers(id, &head, is_last);
        }
        self.last_stream = id;

        if self.is_going_away {
            // The GOAWAY has told the client that it may retry this stream elsewhere (section 6.8).
            self.last_abandoned = id;
            return Ok(());
        }
        if self.limits.advertised_streams.is_some_and(|max| self.streams.len() >= max as usize) {
            // The client may have sent the request before it had the settings (section 5.1.2).
            self.reset(id, Code::RefusedStream);
            return Ok(());
        }
        if head.is_too_large {
            self.reject(id, &head.others, Exceeded::HeadBytes(MAX_HEAD_BYTES), is_last);
            return Ok(());
        }

        let head_bytes = STREAM_BYTES + head.size_bytes;
        let missing_bytes = head.content_length;
        let lacks_content = is_last && missing_bytes.is_some_and(|bytes| bytes > 0);
        let request = head.finish().filter(|_| !lacks_content);

        let Limits { streams, memory_bytes, kind_of, .. } = self.limits;
        let kind = request.as_ref().map_or_default(kind_of);
        let exceeded = if self.streams.len() >= streams {
            Some(Exceeded::Streams(streams))
        } else {
            self.memory.exceeded_by(kind, memory_bytes)
        };

        match (request, exceeded) {
            // A malformed request costs only its stream (section 8.1.1).
            (None, _) => self.reset(id, Code::ProtocolError),
            (Some(request), Some(exceeded)) => {
                self.reject(id, &request.fields, exceeded, is_last);
            }
            (Some(request), None) => {
                let window_bytes = self.initial_window_bytes;
                let stream = Stream {
                    is_request_complete: is_last,
                    missing_bytes,
                    head_bytes,
                    window_bytes,
                    kind,
                    ..Stream::default()
                };

                self.memory.add(head_bytes);
                self.memory.add_stream(kind, head_bytes);
                self.streams.insert(id, stream);
                requests.push((id, request));
            }
        }
        Ok(())
    }

    /// Rejects a request without keeping anything of it.
    fn reject(&mut self, id: StreamId, request: &Fields, exceeded: Exceeded, is_whole: bool) {
        // An explanation is longer than its request, so a client that fetches nothing gets none.
        let has_space = self.takes_input();
        let (status, fields) = match has_space.then(|| (self.limits.explain)(exceeded, request)) {
            Some(Some(fields)) => (StatusCode::OK, fields),
            Some(None) if matches!(exceeded, Exceeded::HeadBytes(_)) => {
                (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, HeaderMap::new())
            }
            _ => return self.reset(id, Code::EnhanceYourCalm),
        };

        self.put_fields(id, Some(status), plain(&fields), EndStream::Yes);
        if !is_whole {
            // The response is complete, so the client need not send the rest (section 8.1).
            self.reset(id, Code::NoError);
        }
    }

    fn on_trailers(
        &mut self,
        id: StreamId,
        head: &PartialHead,
        is_last: bool,
    ) -> Result<(), Violation> {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.is_request_complete => self.reset(id, Code::StreamClosed),
            Some(stream) => {
                // Trailers must end the stream (section 8.1).
                if is_last && head.is_valid_trailer() && stream.count_content(0, is_last) {
                    stream.is_request_complete = true;
                    wake(&mut stream.reader);
                } else {
                    self.reset(id, Code::ProtocolError);
                }
            }
            None if id <= self.last_abandoned => {}
            None => return Err(Violation(Code::ProtocolError, "a stream ID is reused or too low")),
        }
        Ok(())
    }

    fn on_data(&mut self, frame: Frame<'_>) -> Result<(), Violation> {
        let id = frame.stream;
        let content = frame.content()?;

        // The client's window counts padding too (section 6.1), and frames for streams that are
        // closed here (section 6.9).
        self.inflow.on_frame(frame.payload.len());

        let Some(stream) = self.streams.get_mut(&id) else {
            if id > self.last_abandoned {
                self.reset(id, Code::StreamClosed);
            }
            return Ok(());
        };

        if stream.is_request_complete {
            self.reset(id, Code::StreamClosed);
        } else if self.inflow.on_stream_frame(&mut stream.upload, frame.payload.len()).is_err() {
            self.reset(id, Code::FlowControlError);
        } else if !stream.count_content(content.len(), frame.has(frame::END_STREAM)) {
            self.reset(id, Code::ProtocolError);
        } else {
            stream.is_request_complete = frame.has(frame::END_STREAM);
            wake(&mut stream.reader);

            if !stream.has_lost_content {
                stream.unread.extend_from_slice(content);
                self.inflow.hold(&mut stream.upload, content.len());
            }
        }
        Ok(())
    }

    fn on_window_update(&mut self, id: StreamId, more_bytes: i64) -> Result<(), Violation> {
        if more_bytes == 0 {
            return Err(Violation(Code::ProtocolError, "window increment of 0"));
        }
        if id == 0 {
            return extend(&mut self.window_bytes, more_bytes);
        }

        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        match extend(&mut stream.window_bytes, more_bytes) {
            Ok(()) => stream.queue(id, &mut self.sendable),
            Err(Violation(code, _)) => self.reset(id, code),
        }
        Ok(())
    }

    fn on_settings(&mut self, payload: &[u8]) -> Result<(), Violation> {
        let before = self.initial_window_bytes;
        for &[high, low, value @ ..] in payload.as_chunks::<6>().0 {
            match (u16::from_be_bytes([high, low]), u32::from_be_bytes(value)) {
                (frame::HEADER_TABLE_SIZE, bytes) => self.encoder.limit_table(bytes as usize),
                (frame::INITIAL_WINDOW_SIZE, bytes @ ..=MAX_NUMBER) => {
                    self.initial_window_bytes = bytes.into();
                }
                (frame::INITIAL_WINDOW_SIZE, _) => return Err(WINDOW_TOO_LARGE),
                (frame::ENABLE_PUSH, 2..) | (frame::MAX_FRAME_SIZE, ..0x4000 | 0x100_0000..) => {
                    return Err(Violation(Code::ProtocolError, "invalid setting value"));
                }
                _ => {}
            }
        }

        if self.initial_window_bytes != before {
            // The difference applies to open streams too, and may leave a window negative (6.9.2).
            for (id, stream) in &mut self.streams {
                extend(&mut stream.window_bytes, self.initial_window_bytes - before)?;
                stream.queue(*id, &mut self.sendable);
            }
        }

        self.put(frame::SETTINGS, frame::ACK, 0, &[]);
        Ok(())
    }
}

// The memory of requests.
impl Session {
    /// Lets the client send more, as far as the requests have memory. The tasks should have had
    /// their turn since the last input, or their content counts as uncovered.
    pub(crate) fn grant_windows(&mut self, bytes_per_round: usize) {
        if let Some(bytes) = self.inflow.adapt_initial_window() {
            let settings = settings_payload([(frame::INITIAL_WINDOW_SIZE, number(bytes))]);
            self.put(frame::SETTINGS, 0, 0, &settings);
            self.sent_settings += 1;

            // The change applies to open streams too (section 6.9.2), and may close their windows.
            self.streams.values_mut().for_each(|stream| wake(&mut stream.reader));
        }

        if self.acknowledged_settings >= self.sent_settings {
            self.inflow.release_resting_window();
        }

        let has_output = !self.output.is_empty();
        let login = self.memory.login();
        if let Some(bytes) = self.inflow.extend_connection(login, bytes_per_round, has_output) {
            self.put(frame::WINDOW_UPDATE, 0, 0, &number(bytes).to_be_bytes());
        }
    }

    pub(crate) fn is_free(&self, id: StreamId) -> bool {
        let is_small = |it: &Stream| {
            it.is_request_complete && it.upload.content_bytes() <= SMALL_REQUEST_BYTES
        };
        self.memory.login() == Login::Valid && self.streams.get(&id).is_some_and(is_small)
    }

    pub(crate) fn set_login(&mut self, id: StreamId, login: Login) {
        // One login is enough: a client logs in again on the same connection, without a token.
        if login == Login::Valid {
            self.memory.set_login(Login::Valid);
        }

        if let Some(stream) = self.streams.get_mut(&id) {
            stream.upload.login = login;
        }
    }

    pub(crate) fn poll_reserve(
        &mut self,
        id: StreamId,
        bytes: usize,
        context: &Context<'_>,
    ) -> Poll<Result<(), Exhausted>> {
        match self.streams.get_mut(&id).filter(|stream| !stream.has_lost_content) {
            Some(stream) => {
                self.inflow.poll_reserve(&mut stream.upload, bytes, bytes, context.waker())
            }
            None => Poll::Ready(Err(Exhausted)),
        }
    }

    pub(crate) fn waits_for_memory(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.upload.is_waiting())
    }

    pub(crate) fn hold(&mut self, id: StreamId, bytes: usize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            self.inflow.hold(&mut stream.upload, bytes);
        }
    }

    pub(crate) fn release(&mut self, id: StreamId, bytes: usize) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let expects_more = !stream.is_request_complete && !stream.has_lost_content;
        self.inflow.release(&mut stream.upload, bytes, expects_more);
    }

    pub(crate) fn may_hold_memory(&self) -> bool {
        self.inflow.may_hold_memory()
    }

    /// Notes whether the client has sent so little that its window can return to the budget.
    pub(crate) fn check_rest(&mut self) {
        self.inflow.check_rest();
    }

    /// Returns whether a waiting upload has other streams that it could block.
    pub(crate) fn may_be_blocked(&self) -> bool {
        self.inflow.has_waiting_uploads() && self.streams.len() > 1
    }

    /// Ends a [blockage](crate::blockage) step by step, if there is one.
    pub(crate) fn check_blockage(&mut self) {
        let reading = self.streams.values().filter(|stream| stream.reader.is_some());
        let remedy = self.inflow.check_blockage(reading.map(|stream| &stream.upload));
        if remedy == Some(Remedy::Ping) {
            self.put(frame::PING, 0, 0, &BLOCKAGE_PING);
        }
        if !self.inflow.may_overflow() {
            return;
        }

        let is_stopped = |stream: &Stream| stream.reader.is_some() && stream.upload.is_stopped();
        let stopped = self.streams.iter().filter(|(_, stream)| is_stopped(stream));
        for id in stopped.map(|(id, _)| *id).collect::<Vec<_>>() {
            if remedy == Some(Remedy::Reject) {
                self.drop_content(id);
            } else if let Some(stream) = self.streams.get_mut(&id) {
                // The overflow has no queue, so the task asks again.
                wake(&mut stream.reader);
            }
        }
    }

    /// Fails the requests whose client has stopped sending, if others need their memory.
    pub(crate) fn drop_stalled_uploads(&mut self) {
        let stalled = self.streams.iter_mut().filter_map(|(id, stream)| {
            let waits_for_client = stream.reader.is_some();
            (self.inflow.is_stalled(&mut stream.upload) && waits_for_client).then_some(*id)
        });
        for id in stalled.collect::<Vec<_>>() {
            self.drop_content(id);
        }
    }

    /// Rejects a request for lack of memory, when its task reads on.
    #[cold]
    pub(crate) fn drop_content(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.has_lost_content = true;
        wake(&mut stream.reader);

        let dropped_bytes = take(&mut stream.unread).len();
        self.release(id, dropped_bytes);
    }
}

// Calls of the tasks that serve requests.
impl Session {
    /// Returns the next content. The task expects its current message to have `message_bytes`.
    pub(crate) fn poll_data(
        &mut self,
        id: StreamId,
        message_bytes: usize,
        context: &Context<'_>,
    ) -> Poll<Option<io::Result<Bytes>>> {
        let failure = |kind: io::ErrorKind| Poll::Ready(Some(Err(kind.into())));
        let Some(stream) = self.streams.get_mut(&id) else {
            return failure(io::ErrorKind::ConnectionReset);
        };
        if stream.has_lost_content {
            return failure(io::ErrorKind::OutOfMemory);
        }

        if !stream.unread.is_empty() {
            return Poll::Ready(Some(Ok(take(&mut stream.unread).into())));
        }
        if stream.is_request_complete {
            return Poll::Ready(None);
        }

        let reserved = self.inflow.poll_expect(&mut stream.upload, message_bytes, context.waker());
        if reserved == Poll::Ready(Err(Exhausted)) {
            self.drop_content(id);
            return failure(io::ErrorKind::OutOfMemory);
        }

        stream.reader = Some(context.waker().clone());
        if reserved.is_pending() {
            // The connection starts its checks for a blockage, although no input may follow.
            wake(&mut self.connection);
        }
        if let Some(bytes) = self.inflow.extend_stream(&mut stream.upload) {
            self.put(frame::WINDOW_UPDATE, 0, id, &number(bytes).to_be_bytes());
        }
        Poll::Pending
    }

    /// Returns the size of a request that was not read yet, if it has a content length.
    pub(crate) fn content_length(&self, id: StreamId) -> Option<u64> {
        let stream = self.streams.get(&id)?;
        Some(stream.missing_bytes? + stream.unread.len() as u64)
    }

    /// Returns the unread content of a request that is complete, and need not wait for memory.
    pub(crate) fn whole_content(&mut self, id: StreamId) -> Option<&mut Vec<u8>> {
        let stream = self.streams.get_mut(&id)?;
        if !stream.is_request_complete || stream.has_lost_content {
            return None;
        }

        // A request that must wait keeps its place in the queue for the task that it then gets.
        let bytes = stream.upload.content_bytes();
        let reserved = self.inflow.poll_reserve(&mut stream.upload, bytes, bytes, Waker::noop());
        (reserved == Poll::Ready(Ok(()))).then_some(&mut stream.unread)
    }

    pub(crate) fn has_stream(&self, id: StreamId) -> bool {
        self.streams.contains_key(&id)
    }

    pub(crate) fn mark_urgent(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.is_urgent = true;
        }
    }

    /// Sends all of a successful response of gRPC. Returns false, and sends nothing, if its message
    /// would have to wait.
    pub(crate) fn send_message(&mut self, id: StreamId, message: &[u8]) -> bool {
        let available_bytes = self.available_bytes();
        let Some(stream) = self.streams.get_mut(&id) else { return true };
        if message.len() > available_bytes.min(usable(stream.window_bytes)) {
            return false;
        }

        spend([&mut self.window_bytes, &mut stream.window_bytes], message.len());
        self.early_resets = self.early_resets.saturating_sub(1);

        self.put_fields(id, Some(StatusCode::OK), [GRPC_TYPE], EndStream::No);
        self.put(frame::DATA, 0, id, message);
        self.put_fields(id, None, [GRPC_OK], EndStream::Yes);
        self.finish(id);
        true
    }

    /// Sends the head of a response, or its trailers, which have no status.
    pub(crate) fn send_fields<'a>(
        &mut self,
        id: StreamId,
        status: Option<StatusCode>,
        fields: impl IntoIterator<Item = Plain<'a>>,
        end_stream: EndStream,
    ) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if !std::mem::replace(&mut stream.has_response, true) {
            self.early_resets = self.early_resets.saturating_sub(1);
        }

        self.put_fields(id, status, fields, end_stream);
        if end_stream == EndStream::Yes {
            self.finish(id);
        }
    }

    fn put_fields<'a>(
        &mut self,
        id: StreamId,
        status: Option<StatusCode>,
        fields: impl IntoIterator<Item = Plain<'a>>,
        end_stream: EndStream,
    ) {
        let mut block = take(&mut self.block);
        self.encoder.encode(status, fields, &mut block);

        let mut kind = frame::HEADERS;
        let mut flags = if end_stream == EndStream::Yes { frame::END_STREAM } else { 0 };
        let mut rest = block.as_slice();
        while let Some(part) = rest.split_off(..MAX_PAYLOAD_BYTES) {
            self.put(kind, flags, id, part);
            kind = frame::CONTINUATION;
            flags = 0;
        }
        self.put(kind, flags | frame::END_HEADERS, id, rest);

        block.clear();
        self.block = block;
    }

    /// Sends content. Returns false if the caller must wait for [`poll_sent`](Self::poll_sent).
    pub(crate) fn send_data(&mut self, id: StreamId, content: Bytes) -> bool {
        let available_bytes = self.available_bytes();
        let Some(stream) = self.streams.get_mut(&id) else { return false };

        // Nearly all responses fit. They overtake no waiting stream: with one, there is no space.
        if content.len() <= available_bytes.min(usable(stream.window_bytes)) {
            spend([&mut self.window_bytes, &mut stream.window_bytes], content.len());
            self.put(frame::DATA, 0, id, &content);
            return true;
        }

        let is_short = content.len() <= SHORT_CONTENT_BYTES;
        if is_short || !self.memory.is_exhausted(self.limits.memory_bytes) {
            stream.response_bytes = content.len();
            self.memory.add(content.len());
        } else if stream.kind == StreamKind::Call {
            self.sent_since_excess_bytes.get_or_insert(0);
            // The connection starts its checks, although no output may follow.
            wake(&mut self.connection);
        } else {
            self.drop_response(id);
            return false;
        }

        // To grow frame by frame would copy the output several times.
        let frames_bytes =
            content.len() + content.len().div_ceil(MAX_PAYLOAD_BYTES) * frame::HEADER_BYTES;
        if available_bytes > 0 {
            self.output.reserve(frames_bytes.min(self.memory.buffers.limit(FULL_OUTPUT_BYTES)));
        }

        stream.unsent = content;
        stream.is_overdue = false;
        stream.queue(id, &mut self.sendable);
        self.send_waiting();
        false
    }

    fn drop_response(&mut self, id: StreamId) {
        // The request was executed, so the code must not deny that (section 8.7). etcd's clients
        // resume a watch after this one.
        self.reset(id, Code::InternalError);
    }

    pub(crate) fn may_have_excess(&self) -> bool {
        self.sent_since_excess_bytes.is_some()
    }

    /// Drops the excess of a client that has read too little in the last [`EXCESS_INTERVAL`].
    pub(crate) fn check_excess(&mut self) {
        let sent_bytes = self.sent_since_excess_bytes.take().unwrap_or(0);

        let mut overdue = Vec::new();
        let mut overdue_bytes = 0;
        for (id, stream) in self.streams.iter_mut().filter(|(_, stream)| stream.has_excess()) {
            self.sent_since_excess_bytes = Some(0);
            if std::mem::replace(&mut stream.is_overdue, true) {
                overdue.push(*id);
                overdue_bytes += stream.unsent.len();
            }
        }

        if sent_bytes * EXCESS_PARTS < overdue_bytes {
            for id in overdue {
                self.drop_response(id);
            }
        }
    }

    /// Is ready when all content is in the output. After a reset it never is: the task is aborted.
    pub(crate) fn poll_sent(&mut self, id: StreamId, context: &Context<'_>) -> Poll<()> {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.unsent.is_empty() => return Poll::Ready(()),
            Some(stream) => stream.writer = Some(context.waker().clone()),
            None => {}
        }
        Poll::Pending
    }

    pub(crate) fn send_end(&mut self, id: StreamId) {
        if self.streams.contains_key(&id) {
            self.put(frame::DATA, frame::END_STREAM, id, &[]);
            self.finish(id);
        }
    }

    fn finish(&mut self, id: StreamId) {
        if self.remove(id).is_some_and(|stream| !stream.is_request_complete) {
            // The response is complete, so the client need not send the rest (section 8.1).
            self.reset(id, Code::NoError);
        }
    }

    /// Returns how much content the next frame may have, as far as the connection decides.
    fn available_bytes(&self) -> usize {
        if self.is_socket_full || self.output.len() >= self.full_output_bytes() {
            return 0;
        }
        usable(self.window_bytes).min(self.memory.buffers.limit(MAX_PAYLOAD_BYTES))
    }

    /// Moves content to the output: one frame of each stream in turn, so that none starves.
    /// Urgent streams come first, and have only a few bytes for each request of their client.
    fn send_waiting(&mut self) {
        while let available_bytes @ 1.. = self.available_bytes()
            && let Some(id) = self.sendable.pop_front()
        {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.is_in_sendable = false;
            let count = available_bytes.min(usable(stream.window_bytes)).min(stream.unsent.len());
            if count == 0 {
                // Settings have closed its window while it waited.
                continue;
            }

            spend([&mut self.window_bytes, &mut stream.window_bytes], count);
            frame::put(&mut self.output, frame::DATA, 0, id, &stream.unsent[..count]);
            wake(&mut self.connection);
            stream.unsent.advance(count);
            stream.queue(id, &mut self.sendable);
            if let Some(sent_bytes) = &mut self.sent_since_excess_bytes {
                *sent_bytes += count;
            }

            if stream.unsent.is_empty() {
                // An empty rest would still hold all of the memory.
                stream.unsent = Bytes::new();
                self.memory.remove(take(&mut stream.response_bytes));
                wake(&mut stream.writer);
            }
            if stream.window_bytes == 0 || self.window_bytes == 0 {
                self.acknowledge_probe();
            }
        }
    }
}

impl Stream {
    /// Returns false if this content contradicts the content length (section 8.1.1).
    fn count_content(&mut self, bytes: usize, is_last: bool) -> bool {
        let Some(missing_bytes) = self.missing_bytes else { return true };
        self.missing_bytes = missing_bytes.checked_sub(bytes as u64);
        self.missing_bytes.is_some_and(|missing_bytes| missing_bytes == 0 || !is_last)
    }

    fn has_excess(&self) -> bool {
        !self.unsent.is_empty() && self.response_bytes == 0
    }

    /// Keeps invariant 3.
    fn queue(&mut self, id: StreamId, sendable: &mut VecDeque<StreamId>) {
        if !self.is_in_sendable && !self.unsent.is_empty() && self.window_bytes > 0 {
            self.is_in_sendable = true;
            if self.is_urgent { sendable.push_front(id) } else { sendable.push_back(id) }
        }
    }
}

fn wake(task: &mut Option<Waker>) {
    if let Some(task) = task.take() {
        task.wake();
    }
}

fn usable(window_bytes: i64) -> usize {
    usize::try_from(window_bytes).unwrap_or(0)
}

#[expect(clippy::cast_possible_wrap, reason = "at most one frame")]
fn spend(windows: [&mut i64; 2], bytes: usize) {
    for window_bytes in windows {
        *window_bytes -= bytes as i64;
    }
}

fn extend(window_bytes: &mut i64, more_bytes: i64) -> Result<(), Violation> {
    *window_bytes += more_bytes;
    if *window_bytes > MAX_NUMBER.into() { Err(WINDOW_TOO_LARGE) } else { Ok(()) }
}

fn settings_payload(settings: impl IntoIterator<Item = (u16, u32)>) -> Vec<u8> {
    let mut payload = Vec::new();
    for (name, value) in settings {
        payload.extend(name.to_be_bytes());
        payload.extend(value.to_be_bytes());
    }
    payload
}

/// Converts the size of one of the server's windows, which is far below the maximum.
fn number(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(MAX_NUMBER)
}
