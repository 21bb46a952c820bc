//! The two ends of a call with many messages, whether the client speaks gRPC or JSON.

use hyper::body::{Bytes, Frame};
use kv_http2::{Body, Streamed};
use kv_node::request_memory::SMALL_REQUEST_BYTES;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::from_json::Converted;
use super::grpc::{self, Messages};
use super::watch_events::Batch;
use super::{elements, to_json};
use crate::etcd::basics::format::Format;
use crate::etcd::basics::meters::{Metered, Meters};
use crate::etcd::basics::schema::{Method, SCHEMA};
use crate::etcd::basics::status::{Code, Result, Status};
use crate::upload::{Held, UploadError};
use crate::watches::Unfetched;

/// The maximum number of messages that wait for a client to take them.
const MAX_WAITING: usize = 4;

/// The same for watches, whose bytes the node limits. A stream moves only this many messages in
/// each turn, and a busy thread has few turns.
const MAX_WAITING_OF_WATCHES: usize = 64;

/// The messages that a client sends.
#[derive(Debug)]
pub(crate) struct Requests {
    source: Source,
    method: Option<&'static Method>,
    received_bytes: Counter,
    received_messages: Counter,
}

#[derive(Debug)]
enum Source {
    /// As they arrive.
    Grpc(Messages),
    /// All objects in the body of a request, and their memory until the last one is read.
    Json(Converted, Option<Held>),
}

impl Requests {
    pub(crate) fn grpc(path: &str, messages: Messages, meters: &Meters, call: &Metered) -> Self {
        Self::new(path, Source::Grpc(messages), meters, call)
    }

    pub(crate) fn json(
        path: &str,
        messages: Converted,
        held: Held,
        meters: &Meters,
        call: &Metered,
    ) -> Self {
        Self::new(path, Source::Json(messages, Some(held)), meters, call)
    }

    fn new(path: &str, source: Source, meters: &Meters, call: &Metered) -> Self {
        Self {
            source,
            method: SCHEMA.method(path),
            received_bytes: meters.received_bytes.clone(),
            received_messages: call.messages().received,
        }
    }

    /// Returns the next message, or `None` after the last one. Loses nothing if it is cancelled.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> Result<Option<M>> {
        let message = match &mut self.source {
            Source::Grpc(messages) => messages.next().await.map_err(resumable)?,
            Source::Json(messages, held) => {
                let message = messages.next();
                held.take_if(|_| message.is_none());
                message
            }
        };
        let Some(message) = message else { return Ok(None) };

        self.received_bytes.inc_by(message.len() as u64);
        self.received_messages.inc();

        if let Some(method) = self.method.filter(|_| message.len() > SMALL_REQUEST_BYTES) {
            elements::count(method, &message)?;
        }
        grpc::decode(message).map(Some)
    }

    pub(crate) async fn only<M: Message + Default>(&mut self) -> Result<M> {
        let message = self.next().await?;
        message.ok_or(Status::new(Code::Internal, "the request has no message"))
    }
}

/// etcd's Go client gives a watch up after "too many requests", and resumes it after this code.
fn resumable(status: Status) -> Status {
    if status.is_busy() {
        return Status::with_text(Code::Unavailable, UploadError::Busy.to_string());
    }
    status
}

/// Sends messages to a client, which may have left.
#[derive(Clone, Debug)]
pub(crate) struct Responder {
    frames: Sender<Box<Streamed>>,
    format: Format,
    sent_bytes: Counter,
    sent_messages: Counter,
}

/// A message that the node counts as long as its bytes exist.
struct Counted {
    encoded: Bytes,
    _unfetched: Unfetched,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.encoded
    }
}

impl Responder {
    /// Creates a responder, and the HTTP body in which its messages arrive.
    pub(crate) fn new(format: Format, meters: &Meters, call: &Metered) -> (Self, Body) {
        Self::with_capacity(MAX_WAITING, format, meters, call)
    }

    pub(crate) fn for_watches(format: Format, meters: &Meters, call: &Metered) -> (Self, Body) {
        Self::with_capacity(MAX_WAITING_OF_WATCHES, format, meters, call)
    }

