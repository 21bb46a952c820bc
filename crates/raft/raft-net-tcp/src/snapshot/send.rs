//! Sends one snapshot: connects, sends the pieces, resumes after a broken connection.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pacing::Backoff;
use raft_core::{Message, Position};
use wire::frame::FrameReader;
use wire::transport::Transport;

use super::frames::{self, ReceiverFrame};
use super::outbound::Transfer;
use super::rate_limiter::RateLimiter;
use super::{MAX_UNCONFIRMED, SnapshotSource};
use crate::event::NetEvent;
use crate::handshake::{self, Purpose};
use crate::link::Link;
use crate::network_state::NetworkState;
use crate::outgoing::{ConnectError, OpenConnection, open_connection};
use crate::problem::Problem;

/// The limit for replies that are read during a write: the keepalives of more than an hour.
const MAX_BUFFERED_BYTES: usize = 64 << 10;

/// Sends one snapshot, and delivers the outcome to the application.
pub(super) fn send_snapshot(
    shared: &NetworkState,
    link: &Link,
    transfer: &Transfer,
    message: &Message,
    at: Position,
    source: Box<dyn SnapshotSource>,
) {
    let to = message.to;
    let started = Instant::now();
    log::info!("sending {to} a snapshot that ends at index {}", at.index);
    let outcome = SendSession::new(shared, link, transfer, message, source).run();

    let pieces = transfer.pieces.get();
    let bytes = transfer.bytes.get();
    let took = started.elapsed();
    let amount = format!("{pieces} pieces, {bytes} bytes, in {took:.1?}");
    match &outcome {
        Ok(()) => {
            log::info!("{to} received the snapshot that ends at index {}: {amount}", at.index);
        }
        Err(Failure::Cancelled) => {
            log::info!("the snapshot for {to} was cancelled after {amount}");
        }
        Err(failure) if shared.may_log(Some(to), Problem::SnapshotSent) => {
            log::warn!(
                "failed to send {to} the snapshot that ends at index {}, after {amount}: \
                 {failure}; will retry if needed",
                at.index
            );
        }
        Err(_) => {}
    }

    if let Err(Failure::Permanent(_)) = &outcome {
        // The application may send the next snapshot as soon as it gets the outcome, and that one
        // would be refused for the same reason.
        transfer.pause(shared.timing.backoff_max);
    }
    shared.emit(NetEvent::SnapshotSent { to, arrived: outcome.is_ok().then_some(at) });
}

/// Why a snapshot did not arrive. Reasons are escaped for display: the other node may have written
/// them, and must not be able to forge log lines.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The application cancelled the transfer.
    #[error("it was cancelled")]
    Cancelled,
    /// The connection broke. Another one may succeed.
    #[error("{}", .0.escape_debug())]
    Broken(String),
    /// Another attempt would fail as well.
    #[error("{}", .0.escape_debug())]
    Permanent(String),
}

fn broken(error: impl fmt::Display) -> Failure {
    Failure::Broken(error.to_string())
}

struct SendSession<'a> {
    shared: &'a NetworkState,
    link: &'a Link,
    transfer: &'a Transfer,
    message: &'a Message,
    source: Box<dyn SnapshotSource>,
    /// Identifies this snapshot, so that a later connection can resume it.
    id: u64,
    rate: RateLimiter,
    /// How many bytes were sent that did not count against `rate`.
    exempted_bytes: u64,
    /// How many pieces the source has provided so far. The receiver cannot ask for a later one.
    known: u64,
    /// When the receiver last replied.
    last_progress: Instant,
}

impl<'a> SendSession<'a> {
    fn new(
        shared: &'a NetworkState,
        link: &'a Link,
        transfer: &'a Transfer,
        message: &'a Message,
        source: Box<dyn SnapshotSource>,
    ) -> Self {
        let last_progress = Instant::now();
        let rate = RateLimiter::new(shared.snapshots.max_bytes_per_second, last_progress);
        // The keys of the hasher are random: the standard library has no other source.
        let id = RandomState::new().hash_one(message.to);

        Self {
            shared,
            link,
            transfer,
            message,
            source,
            id,
            rate,
            exempted_bytes: 0,
            known: 0,
            last_progress,
        }
    }

