//! [`Backlog`]: the events that a stream of watches has taken from the node, and cannot send yet.
//!
//! They must count as fetched, or the node would hold back the rest of their revision for ever. So
//! the node does not limit them, and they are counted here.

use std::collections::{HashMap, VecDeque};

use kv_node::watches::{SharedEvent, SharedReply};
use kv_proto::Revision;

use crate::http2::Memory;
use crate::watches::WatchAnswer;

/// The waiting events of one stream.
#[derive(Debug)]
pub(super) struct Backlog {
    /// Has the bytes of all `shares`.
    memory: Memory,
    /// By the numbers of the watches.
    shares: HashMap<u64, Share>,
    /// Answers of the node that wait for the last fragment of another watch.
    deferred: VecDeque<WatchAnswer>,
}

/// The waiting events of one watch.
#[derive(Debug, Default)]
struct Share {
    /// Events of a revision that is not whole yet.
    partial: Vec<SharedEvent>,
    partial_bytes: usize,
    deferred_bytes: usize,
}

impl Backlog {
    pub(super) fn new(memory: Memory) -> Self {
        Self { memory, shares: HashMap::new(), deferred: VecDeque::new() }
    }

    /// Adds the next events of a watch, and returns those of whole revisions. `whole` is the last
    /// such revision, unless all are whole.
    pub(super) fn add(
        &mut self,
        number: u64,
        mut events: Vec<SharedEvent>,
        whole: Option<Revision>,
    ) -> Vec<SharedEvent> {
        let is_whole =
            |event: &SharedEvent| whole.is_none_or(|whole| event.kv.mod_revision <= whole);
        let partial = events.split_off(events.partition_point(is_whole));
        let earlier = self.shares.get(&number).and_then(|share| share.partial.first());
        if earlier.is_some_and(is_whole) {
            let later = std::mem::replace(&mut events, self.take_partial(number));
            events.extend(later);
        }
        if !partial.is_empty() {
            let (share, bytes) = (self.shares.entry(number).or_default(), size_bytes(&partial));
            share.partial.extend(partial);
            share.partial_bytes += bytes;
            self.memory.add(bytes);
        }
        events
    }

    /// Returns the size of the revision that a watch has in part.
    pub(super) fn partial_bytes(&self, number: u64) -> usize {
        self.shares.get(&number).map_or(0, |share| share.partial_bytes)
    }

    /// Removes the events of the revision that a watch has in part.
    pub(super) fn take_partial(&mut self, number: u64) -> Vec<SharedEvent> {
        let Some(share) = self.shares.get_mut(&number) else { return Vec::new() };
        self.memory.remove(std::mem::take(&mut share.partial_bytes));
        std::mem::take(&mut share.partial)
    }

    /// Keeps an answer for later, after the other ones.
    pub(super) fn defer(&mut self, answer: WatchAnswer) {
        let answer = self.count(answer);
        self.deferred.push_back(answer);
    }

    /// Keeps an answer for later, before the other ones.
    pub(super) fn put_back(&mut self, answer: WatchAnswer) {
        let answer = self.count(answer);
        self.deferred.push_front(answer);
    }

    fn count(&mut self, answer: WatchAnswer) -> WatchAnswer {
        let bytes = answer_bytes(&answer);
        if bytes > 0 {
            self.shares.entry(answer.id).or_default().deferred_bytes += bytes;
            self.memory.add(bytes);
        }
        WatchAnswer { unfetched: None, ..answer }
    }

    /// Removes the first deferred answer that is wanted.
    pub(super) fn take_deferred(
        &mut self,
        is_wanted: impl Fn(&WatchAnswer) -> bool,
    ) -> Option<WatchAnswer> {
        let answer = self.deferred.remove(self.deferred.iter().position(is_wanted)?)?;
        if let Some(share) = self.shares.get_mut(&answer.id) {
            let bytes = answer_bytes(&answer);
            share.deferred_bytes -= bytes;
            self.memory.remove(bytes);
        }
        Some(answer)
    }

    /// Returns the watch with the most bytes, if this stream has too many.
    pub(super) fn largest_beyond(&self, max_bytes: usize) -> Option<u64> {
        if !self.memory.is_exhausted(max_bytes) {
            return None;
        }
        self.shares.iter().max_by_key(|(_, share)| share.bytes()).map(|(number, _)| *number)
    }

    /// Drops the events of a watch, and its progress, which would claim that they were reported.
    pub(super) fn discard(&mut self, number: u64) {
        let Some(share) = self.shares.remove(&number) else { return };
        self.memory.remove(share.bytes());
        self.deferred.retain(|answer| {
            answer.id != number
                || !matches!(answer.reply, SharedReply::Events { .. } | SharedReply::Progress)
        });
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.memory.remove(self.shares.values().map(Share::bytes).sum());
    }
}

impl Share {
    fn bytes(&self) -> usize {
        self.partial_bytes + self.deferred_bytes
    }
}

/// Answers without events do not count: a watch has few of them.
fn answer_bytes(answer: &WatchAnswer) -> usize {
    match &answer.reply {
        SharedReply::Events { events, .. } => size_of::<WatchAnswer>() + size_bytes(events),
        _ => 0,
    }
}

fn size_bytes(events: &[SharedEvent]) -> usize {
    events.iter().map(|event| size_of::<kv_proto::Event>() + event.size_bytes()).sum()
}
