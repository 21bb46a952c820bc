//! [`LargeRevision`]: sends a revision of any size to a watch, with the memory of one piece.
//!
//! The node reports such a revision in parts, and etcd's clients need it in one response, or in
//! fragments with nothing between them. So the parts are measured first. They are kept for sending
//! while they are small and memory is plentiful, and read a second time otherwise, at the pace of
//! the client.
//!
//! Neither many watchers nor a paused one can therefore exhaust memory, and no watch has to be
//! cancelled for it. The cost is that watches do not share the second reading.
//!
//! A revision that the node has *paced* takes the same way, because its watchers lack memory.

use std::time::Duration;

use etcd_messages::WatchResponse;
use kv_node::memory::{Charge, ResponseMemory};
use kv_node::watches::{Excerpt, SharedEvent};
use kv_proto::{Event, Revision};
use tokio::time::{Instant, timeout_at};

use super::delivery::PacedSender;
use crate::etcd::basics::blocking::run_blocking;
use crate::etcd::basics::format::Format;
use crate::etcd::basics::status::{Code, Result, Status};
use crate::etcd::encoding::watch_events::{self, Pieces};

/// The maximum size of a revision that is kept. etcd begins to fragment only above it.
const MAX_KEPT_BYTES: usize = 1 << 20;

/// The size of the events that are read at a time.
const PIECE_BYTES: usize = 128 << 10;

/// While a piece is read, it exists as a record, as events, and twice encoded.
const COPIES: usize = 4;

/// How long a piece may wait for its client while memory is short. It is read again later.
const MAX_HOLD_TIME: Duration = Duration::from_secs(1);

/// With this code, a client resumes its watches, and learns there which of them are compacted.
const LOST: Status =
    Status::new(Code::Unavailable, "etcdserver: the revision was compacted while it was sent");

/// The events of one watch in one revision, as far as the node has reported them.
#[derive(Debug)]
pub(crate) struct LargeRevision {
    excerpt: Excerpt,
    /// `None` for a client that takes fragments, which need no length.
    format: Option<Format>,
    /// All events, unless they were dropped.
    kept: Option<Vec<SharedEvent>>,
    charge: Charge,
    size: Size,
    /// The length of the events in the client's format.
    encoded_bytes: usize,
    largest_event_bytes: usize,
}

/// The number and size of events. Equal sizes show that both readings have found the same events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Size {
    events: usize,
    bytes: usize,
}

impl Size {
    fn add(&mut self, events: &[SharedEvent]) {
        self.events += events.len();
        self.bytes += watch_events::size_bytes(events);
    }
}

