//! Messages that promise something, held back until what they promise is durable.
//!
//! This module is why a driver may execute every action immediately. Two rules cover the whole
//! protocol:
//! 1. No message is sent before the sender's term is durable.
//! 2. No message is sent before the vote it grants, or the entries it acknowledges, are durable.
//!
//! A held message is dropped when it becomes obsolete: any message when its term ends, a vote
//! request when the campaign ends, and an acknowledgement when its entries are truncated.
//!
//! If this ordering were left to the driver, no test would reveal a mistake before a power failure.

use alloc::collections::VecDeque;

use crate::message::{Body, Message};
use crate::types::{Index, PersistId, Term};

/// How many messages are held at most: more than a leader has in flight to one follower, or a
/// cluster has members.
const MAX_HELD: usize = 1024;

/// The outgoing messages that wait for a write to become durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct HeldMessages {
    /// In the order of the writes they wait for.
    messages: VecDeque<(PersistId, Message)>,
}

impl HeldMessages {
    /// Holds `message` until the write `until` is durable. Beyond [`MAX_HELD`], the message is
    /// dropped, which a peer tolerates like any loss on the network.
    pub(crate) fn hold(&mut self, until: PersistId, message: Message) {
        if self.messages.is_empty() {
            self.messages.push_back((until, message));
        } else {
            self.hold_with_others(until, message);
        }
    }

    /// Like [`HeldMessages::hold`], but kept off the hot path of a caller that rarely holds.
    #[cold]
    pub(crate) fn hold_cold(&mut self, until: PersistId, message: Message) {
        self.hold(until, message);
    }

    /// Inserts `message` in the order of the writes, unless it is a duplicate or the queue is full.
    #[cold]
    fn hold_with_others(&mut self, until: PersistId, message: Message) {
        if self.messages.len() >= MAX_HELD || self.is_duplicate(until, &message) {
            return;
        }

        let later = self.messages.iter().rev().take_while(|(id, _)| *id > until).count();
        match later {
            0 => self.messages.push_back((until, message)),
            _ => self.messages.insert(self.messages.len() - later, (until, message)),
        }
    }

    /// Whether the last message that waits for `until` acknowledges as much as `message`.
    fn is_duplicate(&self, until: PersistId, message: &Message) -> bool {
        let held = self.messages.iter().rfind(|(id, _)| *id == until);
        let is_acknowledgement = matches!(message.body, Body::Appended { .. });
        is_acknowledgement && held.is_some_and(|(_, held)| held == message)
    }

    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Removes and returns the next message that waits for no write after `durable`.
    pub(crate) fn release(&mut self, durable: PersistId) -> Option<Message> {
        self.messages.pop_front_if(|(until, _)| *until <= durable).map(|(_, message)| message)
    }

    /// Drops all messages, because a new term begins. That includes pre-votes, which name either
    /// the term that has just begun or a still later one.
    pub(crate) fn forget_ended_term(&mut self) {
        self.messages.clear();
    }

    /// Drops the requests for votes and pre-votes: the campaign is over, and the end of the log
    /// that they speak of may soon be replaced.
    pub(crate) fn forget_campaign(&mut self) {
        self.messages.retain(|(_, message)| {
            let body = &message.body;
            !matches!(body, Body::PreVote { .. } | Body::Vote { .. } | Body::TransferVote { .. })
        });
    }

    /// Drops the acknowledgements of entries from index `from` on, which this node can no longer
    /// promise.
    pub(crate) fn forget_acknowledged(&mut self, from: Index) {
        let vouches = |body: &Body| matches!(body, Body::Appended { matched } if *matched >= from);
        self.messages.retain(|(_, message)| !vouches(&message.body));
    }

    /// Whether no held message acknowledges an index beyond `last`.
    pub(crate) fn acknowledges_at_most(&self, last: Index) -> bool {
        let is_within =
            |body: &Body| !matches!(body, Body::Appended { matched } if *matched > last);
        self.messages.iter().all(|(_, message)| is_within(&message.body))
    }

    /// Renumbers the awaited writes relative to `origin`, and removes duplicate messages. See
    /// [`normal_form`](crate::normal_form).
    pub(crate) fn normalise(&mut self, origin: PersistId) {
        for (until, message) in core::mem::take(&mut self.messages) {
            if self.messages.iter().all(|(_, other)| *other != message) {
                self.messages.push_back((until.counted_from(origin), message));
            }
        }
    }

    /// Whether every held message belongs to `term`, or is a pre-vote for a later term.
    pub(crate) fn is_all_of(&self, term: Term) -> bool {
        self.messages.iter().all(|(_, message)| match message.body {
            Body::PreVote { .. } | Body::PreVoteReply { granted: true } => message.term > term,
            _ => message.term == term,
        })
    }
}
