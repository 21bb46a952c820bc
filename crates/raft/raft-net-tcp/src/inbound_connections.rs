//! The connections that other nodes have opened to this one, and their limits.
//!
//! Invariants:
//! 1. At most [`MAX_UNIDENTIFIED`] connections are in their handshake. One more shuts the oldest of
//!    them, which is the least likely to be a peer's: a peer sends its hello within a round trip.
//! 2. Each peer has at most one connection for each purpose. A new one shuts the old one, which was
//!    most likely left by a process that has restarted.

use std::collections::{BTreeMap, VecDeque};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};

use raft_core::NodeId;

use crate::handshake::Purpose;
use crate::sync::{lock, shut};

/// The maximum number of concurrent handshakes.
pub(crate) const MAX_UNIDENTIFIED: usize = 64;

/// The sockets of all inbound connections, kept so that any thread can shut them down.
#[derive(Debug, Default)]
pub(crate) struct InboundConnections(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    /// The number of connections so far, which is the id of the latest one.
    registered: u64,
    /// The connections that are in their handshake, oldest first.
    unidentified: VecDeque<InboundConnection>,
    identified: BTreeMap<(NodeId, Purpose), InboundConnection>,
    stopped: bool,
}

#[derive(Debug)]
struct InboundConnection {
    id: ConnectionId,
    stream: Arc<TcpStream>,
}

/// Identifies one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId(u64);

/// A connection that may begin its handshake.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Registered {
    pub(crate) id: ConnectionId,
    /// There were too many, so the oldest one was shut.
    pub(crate) evicted_oldest: bool,
}

impl InboundConnections {
    /// Adds a new connection, whose peer is not known yet. Returns `None` if this node is stopping.
    pub(crate) fn register(&self, stream: &Arc<TcpStream>) -> Option<Registered> {
        let mut state = lock(&self.0);
        if state.stopped {
            return None;
        }

        let is_full = state.unidentified.len() >= MAX_UNIDENTIFIED;
        if is_full && let Some(oldest) = state.unidentified.pop_front() {
            shut(&oldest.stream);
        }

        state.registered += 1;
        let id = ConnectionId(state.registered);
        state.unidentified.push_back(InboundConnection { id, stream: Arc::clone(stream) });
        Some(Registered { id, evicted_oldest: is_full })
    }

    /// Records that the connection belongs to `peer`, and shuts the peer's older one. Returns false
    /// if the connection itself has been shut meanwhile.
    pub(crate) fn identify(&self, id: ConnectionId, peer: NodeId, purpose: Purpose) -> bool {
        let mut state = lock(&self.0);
        let position = state.unidentified.iter().position(|connection| connection.id == id);
        let Some(connection) = position.and_then(|at| state.unidentified.remove(at)) else {
            return false;
        };

        if let Some(older) = state.identified.insert((peer, purpose), connection) {
            shut(&older.stream);
        }
        true
    }

    /// Removes a connection that has ended.
    pub(crate) fn remove(&self, id: ConnectionId) {
        let mut state = lock(&self.0);
        state.unidentified.retain(|it| it.id != id);
        state.identified.retain(|_, it| it.id != id);
    }

    /// Returns true if the peer has a connection on which it sends messages.
    pub(crate) fn hears_from(&self, peer: NodeId) -> bool {
        lock(&self.0).identified.contains_key(&(peer, Purpose::Messages))
    }

    /// Shuts the current connections of one peer. It may open new ones.
    pub(crate) fn shut_all_of(&self, peer: NodeId) {
        let state = lock(&self.0);
        for (_, connection) in state.identified.iter().filter(|((of, _), _)| *of == peer) {
            shut(&connection.stream);
        }
    }

    /// Shuts all connections, and refuses new ones.
    pub(crate) fn stop(&self) {
        let mut state = lock(&self.0);
        state.stopped = true;
        for connection in state.unidentified.iter().chain(state.identified.values()) {
            shut(&connection.stream);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;

    /// Both ends of `count` connections: the other side's, and ours.
    fn connections(count: usize) -> Vec<(TcpStream, Arc<TcpStream>)> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let connect = |_| {
            let theirs = TcpStream::connect(address).expect("it listens");
            let patience = Some(Duration::from_secs(30));
            theirs.set_read_timeout(patience).expect("a socket");
            (theirs, Arc::new(listener.accept().expect("it connected").0))
        };
        (0..count).map(connect).collect()
    }

    /// Waits until the other side has ended the connection; false if it does not.
    fn is_shut(mut theirs: &TcpStream) -> bool {
        matches!(theirs.read(&mut [0]), Ok(0))
    }

    #[test]
    fn a_crowd_of_strangers_makes_the_oldest_go() {
        let inbound_connections = InboundConnections::default();
        let crowd = connections(MAX_UNIDENTIFIED + 1);
        let registered: Vec<Registered> =
            crowd.iter().filter_map(|(_, ours)| inbound_connections.register(ours)).collect();

        assert!(registered[..MAX_UNIDENTIFIED].iter().all(|it| !it.evicted_oldest));
        assert!(registered[MAX_UNIDENTIFIED].evicted_oldest);
        assert!(is_shut(&crowd[0].0));
        assert!(
            !inbound_connections.identify(registered[0].id, NodeId::new(2), Purpose::Messages),
            "too late"
        );
        assert!(inbound_connections.identify(registered[1].id, NodeId::new(2), Purpose::Messages));
    }

    #[test]
    fn of_two_connections_of_a_peer_the_newest_stays() {
        let inbound_connections = InboundConnections::default();
        let pair = connections(3);
        let peer = NodeId::new(2);
        let old = inbound_connections.register(&pair[0].1).expect("running").id;
        let new = inbound_connections.register(&pair[1].1).expect("running").id;
        let other = inbound_connections.register(&pair[2].1).expect("running").id;

        assert!(inbound_connections.identify(other, peer, Purpose::Snapshot));
        let purpose = Purpose::Messages;
        assert!(
            inbound_connections.identify(old, peer, purpose)
                && inbound_connections.identify(new, peer, purpose)
        );
        assert!(is_shut(&pair[0].0));

        inbound_connections.remove(old);
        let holds =
            |purpose| lock(&inbound_connections.0).identified.contains_key(&(peer, purpose));
        assert!(holds(Purpose::Messages), "the new one's place");
        assert!(holds(Purpose::Snapshot), "of another purpose");

        inbound_connections.remove(new);
        inbound_connections.remove(other);
        assert!(lock(&inbound_connections.0).identified.is_empty());
    }

    #[test]
    fn after_the_end_nobody_is_let_in() {
        let inbound_connections = InboundConnections::default();
        let pair = connections(2);
        let first = inbound_connections.register(&pair[0].1);
        assert!(first.is_some());

        inbound_connections.stop();
        assert!(is_shut(&pair[0].0));
        assert_eq!(inbound_connections.register(&pair[1].1), None);
    }
}
