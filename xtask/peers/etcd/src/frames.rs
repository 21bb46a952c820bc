//! A client of gRPC that writes the frames of HTTP/2 itself.
//!
//! The load shares the processors with the servers. A stock client takes more time for a request
//! than three fast nodes together, and so measures itself. For this client, a call has succeeded
//! if its stream ends after a message. It reads the status only to explain a failure.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use httlib_hpack::Decoder;
use prost::Message;
use prost::bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use crate::Result;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const DEFAULT_WINDOW_BYTES: usize = 65_535;
const MAX_PAYLOAD_BYTES: usize = 16 << 10;

/// What the server may send without waiting.
const WINDOW_BYTES: usize = 1 << 30;

/// The bytes before a message: that it is not compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// A connection, shared by its clones.
#[derive(Clone)]
pub struct Client(mpsc::UnboundedSender<Call>);

struct Call {
    path: &'static str,
    request: Vec<u8>,
    sent_bytes: usize,
    /// What the server has added to the initial window of the stream.
    granted_bytes: usize,
    /// What has arrived of the next response.
    response: Vec<u8>,
    /// What has arrived since the window of the stream was last extended.
    received_bytes: usize,
    caller: Caller,
}

/// The receiver of a call's responses, which include their prefix.
enum Caller {
    Unary(oneshot::Sender<Result<Vec<u8>>>),
    Stream(mpsc::UnboundedSender<Vec<u8>>),
}

/// The responses of a streaming call.
pub struct Responses {
    messages: mpsc::UnboundedReceiver<Vec<u8>>,
    /// Keeps the connection open.
    _client: Client,
}

impl Responses {
    pub async fn next<A: Message + Default>(&mut self) -> Result<A> {
        decode(self.messages.recv().await).ok_or_else(|| "a stream has ended".into())
    }
}

impl Client {
    /// Connects to `HOST:PORT`.
    pub async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await;
        let socket = socket.map_err(|error| format!("cannot connect to {address}: {error}"))?;
        socket.set_nodelay(true)?;

        let (sender, calls) = mpsc::unbounded_channel();
        // An error drops the calls, which then fail.
        tokio::task::spawn_local(Connection::new().serve(socket, calls));
        Ok(Self(sender))
    }

    pub async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        let (caller, response) = oneshot::channel();
        self.send(path, request, Caller::Unary(caller));

        let response = response.await.unwrap_or_else(|_| Err("the connection was closed".into()));
        let response = response.map_err(|why| format!("{path} has failed: {why}"))?;
        decode(Some(response)).ok_or_else(|| format!("{path} has an invalid response").into())
    }

    /// Opens a stream with one request, and leaves it open.
    pub fn open(&self, path: &'static str, request: &impl Message) -> Responses {
        let (caller, messages) = mpsc::unbounded_channel();
        self.send(path, request, Caller::Stream(caller));
        Responses { messages, _client: self.clone() }
    }

    fn send(&self, path: &'static str, message: &impl Message, caller: Caller) {
        let length = message.encoded_len();
        let mut request = Vec::with_capacity(PREFIX_BYTES + length);
        request.push(0);
        request.extend(four_bytes(length));
        // Writing to a vector cannot fail.
        let _ = message.encode(&mut request);

        let call = Call {
            path,
            request,
            sent_bytes: 0,
            granted_bytes: 0,
            response: Vec::new(),
            received_bytes: 0,
            caller,
        };
        // If the connection has ended, the caller notices that the call is dropped.
        let _ = self.0.send(call);
    }
}

/// Decodes a response without copying its keys and values.
fn decode<A: Message + Default>(response: Option<Vec<u8>>) -> Option<A> {
    let response = Bytes::from(response.filter(|it| it.len() >= PREFIX_BYTES)?);
    A::decode(response.slice(PREFIX_BYTES..)).ok()
}

impl Call {
    /// Passes the response to the caller, or `reason` if there is none.
    fn finish(self, reason: impl FnOnce() -> String) {
        let Caller::Unary(caller) = self.caller else { return };
        let result =
            if self.response.is_empty() { Err(reason().into()) } else { Ok(self.response) };

        // The caller may have left.
        let _ = caller.send(result);
    }

