//! [`Excerpt`]: reads the events of one revision for one watch again.
//!
//! etcd's protocol has all events of a revision in one message, which begins with its length. So
//! the gateway measures a large revision while the hub reports it, and keeps only an excerpt.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use kv_proto::{EventKind, Revision};
use kv_store::{Feed, FeedError, FeedPosition, Lookup, Previous};

use super::kept_history::Claim;
use super::key_index::Keys;
use super::shared_event::SharedEvent;

/// The unread events of one watch in one revision. They outlast a compaction while they are in use.
#[derive(Clone, Debug)]
pub struct Excerpt {
    pub(super) feed: Weak<Feed>,
    pub(super) at: FeedPosition,
    pub(super) revision: Revision,
    pub(super) keys: Keys,
    pub(super) only: Option<EventKind>,
    pub(super) with_previous: bool,
    pub(super) claim: Claim,
    pub(super) encodings: Arc<AtomicU64>,
}

impl Excerpt {
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Notes that the client makes progress, so that the events are kept.
    pub fn renew(&self) {
        self.claim.renew();
    }

    /// Returns the next events: `max_bytes` or one event more, and none after the last one. The
    /// search for the end may be long, so stop when all have been read. Waits for the disk.
    pub fn read(&mut self, max_bytes: usize) -> Result<Vec<SharedEvent>, FeedError> {
        self.renew();
        let feed = self.feed.upgrade().ok_or(FeedError::Compacted(self.revision.next()))?;
        let mut pairs = feed.previous_pairs(Lookup::MemoryAndFile);

        let mut events = Vec::new();
        let mut bytes = 0;
        while events.is_empty() && self.at.revision < self.revision {
            let changes = feed.read(self.at, max_bytes)?;
            if changes.is_empty() {
                break;
            }

            for change in changes.iter().take_while(|it| it.revision() <= self.revision) {
                if bytes >= max_bytes {
                    self.at.next = change.number;
                    return Ok(events);
                }
                if !self.keys.contains(change.key())
                    || self.only.is_some_and(|only| only != change.kind())
                {
                    continue;
                }

                let previous = self.with_previous.then(|| pairs.get(change.number)).transpose()?;
                let previous = match previous {
                    Some(Previous::Known(pair)) => pair,
                    Some(Previous::InFile) | None => None,
                };
                let event = SharedEvent::new(change.event(previous), Arc::clone(&self.encodings));
                bytes += event.size_bytes();
                events.push(event);
            }
            self.at = changes.end();
        }
        Ok(events)
    }
}
