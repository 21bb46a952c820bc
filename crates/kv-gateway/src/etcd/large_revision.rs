//! [`LargeRevision`]: sends a revision of any size to a watch, with the memory of one piece.
//!
//! The node reports such a revision in parts, and etcd's clients need it in one response, or in
//! fragments with nothing between them. So the parts are measured first. They are kept for sending
//! while they are small and memory is plentiful, and read a second time otherwise, at the pace of
//! the client.

use hyper::body::Bytes;
use kv_node::memory::{Charge, ResponseMemory};
use kv_node::watches::{Excerpt, SharedEvent};
use kv_proto::{Event, Revision};

use super::delivery::Sender;
use super::messages::WatchResponse;
use super::ranges::aside;
use super::status::{Code, Result, Status};
use super::stream::Format;
use super::watch_events::{self, Pieces};

/// The most that is kept of a revision. It is below the size at which etcd begins to fragment.
const MAX_KEPT_BYTES: usize = 1 << 20;

/// The size of the events that are read at a time. A client that does not read holds that much.
const PIECE_BYTES: usize = 128 << 10;

/// With this code, a client resumes its watches, and learns there which of them are compacted.
const LOST: Status =
    Status::new(Code::Unavailable, "etcdserver: the revision was compacted while it was sent");

/// The events of one watch in one revision, as far as the node has reported them.
#[derive(Debug)]
pub(super) struct LargeRevision {
    excerpt: Excerpt,
    /// `None` for a client that takes fragments, which need no length.
    format: Option<Format>,
    /// All events, unless they were dropped.
    kept: Option<Vec<SharedEvent>>,
    charge: Charge,
    size: Size,
    /// The length of the events in the client's format.
    encoded_bytes: usize,
}

/// What shows that the second reading has found the same events as the first.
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
    pub(super) fn new(excerpt: Excerpt, format: Option<Format>, memory: &ResponseMemory) -> Self {
        let (kept, charge) = (Some(Vec::new()), memory.charge(0));
        Self { excerpt, format, kept, charge, size: Size::default(), encoded_bytes: 0 }
    }

    pub(super) fn revision(&self) -> Revision {
        self.excerpt.revision()
    }

    pub(super) fn add(&mut self, events: Vec<SharedEvent>, memory: &ResponseMemory) {
        self.excerpt.renew();
        self.size.add(&events);
        if let Some(format) = self.format {
            self.encoded_bytes += watch_events::encoded_bytes(format, &events);
        }
        let bytes = self.size.bytes + self.size.events * size_of::<Event>();
        let keeps = self.size.events == 0 || bytes <= MAX_KEPT_BYTES && memory.is_plentiful();
        self.kept.take_if(|_| !keeps);
        self.charge.set(self.kept.as_ref().map_or(0, |_| bytes));
        if let Some(kept) = &mut self.kept {
            kept.extend(events);
        }
    }

    /// Returns the events with their charge, if they were kept.
    pub(super) fn take_kept(
        &mut self,
        memory: &ResponseMemory,
    ) -> Option<(Vec<SharedEvent>, Charge)> {
        Some((self.kept.take()?, std::mem::replace(&mut self.charge, memory.charge(0))))
    }

    /// Returns false if the events exceed the size of a message of gRPC.
    pub(super) fn fits(&self, response: &WatchResponse) -> bool {
        self.format.is_none_or(|it| Pieces::new(it, response, self.encoded_bytes).is_some())
    }

    /// Reads the events again, and sends them with the other fields of `response`.
    pub(super) async fn send(self, response: WatchResponse, to: Sender<'_>) -> Result<()> {
        let Self { mut excerpt, format, mut charge, size, encoded_bytes, .. } = self;
        let mut pieces = format.and_then(|it| Pieces::new(it, &response, encoded_bytes));
        // Some clients take each chunk of HTTP for a line of JSON, so that is divided only in need.
        let is_json = matches!(format, Some(Format::Json(_)));
        let mut line = (is_json && to.memory.is_plentiful_with(encoded_bytes)).then(|| {
            charge.set(encoded_bytes);
            Vec::with_capacity(encoded_bytes + PIECE_BYTES)
        });
        let mut sent = Size::default();
        while sent != size {
            to.answers.drained().await?;
            let events;
            (events, excerpt) = aside(move || (excerpt.read(PIECE_BYTES), excerpt)).await?;
            let events = events.ok().filter(|it| !it.is_empty()).ok_or(LOST)?;
            sent.add(&events);
            // A previous pair may have vanished too. The response must not look complete then.
            if sent.events >= size.events && sent != size {
                return Err(LOST);
            }
            let Some(pieces) = &mut pieces else {
                let fragment = WatchResponse { fragment: sent != size, ..response.clone() };
                let charge = to.memory.charge(watch_events::size_bytes(&events));
                to.answers.send_events(&fragment, events, Some(Box::new(charge))).await?;
                continue;
            };
            let piece = pieces.next(&events, sent == size);
            drop(events);
            if let Some(line) = &mut line {
                line.extend_from_slice(&piece);
            } else {
                let charge = to.memory.charge(piece.len());
                to.answers.send_counted(piece.into(), Some(Box::new(charge))).await?;
            }
        }
        match line {
            Some(line) => to.answers.send_counted(Bytes::from(line), Some(Box::new(charge))).await,
            None => Ok(()),
        }
    }
}
