//! [`History`]: every state of the keys, and the events in between. It is never compacted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_proto::{Bytes, Event, EventKind, KeyValue, Revision};
use raft_core::Time;

#[derive(Debug, Default)]
pub(in crate::server) struct History {
    states: BTreeMap<Revision, Vec<KeyValue>>,
    created_at: BTreeMap<Revision, Time>,
    events: Vec<Event>,
}

impl History {
    /// Adds the next revision. Its events are in the order of their keys, as the operations of all
    /// simulated transactions are.
    pub(super) fn push(&mut self, revision: Revision, pairs: Vec<KeyValue>, now: Time) {
        let before = self.states.values().next_back().map_or(&[][..], Vec::as_slice);
        let keys: BTreeSet<_> = before.iter().chain(&pairs).map(|pair| &pair.key).collect();

        for key in keys {
            let old = before.iter().find(|pair| pair.key == *key);
            let new = pairs.iter().find(|pair| pair.key == *key);
            let (kind, pair) = match new {
                _ if new == old => continue,
                Some(new) => (EventKind::Put, new.clone()),
                None => (EventKind::Delete, deletion(key, revision)),
            };
            self.events.push(Event::new(kind, pair, old.cloned()));
        }

        self.states.insert(revision, pairs);
        self.created_at.insert(revision, now);
    }

    /// Adds a state that no events lead to. It replaces an incomplete one of the same revision.
    pub(super) fn jump(&mut self, revision: Revision, pairs: Vec<KeyValue>, now: Time) {
        self.states.insert(revision, pairs);
        self.created_at.entry(revision).or_insert(now);
    }

    /// Returns how long ago the first node reached a revision.
    pub(super) fn age(&self, revision: Revision, now: Time) -> Duration {
        self.created_at.get(&revision).map_or(Duration::ZERO, |at| now.since(*at))
    }

    pub(in crate::server) fn at(&self, revision: Revision) -> &[KeyValue] {
        self.states.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Returns the events of this revision and all later ones.
    pub(in crate::server) fn events_from(&self, revision: Revision) -> &[Event] {
        &self.events[self.events.partition_point(|event| event.kv.mod_revision < revision)..]
    }
}

fn deletion(key: &Bytes, mod_revision: Revision) -> KeyValue {
    let key = key.clone();
    let value = Bytes::default();
    KeyValue { key, value, create_revision: Revision::ZERO, mod_revision, version: 0, lease: None }
}