    /// Reassembles messages from the payload of a DATA frame. A stream's caller gets each complete
    /// message immediately, but a unary response waits for [`Self::finish`].
    fn receive(&mut self, mut content: &[u8]) {
        while !content.is_empty() {
            let length = self.response.get(1..PREFIX_BYTES).or_else(|| {
                // Usually the whole prefix is here, and one allocation is enough.
                content.get(1..PREFIX_BYTES).filter(|_| self.response.is_empty())
            });
            let missing = PREFIX_BYTES + length.map_or(0, number) - self.response.len();
            let is_known = length.is_some();

            let (part, rest) = content.split_at(missing.min(content.len()));
            self.response.reserve_exact(missing);
            self.response.extend_from_slice(part);
            content = rest;

            if is_known && part.len() == missing {
                let Caller::Stream(caller) = &self.caller else { return };
                // The caller may have left.
                let _ = caller.send(std::mem::take(&mut self.response));
            }
        }
    }
}

struct Connection {
    output: Vec<u8>,
    decoder: Decoder<'static>,
    calls: BTreeMap<usize, Call>,
    /// Streams whose requests are not sent completely.
    unsent: VecDeque<usize>,
    next_stream: usize,
    /// The path of the last call, whose fields are the latest in the server's table.
    last_path: &'static str,
    /// How much the server's window for the whole connection still allows to be sent.
    window_bytes: usize,
    /// The window that the server gives each new stream.
    initial_window_bytes: usize,
    /// What has been received since the window of the connection was last extended.
    received_bytes: usize,
}

impl Connection {
    fn new() -> Self {
        let mut output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let window = four_bytes(WINDOW_BYTES);
        put(&mut output, SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &window].concat());
        put(&mut output, WINDOW_UPDATE, 0, 0, &window);