    /// Tries again until the snapshot is installed, or there is no progress for too long.
    fn run(mut self) -> Result<(), Failure> {
        let timing = &self.shared.timing;
        let mut backoff = Backoff::new(timing.backoff_min, timing.backoff_max);
        loop {
            let last_progress = self.last_progress;
            let ended = self.attempt();
            self.transfer.socket_shutdown.clear();
            let why = match ended {
                _ if self.transfer.is_cancelled() => return Err(Failure::Cancelled),
                Err(Failure::Broken(why)) => why,
                other => return other,
            };

            if self.last_progress > last_progress {
                backoff.reset();
            }
            if self.last_progress.elapsed() >= self.shared.snapshots.patience {
                return Err(Failure::Broken(why));
            }

            log::debug!("the snapshot for {} was interrupted: {why}; resuming", self.link.peer);
            if !self.transfer.pause(backoff.next_wait()) {
                return Err(Failure::Cancelled);
            }
        }
    }

    /// Sends as much as one connection allows.
    fn attempt(&mut self) -> Result<(), Failure> {
        let timeout = self.shared.snapshots.patience;
        let called = open_connection(
            self.shared,
            self.link,
            &self.link.address(),
            Purpose::Snapshot,
            &self.transfer.socket_shutdown,
        );
        let OpenConnection { stream, mut frames, .. } = called.map_err(connect_failure)?;

        stream.socket().set_read_timeout(Some(timeout)).map_err(broken)?;
        stream.socket().set_write_timeout(Some(timeout)).map_err(broken)?;
        frames.set_max_body_bytes(frames::MAX_REPLY_BYTES);
        self.transmit(&mut SnapshotConnection { stream: &*stream, frames, timeout })
    }

    /// Offers the snapshot, sends the pieces that the receiver lacks, and waits until the receiver
    /// has installed it.
    fn transmit(&mut self, connection: &mut SnapshotConnection<'_>) -> Result<(), Failure> {
        let mut buffer = Vec::new();
        frames::offer(&mut buffer, self.id, self.message).map_err(permanent)?;
        self.write(connection, &buffer)?;

        // The reply says where to resume, or that an earlier connection has completed the transfer.
        let Some(mut confirmed) = self.next_reply(connection)? else { return Ok(()) };
        if confirmed > self.known {
            return Err(Failure::Permanent(format!("it requested piece {confirmed} out of order")));
        }

        let mut next = confirmed;
        loop {
            while next - confirmed >= MAX_UNCONFIRMED {
                let reply = self.next_reply(connection)?;
                confirmed = in_order(reply, confirmed, next)?;
            }

            let Some(piece) = self.source.piece(next).map_err(Failure::Permanent)? else { break };
            self.known = self.known.max(next + 1);
            let limit = self.shared.snapshots.max_piece_bytes;
            if piece.len() > limit {
                let size = piece.len();
                let why = format!("piece {next} has {size} bytes, above the limit of {limit}");
                return Err(Failure::Permanent(why));
            }

            buffer.clear();
            frames::piece(&mut buffer, next, &piece).map_err(permanent)?;
            self.write(connection, &buffer)?;
            self.transfer.pieces.add(1);
            next += 1;
        }

        buffer.clear();
        frames::end(&mut buffer, next).map_err(permanent)?;
        self.write(connection, &buffer)?;

        // The receiver keeps replying while it installs the snapshot.
        while let Some(reply) = self.next_reply(connection)? {
            confirmed = in_order(Some(reply), confirmed, next)?;
        }
        Ok(())
    }

    /// Writes `bytes` in small slices, no faster than the rate limit allows.
    fn write(
        &mut self,
        connection: &mut SnapshotConnection<'_>,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        self.rate.set(self.current_limit());
        for slice in bytes.chunks(self.rate.slice_bytes()) {
            let exempted_bytes = self.exempted_bytes + slice.len() as u64;
            let is_exempt = exempted_bytes <= self.transfer.exempt_bytes.load(Ordering::Relaxed);
            let wait = if is_exempt { Duration::ZERO } else { self.rate.wait(Instant::now()) };
            if !self.transfer.pause(wait) {
                return Err(Failure::Cancelled);
            }

            connection.write_all(slice)?;
            if is_exempt {
                self.exempted_bytes = exempted_bytes;
            } else {
                self.rate.consume(slice.len(), Instant::now());
            }
            self.transfer.bytes.add(slice.len());
        }
        Ok(())
    }

