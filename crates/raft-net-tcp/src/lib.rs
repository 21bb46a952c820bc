//! Moves Raft messages between the nodes of a cluster over TCP: threads, blocking sockets, bounded
//! queues.
//!
//! ```text
//! Network::send --> Outbox (one a peer, bounded) -> writer thread --TCP--> reader thread -> event
//!                                                   connects, writes,      delivers messages,
//!                                                   pings                  answers pings
//! ```
//!
//! Each node opens a connection to each of its peers and sends its messages on it. So a pair of
//! nodes shares two connections, and each connection has one writer and one reader: the nodes need
//! not agree on which of them dials. A snapshot has a connection of its own, so that no message
//! waits behind it.
//!
//! # What holds
//!
//! 1. [`Network::send`] never blocks. A peer that is slow, dead or hostile costs a bounded queue.
//! 2. Messages to one peer arrive in the order they were sent, or not at all. Losses are counted.
//!    After a loss that Raft would otherwise wait for, the owner gets [`NetEvent::Unreachable`].
//! 3. A message is delivered only if it names the peer of its connection as the sender and this
//!    node as the receiver.
//! 4. Received bytes never make a thread panic, and memory is allocated only for bytes that have
//!    arrived. Frames, entries, connections and handshakes have limits.
//! 5. No event is delivered after [`Network::shutdown`] has returned.
//! 6. If [`Config::directory`] is set, a peer that shows another data directory than before is
//!    refused, unless it declares that it rejoins.
//! 7. Nodes that know that they follow different timelines ([`Introduction::timeline`]) refuse each
//!    other.
//! 8. Peers can be added, moved and removed while the network runs ([`Network::set_peer`],
//!    [`Network::remove_peer`]). Connections with other peers are not affected. A removed peer
//!    leaves no thread, socket, message or snapshot behind.
//! 9. With [discovery](Network::start_discovering), nodes find each other after any change of
//!    members and addresses, as long as each knows one running member or is known by one.
//!
//! A host name is looked up again for every new connection.
//!
//! # Detecting dead peers
//!
//! A connection whose other end lost its power looks like an idle one. The writer therefore sends a
//! keepalive every [`Timing::keepalive_interval`], even between messages: a ping, or an empty frame
//! while a ping is not answered yet. The reader answers each ping.
//!
//! The reader closes a connection on which nothing arrived for [`Timing::silence_timeout`]. The
//! writer closes one where no answer came for as many intervals as fit into that time. Both allow a
//! distant peer two round trips more, because a link that answers late is not a dead one.
//!
//! The process itself answers, rather than `TCP_USER_TIMEOUT`, because the kernel of a stopped or
//! hung process goes on acknowledging bytes that the process will never read. The writer counts
//! intervals rather than time, so that it does not mistake a pause of its own process for the
//! silence of the other one.
//!
//! # Reading order
//!
//! - `config`, `directory`, `introduction`, `event` and `stats` are the interface.
//! - `format` and `wire_types` encode messages, `handshake` the first frames of a connection.
//!   `compression` makes large frames smaller.
//! - `outbox` queues the messages for one peer; `direct_write` bypasses the queue when it is empty.
//! - `outgoing` is the writer thread, with `dial` to connect and `pings` to detect a dead peer.
//! - `incoming` is the reader thread. `inbound_connections` limits how many there are, and
//!   `duplicates` detects two processes that run as the same peer.
//! - `known_peers` checks that a peer still has the data directory it had, and `peers_file` is the
//!   file in which that is stored.
//! - `snapshot` sends and receives snapshots, and `requests` has connections for the owner's own
//!   protocol.
//! - `discovery` finds members that have joined or moved, with the `roster` of other nodes and the
//!   `routes` to each peer.
//! - `network` starts and stops the threads; `link` is the state that they share, and `links` the
//!   set of peers.
//!
//! # What it does not do
//!
//! It neither encrypts nor authenticates: the handshake protects against mistakes, not against an
//! attacker who can write to the port. The content of a snapshot's pieces is opaque to this crate.

pub mod compression;
mod config;
mod dial;
mod direct_write;
mod directory;
mod discovery;
mod duplicates;
mod event;
pub mod format;
mod handshake;
mod inbound_connections;
mod incoming;
mod introduction;
mod known_peers;
mod link;
mod links;
mod network;
mod outbox;
mod outgoing;
pub mod peers_file;
mod pings;
mod problem;
mod requests;
mod roster;
mod routes;
mod snapshot;
mod start_error;
mod stats;
mod wire_types;

pub use config::{Config, Limits, Snapshots, Timing};
pub use directory::{Directory, DirectoryId};
pub use discovery::{Discovery, Finding, Progress, is_ahead};
pub use event::{NetEvent, Refusal, RefusalCode};
pub use introduction::Introduction;
pub use known_peers::FILE as PEERS_FILE;
pub use network::{Network, StatsReader};
pub use requests::{Requests, connect_to_join};
pub use roster::{RequestsError, Roster, RosterPeer, await_caller, inquire};
pub use routes::Routes;
pub use snapshot::{SnapshotReceiver, SnapshotSender, SnapshotSink, SnapshotSource};
pub use start_error::StartError;
pub use stats::{NetStats, PeerStats, SnapshotProgress};
