//! [`PacedSender`]: sends large responses in slices, at the pace of their clients.
//!
//! The connection gets one small copy at a time. So the response itself stays here, where it counts
//! against the [`ResponseMemory`] and can be dropped if its client stops reading.

use std::time::Duration;

use hyper::body::Bytes;
use kv_http2::WrittenBytes;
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

/// The response to a write gets that time again if its connection has taken this much meanwhile.
const STEADY_BYTES: u64 = 1 << 20;

/// How often it does. A busy connection may have one stream that is never read.
const MAX_EXTENSIONS: u32 = 15;

/// How often such a response looks for those reads.
const CONTENTION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a client may leave a slice unread. A list holds a pin, so it must end some time.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);

const STALLED: Status = Status::new(
    Code::ResourceExhausted,
    "etcdserver: the response was dropped because the client read too slowly (max-answer-memory)",
);

/// Unlike [`STALLED`], this must not look like a rejection.
const RESULT_LOST: Status = Status::new(
    Code::Internal,
    "etcdserver: the call was executed, but its response was dropped because the client read too \
     slowly (max-answer-memory)",
);

/// What a call may have done. A client can repeat only a read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    Read,
    Write,
}

impl Effect {
    /// Returns the status with which a call ends after this failure to send its response.
    fn status_after(self, failure: Status) -> Status {
        if matches!(self, Self::Write) && failure == STALLED { RESULT_LOST } else { failure }
    }
}

/// The time for which a response may still block other reads.
struct Patience {
    effect: Effect,
    left: Duration,
    extensions: u32,
    /// Those of the connection when `left` was full.
    written_bytes: u64,
}

impl Patience {
    fn new(effect: Effect, written: &WrittenBytes) -> Self {
        Self { effect, left: CONTENDED_TIMEOUT, extensions: 0, written_bytes: written.get() }
    }

    fn spend(&mut self, time: Duration, written: &WrittenBytes) -> Result<()> {
        if let Some(left) = self.left.checked_sub(time) {
            self.left = left;
            return Ok(());
        }

        let is_steady = written.get() - self.written_bytes >= STEADY_BYTES;
        if matches!(self.effect, Effect::Read) || !is_steady || self.extensions == MAX_EXTENSIONS {
            return Err(self.effect.status_after(STALLED));
        }

        *self = Self { extensions: self.extensions + 1, ..Self::new(self.effect, written) };
        Ok(())
    }
}

/// Sends to one client, and watches whether other reads wait for memory meanwhile.
#[derive(Clone, Copy)]
pub(crate) struct PacedSender<'a> {
    pub(crate) responder: &'a Responder,
    pub(crate) memory: &'a ResponseMemory,
    memory_queue: &'a Mutex<()>,
    json_turns: &'a JsonTurns,
    buffers: Buffers,
    written: &'a WrittenBytes,
}

impl<N: Node> Etcd<N> {
    pub(crate) fn paced<'a>(&'a self, responder: &'a Responder) -> PacedSender<'a> {
        PacedSender {
            responder,
            memory: &self.shared.memory,
            memory_queue: &self.shared.memory_queue,
            json_turns: &self.json_turns,
            buffers: self.buffers,
            written: &self.written,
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
    pub(crate) async fn message(
        self,
        message: Bytes,
        mut charge: Charge,
        effect: Effect,
    ) -> Result<()> {
        let mut patience = Patience::new(effect, self.written);
        match self.responder.format() {
            Format::Grpc => self.send_all(&message, &mut patience).await?,
            Format::Json(method) => {
                let mut json = Conversion::new(&method.response.name, &message[PREFIX_BYTES..]);
                loop {
                    self.wait_for_turn(message.len()).await;
                    // A piece ends with a value, so half a slice usually leaves room for it.
                    let Some(piece) = json.next_piece(SLICE_BYTES / 2) else { break };
                    charge.set(message.len() + piece.len());
                    self.send_all(piece.as_bytes(), &mut patience).await?;
                }
            }
        }

        if message.len() > HUGE_BYTES {
            tokio::task::spawn_blocking(move || drop((message, charge)));
        }
        Ok(())
    }

    /// Sends `bytes` in slices.
    async fn send_all(self, bytes: &[u8], patience: &mut Patience) -> Result<()> {
        let mut sent_bytes = 0;
        while sent_bytes < bytes.len() {
            // Waits add up across slices, or a very slow client could block other reads for ever.
            let waits_since = Instant::now();
            let waited = self.wait_for_client(CONTENTION_POLL_INTERVAL).await;
            let is_taken = waited.map_err(|failure| patience.effect.status_after(failure))?;
            if self.memory.is_contended() {
                patience
                    .spend(waits_since.elapsed().min(CONTENTION_POLL_INTERVAL), self.written)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many seconds of contention a response fails, and how.
    fn failure(effect: Effect, bytes_per_second: usize) -> (u32, Status) {
        let written = WrittenBytes::default();
        let mut patience = Patience::new(effect, &written);

        let spend = |second| {
            written.add(bytes_per_second);
            patience.spend(Duration::from_secs(1), &written).err().map(|status| (second, status))
        };
        (1..1000).find_map(spend).unwrap()
    }

    #[test]
    fn only_the_response_to_a_write_waits_longer_for_a_steady_reader() {
        assert_eq!(failure(Effect::Read, 1 << 20), (5, STALLED));
        assert_eq!(failure(Effect::Write, 100 << 10), (5, RESULT_LOST));
        assert_eq!(failure(Effect::Write, 256 << 10), (80, RESULT_LOST));
    }
}