    fn with_capacity(
        capacity: usize,
        format: Format,
        meters: &Meters,
        call: &Metered,
    ) -> (Self, Body) {
        let (frames, body): (_, Receiver<_>) = channel(capacity);
        let sent_bytes = meters.sent_bytes.clone();
        let sent_messages = call.messages().sent;
        (Self { frames, format, sent_bytes, sent_messages }, Body::Stream(body))
    }

    /// Sends a message. Waits as long as the client has not taken enough of the earlier ones.
    ///
    /// # Errors
    ///
    /// If the client has left. Then there is nothing more to do.
    pub(crate) async fn send(&self, message: &impl Message) -> Result<()> {
        self.count_message();
        self.send_encoded(self.encode(message)).await
    }

    /// Sends small messages as one piece, which takes one turn on the connection.
    pub(crate) async fn send_all(&self, messages: &[impl Message]) -> Result<()> {
        if messages.is_empty() {
            return Ok(());
        }

        self.sent_messages.inc_by(messages.len() as u64);
        let encoded: Vec<_> = messages.iter().map(|message| self.encode(message)).collect();
        self.send_encoded(encoded.concat().into()).await
    }

    /// Releases the head of a JSON response, which otherwise [waits](Body::begin) for a message.
    pub(crate) async fn begin(&self) -> Result<()> {
        self.queue(Streamed::Parts(Vec::new())).await
    }

    /// Counts a message of a stream. The methods that send encoded bytes leave that to the caller.
    pub(crate) fn count_message(&self) {
        self.sent_messages.inc();
    }

    /// Sends watch responses, which count as `unfetched` until their connection has taken all of
    /// them.
    pub(crate) async fn send_batch(&self, batch: Batch, unfetched: Unfetched) -> Result<()> {
        if batch.responses() == 0 {
            return Ok(());
        }

        self.sent_messages.inc_by(batch.responses());
        let mut parts = batch.into_parts();
        self.sent_bytes.inc_by(parts.iter().map(Bytes::len).sum::<usize>() as u64);

        // The parts are sent in order, so the last one holds the count for all.
        let last = parts.pop().map(|encoded| Counted { encoded, _unfetched: unfetched });
        parts.extend(last.map(Bytes::from_owner));
        self.queue(Streamed::Parts(parts)).await
    }

    /// Sends bytes that are in the client's format, and count until their connection has taken
    /// them.
    pub(crate) async fn send_counted(&self, encoded: Bytes, unfetched: Unfetched) -> Result<()> {
        self.send_encoded(Bytes::from_owner(Counted { encoded, _unfetched: unfetched })).await
    }

    /// Sends bytes that are in the client's format.
    pub(crate) async fn send_encoded(&self, message: Bytes) -> Result<()> {
        self.sent_bytes.inc_by(message.len() as u64);
        self.queue(Streamed::Frame(Frame::data(message))).await
    }

    async fn queue(&self, item: Streamed) -> Result<()> {
        let sent = self.frames.send(item.into()).await;
        sent.map_err(|_| Status::new(Code::Cancelled, "context canceled"))
    }

    /// Waits until the connection has taken everything that was sent.
    pub(crate) async fn drained(&self) -> Result<()> {
        let drained = self.frames.reserve_many(self.frames.max_capacity()).await;
        drained.map(drop).map_err(|_| Status::new(Code::Cancelled, "context canceled"))
    }

    pub(crate) fn format(&self) -> Format {
        self.format
    }

    fn encode(&self, message: &impl Message) -> Bytes {
        match self.format {
            Format::Grpc => grpc::encode(message),
            Format::Json(method) => to_json::line(method, &message.encode_to_vec()),
        }
    }

    /// Waits until the client has left.
    pub(crate) async fn closed(&self) {
        self.frames.closed().await;
    }

    /// Closes the stream with its final status.
    pub(crate) async fn end(self, result: Result<()>) {
        let last = match (self.format, result) {
            (Format::Grpc, result) => Streamed::Frame(Frame::trailers(grpc::trailers(result))),
            (Format::Json(_), Err(status)) => {
                Streamed::Error(to_json::http_status(status.code), to_json::error_line(&status))
            }
            (Format::Json(_), Ok(())) => return,
        };
        // The client may have left.
        let _ = self.queue(last).await;
    }
}
