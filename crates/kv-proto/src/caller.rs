//! [`Caller`]: who sent a request.

use std::net::SocketAddr;

/// The sender of a request, as the server has identified it. It is never taken from the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Caller {
    /// A client of any protocol, connected to the client port from this address.
    Client(SocketAddr),
    /// The member with this ID, connected to the Raft port.
    Member(u64),
    /// A node that is connected to the Raft port, and wants to become a member.
    Joining,
    /// The node itself: its maintenance tasks, and batches of requests that were already admitted.
    Local,
}
