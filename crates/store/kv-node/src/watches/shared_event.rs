//! [`SharedEvent`]: an event that many watches report, and that is encoded once for all of them.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kv_proto::response::EventMetadata;
use kv_proto::{Event, KeyValue, WatchEnd, WatchReply};

/// The size of a pair besides its key and value. It exceeds the pair's metadata in a native frame
/// and in a message of gRPC, so a limit on the size of events also limits those.
const PAIR_BYTES: usize = 64;

/// An event with its encodings. Each is made by the first thread that needs it.
#[derive(Clone, Debug)]
pub struct SharedEvent(Arc<Encodings>);

#[derive(Debug)]
struct Encodings {
    event: Event,
    native: OnceLock<EventMetadata>,
    grpc: OnceLock<Bytes>,
    json: OnceLock<Bytes>,
    count: Arc<AtomicU64>,
}

impl SharedEvent {
    /// Wraps an event. Each encoding adds one to `count`.
    pub fn new(event: Event, count: Arc<AtomicU64>) -> Self {
        Self(Arc::new(Encodings {
            event,
            native: OnceLock::new(),
            grpc: OnceLock::new(),
            json: OnceLock::new(),
            count,
        }))
    }

    /// Returns the same change with the pair before it.
    #[must_use]
    pub fn with_previous(&self, previous: KeyValue) -> Self {
        Self::new(Event::new(self.kind, self.kv.clone(), Some(previous)), Arc::clone(&self.0.count))
    }

    pub fn size_bytes(&self) -> usize {
        let pair_bytes = |pair: &KeyValue| PAIR_BYTES + pair.key.len() + pair.value.len();
        pair_bytes(&self.kv) + self.prev.as_ref().map_or(0, pair_bytes)
    }

    /// Returns its encoding for the native protocol, which sends keys and values as they are.
    pub fn native(&self) -> &EventMetadata {
        self.once(&self.0.native, EventMetadata::new)
    }

    pub fn grpc(&self, encode: fn(&Event) -> Bytes) -> &Bytes {
        self.once(&self.0.grpc, encode)
    }

    pub fn json(&self, encode: fn(&Event) -> Bytes) -> &Bytes {
        self.once(&self.0.json, encode)
    }

    fn once<'a, T>(&self, encoding: &'a OnceLock<T>, encode: fn(&Event) -> T) -> &'a T {
        encoding.get_or_init(|| {
            self.0.count.fetch_add(1, Ordering::Relaxed);
            encode(self)
        })
    }
}

impl Deref for SharedEvent {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.0.event
    }
}

/// A [`WatchReply`] inside a node, where watches share their events.
#[derive(Clone, Debug)]
pub enum SharedReply {
    Created,
    Events {
        /// The changes, in order.
        events: Vec<SharedEvent>,
        /// Whether the last revision may continue in the next response.
        continues: bool,
    },
    Progress,
    Ended(WatchEnd),
}

impl From<SharedReply> for WatchReply {
    fn from(reply: SharedReply) -> Self {
        match reply {
            SharedReply::Created => Self::Created,
            SharedReply::Events { events, continues } => Self::Events {
                events: events.iter().map(|it| Event::clone(it)).collect(),
                continues,
            },
            SharedReply::Progress => Self::Progress,
            SharedReply::Ended(why) => Self::Ended(why),
        }
    }
}