        Self {
            output,
            decoder: Decoder::default(),
            calls: BTreeMap::new(),
            unsent: VecDeque::new(),
            next_stream: 1,
            last_path: "",
            window_bytes: DEFAULT_WINDOW_BYTES,
            initial_window_bytes: DEFAULT_WINDOW_BYTES,
            received_bytes: 0,
        }
    }

    async fn serve(
        mut self,
        mut socket: TcpStream,
        mut calls: mpsc::UnboundedReceiver<Call>,
    ) -> io::Result<()> {
        let mut input = Vec::with_capacity(16 * MAX_PAYLOAD_BYTES);
        let mut new = Vec::new();

        loop {
            self.send_requests();
            socket.write_all(&self.output).await?;
            self.output.clear();

            let count = tokio::select! {
                count = calls.recv_many(&mut new, usize::MAX) => count,
                count = socket.read_buf(&mut input) => count?,
            };
            if count == 0 {
                return Ok(());
            }

            for call in new.drain(..) {
                self.open(call);
            }

            // A frame header has a length (3 bytes), a type, flags and a stream (4 bytes).
            let mut rest = input.as_slice();
            while let Some((header, behind)) = rest.split_first_chunk::<9>()
                && let Some((payload, behind)) = behind.split_at_checked(number(&header[..3]))
            {
                self.on_frame(header[3], header[4], number(&header[5..]), payload);
                rest = behind;
            }
            input.drain(..input.len() - rest.len());
        }
    }

    /// Sends the headers of a call. Like Go's gRPC, it refers to repeated fields by their rows in
    /// the server's HPACK table.
    fn open(&mut self, call: Call) {
        // POST, http, and the four latest rows.
        let mut block = vec![0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];
        if std::mem::replace(&mut self.last_path, call.path) != call.path {
            block.truncate(2);
            for field in [
                [":path", call.path],
                [":authority", "member"],
                ["content-type", "application/grpc"],
                ["te", "trailers"],
            ] {
                // A literal field, which the server adds to its table.
                block.push(0x40);
                for text in field {
                    block.push(four_bytes(text.len())[3]);
                    block.extend(text.bytes());
                }
            }
        }

        put(&mut self.output, HEADERS, END_HEADERS, self.next_stream, &block);
        self.calls.insert(self.next_stream, call);
        self.unsent.push_back(self.next_stream);
        self.next_stream += 2;

        self.send_requests();
    }

    /// Sends as much of the requests as the windows allow.
    fn send_requests(&mut self) {
        self.unsent.retain(|stream| {
            let Some(call) = self.calls.get_mut(stream) else { return false };
            loop {
                let rest = &call.request[call.sent_bytes..];
                let allowed = (self.initial_window_bytes + call.granted_bytes)
                    .saturating_sub(call.sent_bytes);
                let count = rest.len().min(allowed).min(self.window_bytes).min(MAX_PAYLOAD_BYTES);
                if count == 0 {
                    return !rest.is_empty();
                }

                let is_last = count == rest.len() && matches!(call.caller, Caller::Unary(_));
                let flags = if is_last { END_STREAM } else { 0 };
                put(&mut self.output, DATA, flags, *stream, &rest[..count]);
                call.sent_bytes += count;
                self.window_bytes -= count;
            }
        });
    }

    fn on_headers(&mut self, flags: u8, stream: usize, block: &[u8]) {
        // The usual block only refers to rows of the decoder's table, and can be skipped. Any
        // other block may add a row (RFC 7541, section 6).
        let may_add_row = block.iter().any(|byte| byte & 0x80 == 0);
        let status = may_add_row.then(|| self.decode_status(block));

        if flags & END_STREAM != 0
            && let Some(call) = self.calls.remove(&stream)
        {
            call.finish(|| status.unwrap_or_else(|| self.decode_status(block)));
        }
    }

    /// Returns the gRPC fields of a header block as text.
    fn decode_status(&mut self, block: &[u8]) -> String {
        let mut fields = Vec::new();
        if let Err(error) = self.decoder.decode(&mut block.to_vec(), &mut fields) {
            return format!("its status cannot be decoded: {error}");
        }

        let status: Vec<_> = fields
            .iter()
            .filter(|(name, ..)| name.starts_with(b"grpc-"))
            .map(|(name, value, _)| format!("{}: {}", name.escape_ascii(), value.escape_ascii()))
            .collect();
        status.join(", ")
    }

    fn on_frame(&mut self, kind: u8, flags: u8, stream: usize, payload: &[u8]) {
        match (kind, self.calls.get_mut(&stream)) {
            (DATA, Some(call)) => {
                call.receive(payload);

                // The payload uses up the windows of the connection (stream 0) and of the stream.
                for (stream, bytes) in
                    [(0, &mut self.received_bytes), (stream, &mut call.received_bytes)]
                {
                    *bytes += payload.len();
                    if *bytes > WINDOW_BYTES / 2 {
                        let more = four_bytes(std::mem::take(bytes));
                        put(&mut self.output, WINDOW_UPDATE, 0, stream, &more);
                    }
                }
            }
            (HEADERS, _) => self.on_headers(flags, stream, payload),
            (RST_STREAM, _) => {
                if let Some(call) = self.calls.remove(&stream) {
                    call.finish(|| format!("the stream was reset with code {}", number(payload)));
                }
            }
            (SETTINGS, _) if flags & ACK == 0 => {
                let window = payload.chunks(6).find_map(|it| it.strip_prefix(&INITIAL_WINDOW_SIZE));
                self.initial_window_bytes = window.map_or(self.initial_window_bytes, number);
                put(&mut self.output, SETTINGS, ACK, 0, &[]);
            }
            (PING, _) => put(&mut self.output, PING, ACK, 0, payload),
            (WINDOW_UPDATE, Some(call)) => call.granted_bytes += number(payload),
            (WINDOW_UPDATE, None) if stream == 0 => self.window_bytes += number(payload),
            _ => {}
        }
    }
}

/// Appends a frame to `output`.
fn put(output: &mut Vec<u8>, kind: u8, flags: u8, stream: usize, payload: &[u8]) {
    output.extend(&four_bytes(payload.len())[1..]);
    output.extend([kind, flags]);
    output.extend(four_bytes(stream));
    output.extend(payload);
}

fn four_bytes(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes()
}

/// Decodes a big-endian number.
fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}
