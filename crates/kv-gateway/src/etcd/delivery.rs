//! Sends large responses in slices, at the pace of their clients.
//!
//! The connection gets one small copy at a time. So the response itself stays here, where it counts
//! against the [`ResponseMemory`] and can be dropped if its client stops reading.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use kv_node::memory::{Charge, ResponseMemory, SMALL_RESPONSE_BYTES};
use tokio::time::{Instant, timeout};

use super::Etcd;
use super::grpc::PREFIX_BYTES;
use super::json;
use super::lists::List;
use super::meters::Metered;
use super::ranges::aside;
use super::status::{Code, Result, Status};
use super::stream::{Answers, Format};
use crate::body::Body;
use crate::node::Node;

/// The size of a slice. A stream whose client does not read keeps up to two.
const SLICE_BYTES: usize = 32 << 10;

/// The maximum size of a piece of a list that is sent in place of a slice.
const MAX_UNCOPIED_BYTES: usize = 2 * SLICE_BYTES;

/// A longer message is converted and freed on another thread: this one serves other clients.
const HUGE_BYTES: usize = 1 << 20;

/// How long a response that cannot be read again may keep its memory while other reads wait for it.
const CONTENDED_TIMEOUT: Duration = Duration::from_secs(4);

/// How often such a response looks for those reads.
const CONTENTION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a client may leave a slice unread. A list holds a pin, so it must end some time.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);

const STALLED: Status = Status::new(
    Code::ResourceExhausted,
    "etcdserver: the response was dropped because the client read too slowly (max-answer-memory)",
);

/// The response to a call with one request.
pub(super) enum Unary {
    /// A message with the prefix of gRPC, which the connection can take as it is.
    Small(Bytes),
    Large(Large),
}

/// A response that must be [delivered](Etcd::deliver).
pub(super) enum Large {
    Message(Bytes, Charge),
    List(Box<List>),
}

impl Unary {
    pub(super) fn new(message: Bytes, memory: &ResponseMemory) -> Self {
        if message.len() <= SMALL_RESPONSE_BYTES {
            return Self::Small(message);
        }
        let charge = memory.charge(message.len());
        Self::Large(Large::Message(message, charge))
    }
}

impl<N: Node> Etcd<N> {
    /// Starts to send a response, and returns the body that it arrives in.
    pub(super) fn deliver(
        self: &Arc<Self>,
        response: Large,
        format: Format,
        metered: Metered,
    ) -> Body {
        let etcd = Arc::clone(self);
        let (answers, body) = Answers::new(format, self.meters(), &metered);
        tokio::spawn(async move {
            let sender = Sender { answers: &answers, memory: &etcd.shared.memory };
            let sent = async {
                match response {
                    Large::Message(message, charge) => sender.message(message, charge).await,
                    Large::List(list) => list.send_whole(&etcd.calls, sender).await,
                }
            };
            let result = tokio::select! {
                result = sent => result,
                () = answers.closed() => return,
            };
            answers.end(metered.finish(result)).await;
        });
        body
    }
}

#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) answers: &'a Answers,
    pub(super) memory: &'a ResponseMemory,
}

impl Sender<'_> {
    /// Sends encoded messages, which `charge` counts.
    pub(super) async fn message(self, mut message: Bytes, mut charge: Charge) -> Result<()> {
        if let Format::Json(method) = self.answers.format() {
            let is_huge = message.len() > HUGE_BYTES;
            let convert = move || json::object(&method.response.0, &message[PREFIX_BYTES..]);
            message = if is_huge { aside(convert).await? } else { convert() }.into();
            charge.set(message.len());
        }
        let (mut sent_bytes, mut contended) = (0, Duration::ZERO);
        while sent_bytes < message.len() {
            // The times add up, or a client that reads a trickle could block the others for ever.
            let waits_since = Instant::now();
            let is_taken = self.wait_for_client(CONTENTION_POLL_INTERVAL).await?;
            if self.memory.is_contended() {
                contended += waits_since.elapsed().min(CONTENTION_POLL_INTERVAL);
            }
            if contended > CONTENDED_TIMEOUT {
                return Err(STALLED);
            }
            if is_taken {
                sent_bytes += self.slice(&message[sent_bytes..]).await?;
            }
        }
        if message.len() > HUGE_BYTES {
            tokio::task::spawn_blocking(move || drop((message, charge)));
        }
        Ok(())
    }

    /// Waits until the connection has taken all slices. Returns false if that takes longer than
    /// `patience` while other reads wait for memory.
    pub(super) async fn wait_for_client(self, patience: Duration) -> Result<bool> {
        let contended = async {
            loop {
                tokio::time::sleep(patience).await;
                if self.memory.is_contended() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            drained = self.drained() => drained.map(|()| true),
            () = contended => Ok(false),
        }
    }

    /// Waits until the connection has taken all slices, whatever other reads do.
    pub(super) async fn drained(self) -> Result<()> {
        timeout(STALL_TIMEOUT, self.answers.drained()).await.unwrap_or(Err(STALLED))
    }

    /// Sends the first slice of `bytes`, and returns its length.
    pub(super) async fn slice(self, bytes: &[u8]) -> Result<usize> {
        let slice = &bytes[..bytes.len().min(SLICE_BYTES)];
        self.answers.send_encoded(Bytes::copy_from_slice(slice)).await?;
        Ok(slice.len())
    }

    /// Like [`slice`](Self::slice), from `offset`. A short piece is sent as it is.
    pub(super) async fn piece(self, piece: &Bytes, offset: usize) -> Result<usize> {
        if piece.len() > MAX_UNCOPIED_BYTES {
            return self.slice(&piece[offset..]).await;
        }
        self.answers.send_encoded(piece.slice(offset..)).await?;
        Ok(piece.len() - offset)
    }
}