    fn current_limit(&self) -> Option<NonZeroU64> {
        let configured = NonZeroU64::new(self.shared.snapshot_rate.load(Ordering::Relaxed))?;
        if !self.shared.is_snapshot_rate_flexible.load(Ordering::Relaxed) {
            return Some(configured);
        }

        let proposed = self.transfer.proposed_rate.load(Ordering::Relaxed);
        NonZeroU64::new(proposed).max(Some(configured))
    }

    /// Waits for the receiver. Returns the piece that it asks for, or `None` if the snapshot is
    /// installed.
    fn next_reply(
        &mut self,
        connection: &mut SnapshotConnection<'_>,
    ) -> Result<Option<u64>, Failure> {
        let reply = connection.reply()?;
        self.last_progress = Instant::now();
        match reply {
            ReceiverFrame::Next { piece } => Ok(Some(piece)),
            ReceiverFrame::Done => Ok(None),
            ReceiverFrame::Refused { sentence } => Err(Failure::Permanent(sentence)),
        }
    }
}

fn connect_failure(why: ConnectError) -> Failure {
    match why {
        ConnectError::Refused(refusal) | ConnectError::NotAdmitted(refusal) => {
            Failure::Permanent(refusal.sentence)
        }
        ConnectError::NotReached(error) => broken(error),
    }
}

fn permanent(error: impl fmt::Display) -> Failure {
    Failure::Permanent(error.to_string())
}

/// Checks that the receiver confirms only sent pieces, and never fewer than before.
fn in_order(reply: Option<u64>, confirmed: u64, next: u64) -> Result<u64, Failure> {
    match reply {
        Some(piece) if (confirmed..=next).contains(&piece) => Ok(piece),
        Some(piece) => Err(Failure::Broken(format!("it requested piece {piece} out of order"))),
        None => Err(Failure::Broken("it reported completion before the last piece".to_owned())),
    }
}

/// An open connection.
struct SnapshotConnection<'a> {
    stream: &'a dyn Transport,
    frames: FrameReader,
    timeout: Duration,
}

impl SnapshotConnection<'_> {
    fn broke(&self, error: &std::io::Error) -> Failure {
        if handshake::is_interruption(error) {
            return Failure::Broken(format!("it stalled for {:?}", self.timeout));
        }
        broken(error)
    }

    /// Writes `bytes`, for as long as the receiver reads or replies. On a slow link, a large socket
    /// buffer can stay full for longer than the timeout.
    fn write_all(&mut self, mut bytes: &[u8]) -> Result<(), Failure> {
        while !bytes.is_empty() {
            match self.stream.send(bytes) {
                Ok(0) => return Err(broken("it closed the connection")),
                Ok(count) => bytes = &bytes[count..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if handshake::is_interruption(&error) && self.buffer_replies()? => {}
                Err(error) => return Err(self.broke(&error)),
            }
        }
        Ok(())
    }

    /// Reads without blocking, and returns true if the receiver has sent anything.
    fn buffer_replies(&mut self) -> Result<bool, Failure> {
        if self.frames.unread().len() >= MAX_BUFFERED_BYTES {
            return Ok(false);
        }

        self.stream.socket().set_nonblocking(true).map_err(broken)?;
        let read = self.frames.fill(&mut self.stream);
        self.stream.socket().set_nonblocking(false).map_err(broken)?;
        Ok(matches!(read, Ok(1..)))
    }

    fn reply(&mut self) -> Result<ReceiverFrame, Failure> {
        loop {
            if let Some(body) = self.frames.next_frame().map_err(broken)? {
                return frames::decode_receiver_frame(body).map_err(broken);
            }
            match self.frames.fill(&mut self.stream) {
                Ok(0) => return Err(broken("it closed the connection")),
                Ok(_) => {}
                // A read with a timeout is interrupted when this process resumes after a pause.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.broke(&error)),
            }
        }
    }
}
