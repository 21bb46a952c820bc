//! [`Subscription`]: the state of one watch, without I/O.
//!
//! 1. It knows the revision up to which it has everything, and continues after it at another node.
//!    Of a revision that came in part, it knows the number of changes, and skips these.
//! 2. The connection is shared, so it cannot wait for a watch that is not read. Such a watch pauses
//!    instead: it is cancelled at the server, and created again when its events have been taken.
//! 3. It still takes the events that are in flight, or the server would have to send them again.

use std::collections::VecDeque;
use std::task::Waker;

use kv_proto::{Event, Revision, RpcError, Watch};

use crate::error::Error;

/// A watch with this much unread pauses at the next revision.
const PAUSE_BYTES: usize = 1 << 20;

/// A watch with this much unread takes no event of a further revision. The buffers of a server and
/// of both sockets usually hold less.
const MAX_UNREAD_BYTES: usize = 16 << 20;

/// The memory of an event besides its keys and values.
const EVENT_BYTES: usize = 256;

#[derive(Debug)]
pub(crate) struct Subscription {
    watch: Watch,
    /// The first revision that is not complete.
    next: Revision,
    /// Number of changes of that revision that have arrived.
    received: usize,
    /// Number of changes that arrive again, because their revision came only in part.
    duplicates: usize,
    events: VecDeque<Event>,
    unread_bytes: usize,
    pub(crate) is_paused: bool,
    /// The ID of the watch on the current link.
    pub(crate) request: Option<u64>,
    /// The node was asked to cancel that request, and has not confirmed it yet.
    pub(crate) is_cancelling: bool,
    /// The reader waits for the next report of progress.
    pub(crate) wants_progress: bool,
    /// Why the watch has ended. The reader gets this error after the remaining events.
    pub(crate) end: Option<Error>,
    pub(crate) waker: Option<Waker>,
}

impl Subscription {
    pub(crate) fn new(mut watch: Watch, from: Revision) -> Self {
        // Without progress reports, a quiet watch would resume at a long compacted revision.
        watch.options.progress = true;
        Self {
            watch,
            next: from,
            received: 0,
            duplicates: 0,
            events: VecDeque::new(),
            unread_bytes: 0,
            is_paused: false,
            request: None,
            is_cancelling: false,
            wants_progress: false,
            end: None,
            waker: None,
        }
    }

    /// Returns the watch to create at a node, unless there is one or none is wanted.
    pub(crate) fn resume(&mut self) -> Option<Watch> {
        if self.request.is_some() || self.is_paused || self.end.is_some() {
            return None;
        }

        self.duplicates = self.received;
        Some(self.watch.clone().from_revision(self.next))
    }

    /// Returns the revision of the first change that the reader has not taken.
    pub(crate) fn next_revision(&self) -> Revision {
        self.events.front().map_or(self.next, |event| event.kv.mod_revision)
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Takes the events of a response. Returns false if the watch takes no more of them.
    pub(crate) fn receive(&mut self, events: Vec<Event>) -> bool {
        for event in events {
            let revision = event.kv.mod_revision;
            if revision < self.next {
                continue;
            }
            if revision > self.next {
                self.advance_to(revision);
            }

            // Pause only between revisions, or the server would keep resending a large one.
            if self.received == 0 && self.unread_bytes >= PAUSE_BYTES {
                self.is_paused = true;
                if self.unread_bytes >= MAX_UNREAD_BYTES {
                    return false;
                }
            }

            if self.duplicates > 0 {
                self.duplicates -= 1;
                continue;
            }

            self.received += 1;
            self.unread_bytes += size_bytes(&event);
            self.events.push_back(event);
        }
        true
    }

    /// Records that everything up to this revision has arrived. Returns whether that is new.
    pub(crate) fn complete(&mut self, revision: Revision) -> bool {
        let is_new = revision >= self.next;
        if is_new {
            self.advance_to(revision.next());
        }
        is_new
    }

    fn advance_to(&mut self, revision: Revision) {
        self.next = revision;
        self.received = 0;
        self.duplicates = 0;
    }

    /// Returns the error for a compaction that has overtaken the watch.
    pub(crate) fn compacted(&self, compacted: Revision) -> Error {
        Error::Server(RpcError::Compacted { asked: self.next, compacted })
    }

    /// Takes the oldest unread event. Taking the last one ends a pause.
    pub(crate) fn pop(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        self.unread_bytes -= size_bytes(&event);
        if self.events.is_empty() {
            self.is_paused = false;
        }
        Some(event)
    }
}

fn size_bytes(event: &Event) -> usize {
    let pairs = [&event.kv].into_iter().chain(&event.prev);
    EVENT_BYTES + pairs.map(|pair| pair.key.len() + pair.value.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use kv_proto::{EventKind, KeyValue};

    use super::*;

    fn large(revision: u64) -> Event {
        let revision = Revision::new(revision);
        let kv = KeyValue {
            key: (*b"k").into(),
            value: vec![0; MAX_UNREAD_BYTES].into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: None,
        };
        Event::new(EventKind::Put, kv, None)
    }

    #[test]
    fn a_paused_watch_takes_the_events_in_flight() {
        let mut watch = Subscription::new(Watch::key("k"), Revision::new(5));
        let medium = |revision| {
            let mut event = large(revision);
            event.kv.value = vec![0; PAUSE_BYTES].into();
            vec![event]
        };

        assert!(watch.receive(medium(5)) && !watch.is_paused, "its reader may be prompt");
        assert!(watch.receive(medium(6)) && watch.receive(medium(7)) && watch.is_paused);
        assert_eq!(std::iter::from_fn(|| watch.pop()).count(), 3);
    }

    #[test]
    fn an_unread_watch_pauses_between_revisions_and_resumes_once_it_is_read() {
        let mut watch = Subscription::new(Watch::key("k"), Revision::new(5));
        assert!(watch.receive(vec![large(5), large(5)]), "a revision is not divided");
        assert!(!watch.receive(vec![large(5), large(7), large(8)]));

        for _ in 0..3 {
            assert_eq!(watch.resume(), None);
            assert_eq!(watch.pop().map(|event| event.kv.mod_revision.get()), Some(5));
        }
        assert_eq!(watch.resume().and_then(|it| it.options.from), Some(Revision::new(7)));
    }
}
