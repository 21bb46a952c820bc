//! [`PacedSender`]: sends large responses in slices, at the pace of their clients.
//!
//! The connection gets one small copy at a time. So the response itself stays here, where it counts
//! against the [`ResponseMemory`] and can be dropped if its client stops reading.

use std::time::Duration;

use hyper::body::Bytes;
use kv_node::buffers::Buffers;
use kv_node::memory::{Charge, POLL_INTERVAL, ResponseMemory};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::etcd::basics::format::Format;
use crate::etcd::basics::status::{Code, Result, Status};
use crate::etcd::encoding::grpc::PREFIX_BYTES;
use crate::etcd::encoding::stream::Responder;
use crate::etcd::encoding::to_json::Conversion;
use crate::etcd::state::json_turns::JsonTurns;
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// The largest size of a slice.
const SLICE_BYTES: usize = 32 << 10;

/// A longer message is freed on another thread: this one serves other clients.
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

/// Sends to one client, and watches whether other reads wait for memory meanwhile.
#[derive(Clone, Copy)]
pub(crate) struct PacedSender<'a> {
    pub(crate) responder: &'a Responder,
    pub(crate) memory: &'a ResponseMemory,
    memory_queue: &'a Mutex<()>,
    json_turns: &'a JsonTurns,
    buffers: Buffers,
}

impl<N: Node> Etcd<N> {
    pub(crate) fn paced<'a>(&'a self, responder: &'a Responder) -> PacedSender<'a> {
        PacedSender {
            responder,
            memory: &self.shared.memory,
            memory_queue: &self.shared.memory_queue,
            json_turns: &self.json_turns,
            buffers: self.buffers,
        }
    }
}

impl PacedSender<'_> {
    /// Waits for memory, in order of arrival. The caller must hold none meanwhile.
    pub(crate) async fn acquire(self, bytes: usize) -> Charge {
        let _turn = self.memory_queue.lock().await;
        let mut waiting = None;
        while !self.memory.has_space() {
            waiting.get_or_insert_with(|| self.memory.wait());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.memory.charge(bytes)
    }

    /// Sends encoded messages, which `charge` counts.
    pub(crate) async fn message(self, message: Bytes, mut charge: Charge) -> Result<()> {
        let mut contended = Duration::ZERO;
        match self.responder.format() {
            Format::Grpc => self.send_all(&message, &mut contended).await?,
            Format::Json(method) => {
                let mut json = Conversion::new(&method.response.name, &message[PREFIX_BYTES..]);
                loop {
                    self.wait_for_turn(message.len()).await;
                    // A piece ends with a value, so half a slice usually leaves room for it.
                    let Some(piece) = json.next_piece(SLICE_BYTES / 2) else { break };
                    charge.set(message.len() + piece.len());
                    self.send_all(piece.as_bytes(), &mut contended).await?;
                }
            }
        }

        if message.len() > HUGE_BYTES {
            tokio::task::spawn_blocking(move || drop((message, charge)));
        }
        Ok(())
    }

    /// Sends `bytes` in slices. `contended` is the time that the response has blocked other reads.
    async fn send_all(self, bytes: &[u8], contended: &mut Duration) -> Result<()> {
        let mut sent_bytes = 0;
        while sent_bytes < bytes.len() {
            // Waits add up across slices, or a very slow client could block other reads for ever.
            let waits_since = Instant::now();
            let is_taken = self.wait_for_client(CONTENTION_POLL_INTERVAL).await?;
            if self.memory.is_contended() {
                *contended += waits_since.elapsed().min(CONTENTION_POLL_INTERVAL);
            }
            if *contended > CONTENDED_TIMEOUT {
                return Err(STALLED);
            }

            if is_taken {
                sent_bytes += self.slice(&bytes[sent_bytes..]).await?;
            }
        }
        Ok(())
    }

    /// Waits until the connection has taken all slices. Returns false if that takes longer than
    /// `patience` while other reads wait for memory.
    pub(crate) async fn wait_for_client(self, patience: Duration) -> Result<bool> {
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
    pub(crate) async fn drained(self) -> Result<()> {
        timeout(STALL_TIMEOUT, self.responder.drained()).await.unwrap_or(Err(STALLED))
    }

    /// Sends the first slice of `bytes`, and returns its length.
    pub(crate) async fn slice(self, bytes: &[u8]) -> Result<usize> {
        let slice = &bytes[..bytes.len().min(self.slice_bytes())];
        self.responder.send_encoded(Bytes::copy_from_slice(slice)).await?;
        Ok(slice.len())
    }

    /// Like [`slice`](Self::slice), from `offset`. A short piece is sent as it is.
    pub(crate) async fn send_piece(self, piece: &Bytes, offset: usize) -> Result<usize> {
        if piece.len() > 2 * self.slice_bytes() {
            return self.slice(&piece[offset..]).await;
        }
        self.responder.send_encoded(piece.slice(offset..)).await?;
        Ok(piece.len() - offset)
    }

    /// Waits until up to this many bytes may be encoded.
    pub(crate) async fn wait_for_turn(self, bytes: usize) {
        self.json_turns.wait(self.responder.format(), || bytes).await;
    }

    /// A stream whose client does not read keeps two slices. They may take as much as a small
    /// response, for which the heap has memory.
    fn slice_bytes(self) -> usize {
        self.buffers.limit(SLICE_BYTES).min(self.memory.small_bytes() / 2)
    }
}
