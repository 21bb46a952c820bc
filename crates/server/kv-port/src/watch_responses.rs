//! [`WatchResponses`]: the responses to the watches of a connection, on their way to the client.

use std::collections::VecDeque;

use kv_node::watches::{SharedReply, Unfetched, WatchUpdate};

/// Further responses are encoded only while the connection has less to send. So a client that
/// stalls keeps little memory, because clients share the keys and values that are not encoded.
pub(crate) const MAX_UNSENT_BYTES: usize = 64 << 10;

/// The memory of a response besides its events.
const RESPONSE_BYTES: usize = 256;

/// The responses of a connection that has watches.
#[derive(Debug, Default)]
pub(crate) struct WatchResponses {
    /// Responses that are not encoded.
    waiting: VecDeque<WatchUpdate>,
    /// Encoded responses that the client may not have, each with the number of the last byte of the
    /// output that belongs to it.
    encoded: VecDeque<(u64, Unfetched)>,
    /// The ID and the memory of each request for a watch that has no response yet.
    uncreated: VecDeque<(u64, usize)>,
    uncreated_bytes: usize,
}

impl WatchResponses {
    /// Notes a request of this size for a new watch.
    pub(crate) fn expect(&mut self, id: u64, request_bytes: usize) {
        let bytes = RESPONSE_BYTES + request_bytes;
        self.uncreated.push_back((id, bytes));
        self.uncreated_bytes += bytes;
    }

    /// Returns the memory of the requests that the node has neither accepted nor rejected.
    pub(crate) fn uncreated_bytes(&self) -> usize {
        self.uncreated_bytes
    }

    pub(crate) fn add(&mut self, response: WatchUpdate) {
        // The first response of a watch has one of these kinds.
        if matches!(response.reply, SharedReply::Created | SharedReply::Ended(_))
            && let Some(index) = self.uncreated.iter().position(|(id, _)| *id == response.id)
            && let Some((_, bytes)) = self.uncreated.remove(index)
        {
            self.uncreated_bytes -= bytes;
        }
        self.waiting.push_back(response);
    }

    pub(crate) fn next(&mut self) -> Option<WatchUpdate> {
        self.waiting.pop_front()
    }

    /// Notes that a response was encoded, and ends with this byte of the output.
    pub(crate) fn encoded(&mut self, end: u64, unfetched: Unfetched) {
        self.encoded.push_back((end, unfetched));
    }

    /// Notes that the output was sent up to this byte.
    pub(crate) fn sent(&mut self, end: u64) {
        while self.encoded.pop_front_if(|(last, _)| *last <= end).is_some() {}
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the memory of the waiting responses, without their events: the watches limit those.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.len() * RESPONSE_BYTES
    }
}