impl LargeRevision {
    pub(crate) fn new(excerpt: Excerpt, format: Option<Format>, memory: &ResponseMemory) -> Self {
        let kept = Some(Vec::new());
        let charge = memory.charge(0);
        Self {
            excerpt,
            format,
            kept,
            charge,
            size: Size::default(),
            encoded_bytes: 0,
            largest_event_bytes: 0,
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.excerpt.revision()
    }

    /// Measures the next part of the revision, and keeps it if memory allows.
    pub(crate) fn add(&mut self, events: Vec<SharedEvent>, memory: &ResponseMemory) {
        self.excerpt.renew();
        self.size.add(&events);
        let sizes = events.iter().map(SharedEvent::size_bytes);
        self.largest_event_bytes = sizes.fold(self.largest_event_bytes, usize::max);
        if let Some(format) = self.format {
            self.encoded_bytes += watch_events::encoded_bytes(format, &events);
        }

        let bytes = self.size.bytes + self.size.events * size_of::<Event>();
        let keeps = self.size.events == 0 || (bytes <= MAX_KEPT_BYTES && memory.is_plentiful());
        if !keeps {
            self.kept = None;
        }

        self.charge.set(self.kept.as_ref().map_or(0, |_| bytes));
        if let Some(kept) = &mut self.kept {
            kept.extend(events);
        }
    }

    /// Drops the events, so that they are read again at the pace of the client.
    pub(crate) fn drop_events(&mut self) {
        if self.size.events > 0 {
            self.kept = None;
            self.charge.set(0);
        }
    }

    /// Returns the events with their charge, if they were kept.
    pub(crate) fn take_kept(
        &mut self,
        memory: &ResponseMemory,
    ) -> Option<(Vec<SharedEvent>, Charge)> {
        let events = self.kept.take()?;
        let charge = std::mem::replace(&mut self.charge, memory.charge(0));
        Some((events, charge))
    }

    /// Returns false if the events exceed the size of a message of gRPC.
    pub(crate) fn fits(&self, response: &WatchResponse) -> bool {
        self.format.is_none_or(|it| Pieces::new(it, response, self.encoded_bytes).is_some())
    }

    /// Reads the events again, and sends them with the other fields of `response`.
    pub(crate) async fn send(self, response: WatchResponse, sender: PacedSender<'_>) -> Result<()> {
        let Self { excerpt, format, mut charge, size, encoded_bytes, largest_event_bytes, .. } =
            self;
        let max_piece_bytes = size.bytes.min(PIECE_BYTES + largest_event_bytes);
        let pieces = format.and_then(|it| Pieces::new(it, &response, encoded_bytes));
        let mut rest = Unsent { excerpt, pieces, read: Size::default() };

        // Some clients take each HTTP chunk for a line of JSON, so a line is divided only if memory
        // is short.
        let is_json = matches!(sender.responder.format(), Format::Json(_));
        if is_json && format.is_some() && sender.memory.is_plentiful_with(encoded_bytes) {
            charge.set(encoded_bytes);
            let mut line = Vec::with_capacity(encoded_bytes + PIECE_BYTES);
            while rest.read != size {
                line.extend(rest.next_piece(size, &response, sender).await?);
            }
            sender.responder.count_message();
            return sender.responder.send_counted(line.into(), Some(Box::new(charge))).await;
        }

        // The length of the next piece and how much of it is sent, if it had to be dropped.
        let mut begun = None;
        while rest.read != size {
            sender.responder.drained().await?;
            let mut charge = sender.acquire(COPIES * max_piece_bytes).await;
            let mut after = rest.clone();
            let piece = after.next_piece(size, &response, sender).await?;
            let (length, mut sent_bytes) = begun.take().unwrap_or((piece.len(), 0));
            if piece.len() != length {
                return Err(LOST);
            }

            let is_line = is_json && format.is_none() && sent_bytes == 0;
            charge.set(length);
            let stays_whole = is_line && sender.memory.is_plentiful();
            if stays_whole {
                sender.responder.send_counted(piece.into(), Some(Box::new(charge))).await?;
            } else if !send_slices(&piece, &mut sent_bytes, &after.excerpt, sender).await? {
                begun = Some((length, sent_bytes));
                continue;
            }

            rest = after;
            // A fragment is a message. Other pieces are parts of a single one.
            if format.is_none() || rest.read == size {
                sender.responder.count_message();
            }
        }
        Ok(())
    }
}

/// The events that are not sent. A clone reads the same piece again.
#[derive(Clone)]
struct Unsent {
    excerpt: Excerpt,
    /// `None` for fragments.
    pieces: Option<Pieces>,
    read: Size,
}

impl Unsent {
    /// Reads and encodes the next events. `all` is the size of the revision at its first reading.
    async fn next_piece(
        &mut self,
        all: Size,
        response: &WatchResponse,
        sender: PacedSender<'_>,
    ) -> Result<Vec<u8>> {
        let mut excerpt = self.excerpt.clone();
        let (events, advanced) = run_blocking(move || (excerpt.read(PIECE_BYTES), excerpt)).await?;
        self.excerpt = advanced;
        let events = events.ok().filter(|it| !it.is_empty()).ok_or(LOST)?;

        self.read.add(&events);
        let is_last = self.read.events >= all.events;
        // A previous pair may have vanished too. The response must not look complete then.
        if is_last && self.read != all {
            return Err(LOST);
        }

        sender.wait_for_turn(watch_events::size_bytes(&events)).await;
        Ok(if let Some(pieces) = &mut self.pieces {
            if is_last { pieces.last(&events) } else { pieces.next(&events) }
        } else {
            let fragment = WatchResponse { fragment: !is_last, ..response.clone() };
            watch_events::encode(sender.responder.format(), &fragment, &events).concat()
        })
    }
}

/// Sends the rest of a piece. Returns false if a slow client should not keep its memory.
async fn send_slices(
    piece: &[u8],
    sent_bytes: &mut usize,
    excerpt: &Excerpt,
    sender: PacedSender<'_>,
) -> Result<bool> {
    let mut turn_ends_at = Instant::now() + MAX_HOLD_TIME;
    while *sent_bytes < piece.len() {
        // The first slice of a turn never waits, so every turn makes progress.
        if let Ok(drained) = timeout_at(turn_ends_at, sender.responder.drained()).await {
            drained?;
            *sent_bytes += sender.slice(&piece[*sent_bytes..]).await?;
            excerpt.renew();
        } else if sender.memory.is_plentiful() {
            turn_ends_at = Instant::now() + MAX_HOLD_TIME;
        } else {
            return Ok(false);
        }
    }
    Ok(true)
}
