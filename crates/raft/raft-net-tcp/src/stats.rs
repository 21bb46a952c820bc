//! Counters. They start at zero with the network and never fall, except for the state of the queue
//! and of the connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft_core::NodeId;

/// The counters of a whole network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetStats {
    /// The counters of each peer.
    pub peers: BTreeMap<NodeId, PeerStats>,
    /// Inbound connections that were refused, or whose handshake failed or timed out.
    pub connections_refused: u64,
    /// Messages given to [`send`](crate::Network::send) whose sender is not this node or whose
    /// receiver is not a peer.
    pub messages_misaddressed: u64,
}

/// The counters of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStats {
    /// Whether this node can send to the peer now.
    pub connected: bool,
    /// The number of times this node connected to the peer.
    pub connects: u64,
    /// Messages waiting to be written.
    pub queued_messages: usize,
    /// The size of these messages in bytes.
    pub queued_bytes: usize,
    /// Messages handed to the operating system.
    pub sent_messages: u64,
    /// Bytes handed to the operating system, pings and headers included.
    pub sent_bytes: u64,
    /// Writes to the socket. One write may contain many messages.
    pub sent_writes: u64,
    /// Messages received and delivered to the application.
    pub received_messages: u64,
    /// Bytes received from the peer.
    pub received_bytes: u64,
    /// Messages dropped because the queue was full.
    pub dropped_queue_full: u64,
    /// Messages dropped because there was no connection to write them to.
    pub dropped_unreachable: u64,
    /// Messages dropped because they can never be sent: too large, or entries out of order.
    pub dropped_unsendable: u64,
    /// Messages received and dropped because their sender is not the peer, or their receiver is not
    /// this node.
    pub dropped_spoofed: u64,
    /// Progress of the snapshot that is being sent to the peer; `None` if there is none.
    pub snapshot: Option<SnapshotProgress>,
}

/// Progress of sending a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Pieces handed to the operating system. A piece that was sent twice counts twice.
    pub pieces: u64,
    /// Bytes handed to the operating system.
    pub bytes: u64,
}

/// The live counters behind [`PeerStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connected: AtomicBool,
    pub(crate) connects: Counter,
    pub(crate) sent_messages: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) sent_writes: Counter,
    pub(crate) received_messages: Counter,
    pub(crate) received_bytes: Counter,
    pub(crate) dropped_queue_full: Counter,
    pub(crate) dropped_unreachable: Counter,
    pub(crate) dropped_unsendable: Counter,
    pub(crate) dropped_spoofed: Counter,
}

impl Counters {
    /// Counts one write of `messages` messages in `bytes` bytes.
    pub(crate) fn wrote(&self, messages: usize, bytes: usize) {
        self.sent_messages.add(messages);
        self.sent_bytes.add(bytes);
        self.sent_writes.add(1);
    }

    pub(crate) fn snapshot(&self, queued_messages: usize, queued_bytes: usize) -> PeerStats {
        PeerStats {
            connected: self.connected.load(Ordering::Relaxed),
            connects: self.connects.get(),
            queued_messages,
            queued_bytes,
            sent_messages: self.sent_messages.get(),
            sent_bytes: self.sent_bytes.get(),
            sent_writes: self.sent_writes.get(),
            received_messages: self.received_messages.get(),
            received_bytes: self.received_bytes.get(),
            dropped_queue_full: self.dropped_queue_full.get(),
            dropped_unreachable: self.dropped_unreachable.get(),
            dropped_unsendable: self.dropped_unsendable.get(),
            dropped_spoofed: self.dropped_spoofed.get(),
            snapshot: None,
        }
    }
}

/// A number that only grows. Relaxed ordering suffices: no other memory depends on it.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
