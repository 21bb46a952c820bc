//! A TCP transport for Raft messages, built on threads, blocking sockets and bounded queues.
//!
//! **This API is unstable**, apart from what `raft-node` exports at its root.
//!
//! ```text
//! Network::send --> Outbox (per peer, bounded) -> writer thread --TCP--> reader thread -> event
//!                                                 connects, writes,      delivers messages,
//!                                                 pings                  replies to pings
//! ```
//!
//! Each node opens a connection to each of its peers and sends its messages on it. So a pair of
//! nodes has two connections, each with one writer and one reader, and the nodes need not agree on
//! which of them dials. Snapshots use separate connections, so they never block messages.
//!
//! # Guarantees
//!
//! 1. [`Network::send`] never blocks. A slow, dead or hostile peer costs only a bounded queue.
//! 2. Messages to one peer arrive in order, or not at all. Losses are counted. After a loss that
//!    would otherwise stall Raft, the application gets [`NetEvent::Unreachable`].
//! 3. A message is delivered only if it names the connection's peer as the sender and this node as
//!    the receiver.
//! 4. No input can cause a panic, and memory is allocated only for bytes that have arrived. Frames,
//!    entries, connections and handshakes have limits.
//! 5. No event is delivered after [`Network::shutdown`] has returned.
//! 6. If [`Config::directory`] is set, a peer whose data directory has changed is rejected, unless
//!    it declares that it is rejoining.
//! 7. Nodes that know they are on different timelines ([`Introduction::timeline`]) reject each
//!    other.
//! 8. Peers can be added, moved and removed at runtime ([`Network::set_peer`],
//!    [`Network::remove_peer`]) without affecting other connections. A removed peer leaves no
//!    thread, socket, message or snapshot behind.
//! 9. With [discovery](Network::start_discovering), nodes find each other after any change of
//!    members and addresses, as long as each knows one running member or is known by one.
//!
//! Host names are resolved again for every new connection. If the lookup fails or is slow, the
//! address at which the peer was last reached is used.
//!
//! # Detecting dead peers
//!
//! A connection whose other end has lost power looks idle. The writer therefore sends a keepalive
//! every [`Timing::keepalive_interval`], even between messages: a ping, or an empty frame while a
//! ping is outstanding. The reader replies to each ping, and also without one while it is busy
//! receiving, because the ping may be waiting behind a large message.
//!
//! Networks with discovery announce their silence timeouts in the handshake. Once the round trip to
//! such a peer is measured, the writer sends only ten pings within the shorter of the two timeouts.
//!
//! The reader closes a connection on which nothing has arrived for [`Timing::silence_timeout`]. The
//! writer closes it after as many intervals without a reply as fit into that time. Both allow a
//! distant peer two extra round trips, because a slow link is not a dead one. The writer closes
//! a connection sooner only if the peer's host is unreachable, and it doubles its limits when it
//! has to close one connection after another.
//!
//! Pings are used instead of `TCP_USER_TIMEOUT` because the kernel keeps acknowledging bytes for a
//! stopped or hung process that will never read them. The writer counts intervals rather than time,
//! so that it does not mistake a pause of its own process for a silent peer.
//!
//! # Terms
//!
//! - The *application* is the program that owns the [`Network`].
//! - A *peer* is a node that the application has configured, or added with [`Network::set_peer`].
//! - The *caller* is the node that has opened a connection.
//! - A *roster* is a node's view of its cluster: its peers, their addresses, and the progress of
//!   its own log. Any node can request it with an [*inquiry*](inquire).
//! - A *guest* is a node of the same cluster that is not a peer, but whose log is ahead. It may
//!   have joined while this node was down, so discovery admits it until this node has caught up.
//!
//! # Reading order
//!
//! - `config`, `directory`, `introduction`, `event` and `stats` are the interface.
//! - `security` puts TLS between a socket and everything else, and `peer_hosts` ties a certificate
//!   to a member.
//! - `format` and `wire_types` encode messages, `handshake` the first frames of a connection.
//!   `compression` compresses large frames.
//! - `outbox` queues the messages for one peer; `direct_write` bypasses the queue when it is empty.
//! - `outgoing` is the writer thread, with `dial` to connect and `pings` to detect a dead peer.
//!   `resolver` remembers the last good address.
//! - `incoming` is the reader thread. `inbound_connections` limits how many there are, and
//!   `duplicates` detects two processes that run as the same peer. `read_progress` reports
//!   messages that arrive slowly.
//! - `known_peers` checks that a peer still has the data directory it had, and `peers_file` is the
//!   file in which that is stored.
//! - `snapshot` sends and receives snapshots, and `requests` has connections for the application's
//!   own protocol.
//! - `discovery` finds members that have joined or moved, with an `inquiry` at other nodes and the
//!   flags in `address_file`. `strangers` remembers the nodes that were not admitted, and
//!   `reception` responds while a node has no network yet. Their rules are in `raft-lifecycle`.
//! - `network` starts and stops the threads, and `sync` interrupts their blocking calls.
//!   `network_state` is what all threads share, `link` the state of one peer, and `links` the set
//!   of peers.
//!
//! # What it does not do
//!
//! By default there is no encryption or authentication: the handshake protects against
//! misconfiguration, not against an attacker who can reach the port. For that, enable the `tls`
//! feature and see [`Security`]. Snapshot contents are opaque to this crate.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod address_file;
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
mod inquiry;
mod introduction;
mod known_peers;
mod link;
mod links;
mod network;
mod network_state;
mod outbox;
mod outgoing;
mod panics;
mod peer_hosts;
mod peer_names;
pub mod peers_file;
mod pings;
mod platform;
mod problem;
mod read_progress;
mod reception;
mod removal;
mod requests;
mod resolver;
mod security;
mod snapshot;
mod start_error;
mod stats;
mod strangers;
mod sync;
mod wire_types;

pub use address_file::FILE as ADDRESSES_FILE;
pub use config::{Config, Limits, Snapshots, Timing};
pub use directory::{Directory, DirectoryId};
pub use discovery::{Discovery, Finding, Progress};
pub use event::{NetEvent, Refusal, RefusalCode};
pub use inquiry::{RequestsError, inquire, inquire_all};
pub use introduction::Introduction;
pub use known_peers::FILE as PEERS_FILE;
pub use network::{Network, StatsReader};
pub use panics::ThreadPanic;
pub use raft_lifecycle::{Roster, RosterPeer, Routes, is_ahead};
pub use reception::Reception;
pub use requests::{Requests, connect_to_join};
pub use security::Security;
pub use snapshot::{SnapshotReceiver, SnapshotSender, SnapshotSink, SnapshotSource};
pub use start_error::StartError;
pub use stats::{NetStats, PeerStats, SnapshotProgress};
#[cfg(feature = "tls")]
pub use wire_tls as tls;
